package elected

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/runnelmq/runnel/internal/base/chans"
	"github.com/runnelmq/runnel/internal/client"
	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/queue/ledger"
	"github.com/runnelmq/runnel/internal/workers/keeper"
	"github.com/runnelmq/runnel/stream"
)

// idleTime is how long a client keeps its link to a queue that it has not opened, after its last call.
const idleTime = time.Minute

// Queues is a client's part in a cluster's queues with a keeper. It implements keeper.Transport, and is safe for concurrent use.
type Queues struct {
	options Options
	load    load
	closing sync.WaitGroup // links
	mu      struct {
		sync.Mutex
		links map[string]*link // nil after Close
	}
}

// New returns Queues that need no topic, right or disk until they are used.
func New(o Options) *Queues {
	if o.WrapCluster != nil {
		o.Cluster = o.WrapCluster(o.Cluster)
	}
	qs := &Queues{options: o}
	qs.load.sharing = make(chans.Mutex, 1)
	qs.mu.links = map[string]*link{}
	if o.OnNew != nil {
		o.OnNew(qs)
	}
	return qs
}

func (qs *Queues) site(queue string) *site { return newSite(&qs.options, queue) }

// use returns the link of a queue, which it creates if necessary. The link stays open at least until release is called.
func (qs *Queues) use(queue string) (*link, error) {
	qs.mu.Lock()
	defer qs.mu.Unlock()
	if qs.mu.links == nil {
		return nil, kafka.ErrClosed
	}
	l := qs.mu.links[queue]
	if l == nil {
		l = newLink(qs.site(queue), &qs.load)
		l.idle = time.AfterFunc(idleTime, func() { qs.closeIfIdle(l) })
		qs.mu.links[queue] = l
	}
	l.users++
	return l, nil
}

func (qs *Queues) release(l *link) {
	qs.mu.Lock()
	defer qs.mu.Unlock()
	l.users--
	if l.users == 0 && qs.mu.links != nil {
		l.idle.Reset(l.viewer.idleTime())
	}
}

func (qs *Queues) closeIfIdle(l *link) {
	qs.mu.Lock()
	defer qs.mu.Unlock()
	if l.users == 0 && qs.mu.links[l.queue] == l {
		delete(qs.mu.links, l.queue)
		qs.closing.Go(l.close)
	}
}

// Close ends all terms and calls, without waiting for successors.
func (qs *Queues) Close() {
	qs.mu.Lock()
	for _, l := range qs.mu.links {
		l.idle.Stop()
		qs.closing.Go(l.close)
	}
	qs.mu.links = nil
	qs.mu.Unlock()
	qs.closing.Wait()
}

// Call implements keeper.Transport.
func (qs *Queues) Call(ctx context.Context, request []byte) ([]byte, error) {
	if len(request) > maxCallBytes {
		return nil, fmt.Errorf("%w: the call has %d bytes, and the limit is %d", kafka.ErrRecordTooLarge, len(request), maxCallBytes)
	}
	l, err := qs.use(keeper.QueueOf(request))
	if err != nil {
		return nil, err
	}
	defer qs.release(l)
	reply, err := l.callOrLook(ctx, request)
	if errors.Is(err, keeper.ErrAway) && l.ctx.Err() != nil { // the caller would otherwise pause for a retry, beyond Close
		return nil, kafka.OutcomeUnknown(kafka.ErrClosed)
	}
	return reply, err
}

// Open prepares the client for a worker, whose configuration must be valid. It creates the queue's topics if the queue is new,
// makes the client a candidate, and waits until the queue has a keeper, however long the keeper takes to read its state.
//
// Call Open before opening the worker, and call leave once, after the worker's Close. If the client is the keeper then, it
// continues to serve until a successor has taken over or leave's context ends.
func (qs *Queues) Open(ctx context.Context, config stream.QueueConfig) (leave func(context.Context), err error) {
	l, err := qs.use(config.Group)
	if err != nil {
		return nil, err
	}
	if err := l.prepare(ctx, config); err != nil {
		qs.release(l)
		return nil, err
	}
	l.update(func() {
		l.mu.open++
		l.mu.topics = ledger.SortedSet(slices.Concat(l.mu.topics, config.Topics))
		l.ensureCandidate()
	})
	leave = func(ctx context.Context) {
		l.update(func() {
			l.mu.open--
			l.mu.isWorker = l.mu.isWorker && l.mu.open > 0
			if l.mu.open == 0 {
				l.mu.topics = nil
			}
		})
		l.handOver(ctx)
		qs.release(l)
	}

	began := time.Now()
	_, err = l.awaitRoute(ctx, func(err error) bool { return needsOperator(err) || time.Since(began) > l.Timeout })
	if err != nil {
		leave(ctx)
		return nil, errors.Join(kafka.ContextError(ctx), err)
	}
	return leave, nil
}

// NoteWorker records that the client runs jobs of a queue that it has opened.
// A client that runs jobs takes the queue over from a keeper that runs none.
func (qs *Queues) NoteWorker(queue string) {
	l, err := qs.use(queue)
	if err != nil {
		return
	}
	defer qs.release(l)
	l.update(func() { l.mu.isWorker = l.mu.open > 0 })
}

// prepare creates the queue's topics, and checks all that this instance would need as its keeper. A fault would otherwise show
// only when the others have gone.
func (s *site) prepare(ctx context.Context, config stream.QueueConfig) error {
	rights := map[string][]string{
		s.state: {"Read", "Write", "Delete", "DescribeConfigs"}, s.calls: {"Read", "Write"}, s.replies: {"Read", "Write"},
	}
	for _, topic := range config.Topics {
		rights[topic] = append(rights[topic], "Read")
	}
	if config.DeadLetter != "" {
		rights[config.DeadLetter] = []string{"Write"}
	}
	found, err := s.Cluster.Topics(ctx, slices.Sorted(maps.Keys(rights)))
	if err != nil {
		return err
	}
	if config.DeadLetter != "" && found[config.DeadLetter].Leaders == nil {
		return fmt.Errorf("dead-letter topic: %w: %q", kafka.ErrUnknownTopic, config.DeadLetter)
	}
	dir, err := s.newCacheDir()
	if err != nil {
		return err
	}
	_ = dir.remove() // it is empty

	if err := s.Cluster.CheckGroup(ctx, s.queue); err != nil {
		return err
	}
	if err := s.ensure(ctx, config.FromGroup); err != nil {
		return err
	}
	if err := s.Cluster.CheckRights(ctx, rights); err != nil {
		return err
	}
	for _, topic := range config.Topics {
		if found[topic].Leaders == nil {
			s.Logger.Warn(client.WarnMissingTopic, "queue", s.queue, "topic", topic)
		}
	}
	if s.Cluster.LacksDeleteRecords(ctx) {
		s.Logger.Warn(warnNoDeleteRecords, "queue", s.queue, "topic", s.state)
	}
	return s.checkState(ctx)
}

// Has reports whether the name is that of a queue with a keeper, or of what an interrupted creation or deletion has left. A client that
// may not see the queue's topics has no such queue.
func (qs *Queues) Has(ctx context.Context, queue string) (bool, error) {
	s := qs.site(queue)
	found, err := s.Cluster.Topics(ctx, []string{s.calls, s.state})
	if errors.Is(err, keeper.ErrAccessDenied) {
		return false, nil
	}
	return len(found) > 0, err
}

// Names returns the names of the queues that the client may see, sorted.
func (qs *Queues) Names(ctx context.Context) ([]string, error) { return queueNames(ctx, &qs.options) }

func queueNames(ctx context.Context, o *Options) (names []string, err error) {
	topics, err := o.Cluster.Topics(ctx, nil)
	for topic := range topics {
		if queue := QueueOfTopic(topic); queue != "" && topic == newSite(o, queue).calls {
			names = append(names, queue)
		}
	}
	slices.Sort(names)
	return names, err
}

// MayWorkOn reports whether it is worth asking a queue about a topic. It needs no keeper. It returns false for a closed queue
// that has published no report, because the caller would have to run that queue to ask it.
func (qs *Queues) MayWorkOn(ctx context.Context, queue, topic string) bool {
	g, _ := qs.options.Cluster.Group(ctx, queue)
	r := qs.site(queue).reportIn(g)
	return (r == "" && g.Members > 0) || r.lists(topic)
}

// Delete removes a queue with its state. Errors: kafka.ErrGroupNotEmpty.
func (qs *Queues) Delete(ctx context.Context, queue string) error {
	l, err := qs.use(queue)
	if err != nil {
		return err
	}
	defer qs.release(l)
	l.handOver(ctx)
	return l.remove(ctx)
}

// AddMetrics sets the entries of the queues that this client runs, and returns their names.
func (qs *Queues) AddMetrics(m *stream.Metrics) (names []string) {
	qs.mu.Lock()
	links := slices.Collect(maps.Values(qs.mu.links))
	qs.mu.Unlock()
	for _, l := range links {
		l.mu.Lock()
		t := l.mu.term
		l.mu.Unlock()
		if t != nil && t.enter() {
			t.addMetrics(m)
			t.users.Done()
			names = append(names, l.queue)
		}
	}
	return names
}

func (t *term) addMetrics(m *stream.Metrics) {
	own := t.engine.Metrics()
	for name, q := range own.Queues {
		q.Removed += t.feed.removed.Load()
		m.Queues[name] = q
	}
	if m.JobKinds == nil {
		m.JobKinds = own.JobKinds
	} else {
		maps.Copy(m.JobKinds, own.JobKinds)
	}
}
