package elected

import (
	"cmp"
	"context"
	"fmt"
	"reflect"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/queue"
	"github.com/runnelmq/runnel/stream"
)

// feed keeps the mirror in step with the queue's topics. It implements keeper.Feed.
type feed struct {
	term     *term
	wanted   func() []string // the topics
	fetcher  Fetcher
	isStale  chan struct{} // signals that a fetch has failed
	failures sync.Map      // from a stream.TopicPartition to the error of its last fetch
	removed  atomic.Int64  // offsets that have left their logs before they were copied

	// turn is held to change the mirror's topics and the fields up to the next blank line.
	turn        turn
	layout      map[string]Topic // that is being fetched; nil: none
	stopFetches context.CancelFunc
	fetches     sync.WaitGroup

	// Callers of CatchUp share a look at the ends of the logs that has begun after their calls.
	looking  turn
	looks    atomic.Int64 // that have begun
	lastLook int64        // the one that has found ends
	ends     stream.Offsets
}

func newFeed(t *term, wanted func() []string) (*feed, error) {
	fetcher, err := t.Cluster.NewFetcher()
	if err != nil {
		return nil, err
	}
	f := &feed{
		term: t, wanted: wanted, fetcher: fetcher, isStale: make(chan struct{}, 1),
		turn: make(turn, 1), looking: make(turn, 1), stopFetches: func() {},
	}
	t.onClose(func() {
		f.stopFetching()
		fetcher.Close()
	})
	return f, nil
}

// run looks for new topics, partitions and leaders until the term ends.
func (f *feed) run() {
	t := f.term
	for wasFailing := false; ; {
		err := f.refresh(t.ctx)
		if err != nil && !wasFailing && t.ctx.Err() == nil {
			t.Logger.Warn("cannot look up the topics of the queue; will retry", "queue", t.queue, "error", err)
		}
		wasFailing = err != nil
		if !pause(t.ctx, t.MetadataMaxAge, f.isStale) {
			return
		}
	}
}

func (f *feed) refresh(ctx context.Context) error {
	return f.change(ctx, nil, nil, func() error { return nil })
}

// change brings the mirror's topics up to date, and calls fn, which may make further topics the queue's. Those begin at the
// offsets of from, or else at their log starts.
func (f *feed) change(ctx context.Context, further []string, from stream.Offsets, fn func() error) error {
	if err := f.turn.take(ctx); err != nil {
		return err
	}
	defer f.turn.release()
	wanted := f.wanted()
	found, err := f.term.Cluster.Topics(ctx, append(append([]string{}, wanted...), further...))
	if err != nil {
		return err
	}
	defer f.fetch(found)

	if err := f.dropTopics(ctx, wanted, found); err != nil {
		return err
	}
	for name, topic := range found {
		if err := f.extend(ctx, name, topic, !slices.Contains(wanted, name), from); err != nil {
			return err
		}
	}
	return fn()
}

// dropTopics removes those from the mirror that the queue or the cluster has no more.
func (f *feed) dropTopics(ctx context.Context, wanted []string, found map[string]Topic) error {
	t := f.term
	for _, name := range t.mirror.Topics() {
		id, _ := t.mirror.Topic(name)
		// One broker's word is not enough to drop jobs, since it may be behind the others.
		if slices.Contains(wanted, name) && (found[name].ID == id || !t.Cluster.IsDeleted(ctx, name, id)) {
			continue
		}
		f.stopFetching()
		if err := t.mirror.Remove(name); err != nil {
			return err
		}
		t.coordinator().TopicChanged(name)
	}
	return nil
}

// extend gives the mirror a topic's new partitions. Unless they are older than the queue, all their records are its jobs.
func (f *feed) extend(ctx context.Context, name string, topic Topic, predatesQueue bool, from stream.Offsets) error {
	t := f.term
	id, known := t.mirror.Topic(name)
	if known >= len(topic.Leaders) || known > 0 && id != topic.ID {
		return nil
	}
	starts := make([]int64, len(topic.Leaders)-known)
	if predatesQueue {
		tps := make([]stream.TopicPartition, len(starts))
		for i := range tps {
			tps[i] = stream.TopicPartition{Topic: name, Partition: int32(known + i)}
		}
		logStarts, err := t.Cluster.Admin().StartOffsets(ctx, tps...)
		if err != nil {
			return err
		}
		for i, tp := range tps {
			starts[i] = logStarts[tp].Offset
			if committed, ok := from[tp]; ok {
				starts[i] = committed.Offset
			}
		}
	}
	f.stopFetching()
	defer t.coordinator().TopicChanged(name)
	return t.mirror.Extend(name, topic.ID, starts)
}

// fetch has a goroutine copy from each leader. It needs turn.
func (f *feed) fetch(layout map[string]Topic) {
	if reflect.DeepEqual(layout, f.layout) {
		return
	}
	f.stopFetching()
	byLeader := map[int32][]*Cursor{}
	for name, topic := range layout {
		id, known := f.term.mirror.Topic(name)
		for n := 0; n < min(known, len(topic.Leaders)) && id == topic.ID; n++ {
			p := f.term.mirror.Partitions(name)[n]
			c := &Cursor{TopicPartition: p.TopicPartition, TopicID: id, LeaderEpoch: topic.Epochs[n]}
			c.Offset, c.Epoch = p.End()
			byLeader[topic.Leaders[n]] = append(byLeader[topic.Leaders[n]], c)
		}
	}

	ctx, cancel := context.WithCancel(f.term.ctx)
	f.layout = layout
	f.stopFetches = cancel
	for leader, cursors := range byLeader {
		f.fetches.Go(func() { f.copyFrom(ctx, leader, cursors) })
	}
}

// stopFetching needs turn.
func (f *feed) stopFetching() {
	f.stopFetches()
	f.fetches.Wait()
	f.layout = nil
}

func (f *feed) Follow(ctx context.Context, config stream.QueueConfig, join func() error) (err error) {
	t := f.term
	var from Group
	if config.FromGroup != "" && t.coordinator().Queue(t.queue) == nil {
		if from, err = t.Cluster.Group(ctx, config.FromGroup); err != nil {
			return err
		}
	}
	return f.change(ctx, config.Topics, from.Offsets, join)
}

func (f *feed) SetOffsets(ctx context.Context, q *queue.Queue, starts []queue.Place) error {
	var topics []string
	for _, start := range starts {
		topics = append(topics, start.Topic)
	}
	return f.change(ctx, slices.Compact(slices.Sorted(slices.Values(topics))), nil, func() error {
		offsets := map[kafka.TopicPartition]queue.Start{}
		for _, start := range starts {
			id, _ := f.term.mirror.Topic(start.Topic)
			offsets[start.TopicPartition] = queue.Start{Topic: id, Offset: start.Offset}
		}
		f.stopFetching()
		return q.SetOffsets(ctx, offsets)
	})
}

// RemoveTopics needs no request, so it also works for a topic that the keeper may not look up any more.
func (f *feed) RemoveTopics(ctx context.Context, q *queue.Queue, topics []string) error {
	if err := f.turn.take(ctx); err != nil {
		return err
	}
	defer f.turn.release()
	defer signal(f.isStale)
	return q.RemoveTopics(ctx, topics)
}

// knowPartitions makes sure that the queue has the partitions to which its children have gone.
func (f *feed) knowPartitions(produced []stream.Result) error {
	wanted := f.wanted()
	for _, r := range produced {
		if _, known := f.term.mirror.Topic(r.Receipt.Topic); int(r.Receipt.Partition) >= known && slices.Contains(wanted, r.Receipt.Topic) {
			return f.refresh(f.term.ctx)
		}
	}
	return nil
}

func (f *feed) CatchUp(ctx context.Context) error {
	ends, err := f.lookAtEnds(ctx)
	if err != nil {
		return fmt.Errorf("cannot find the ends of the queue's topics: %w", err)
	}
	for tp, end := range ends {
		if err := f.await(ctx, tp, end.Offset); err != nil {
			return err
		}
	}
	return nil
}

func (f *feed) lookAtEnds(ctx context.Context) (stream.Offsets, error) {
	earlier := f.looks.Load()
	ctx, cancel := context.WithTimeoutCause(ctx, 2*f.term.Timeout, kafka.ErrTimeout) // in an outage, no look can be shared
	defer cancel()
	if err := f.looking.take(ctx); err != nil {
		return nil, err
	}
	defer f.looking.release()
	if f.lastLook > earlier {
		return f.ends, nil
	}

	look := f.looks.Add(1)
	if err := f.refresh(ctx); err != nil {
		return nil, err
	}
	var tps []stream.TopicPartition
	for _, topic := range f.term.mirror.Topics() {
		for _, p := range f.term.mirror.Partitions(topic) {
			tps = append(tps, p.TopicPartition)
		}
	}
	// The last stable offset would not do: a job whose produce has returned may lie behind an open transaction.
	ends, err := f.term.Cluster.Ends(ctx, stream.ReadUncommitted, tps...)
	if err == nil {
		f.lastLook = look
		f.ends = ends
	}
	return ends, err
}

func (f *feed) Reach(ctx context.Context, record queue.Place) error {
	if f.term.mirror.Partition(record.TopicPartition) == nil {
		return f.CatchUp(ctx)
	}
	return f.await(ctx, record.TopicPartition, record.Offset+1)
}

// await waits until the copy of a partition has reached an offset, for as long as it moves.
func (f *feed) await(ctx context.Context, tp stream.TopicPartition, end int64) error {
	p := f.term.mirror.Partition(tp)
	if p == nil {
		return nil
	}
	for moved := p.Behind(end); moved != nil; moved = p.Behind(end) {
		select {
		case <-moved:
			continue
		case <-time.After(f.term.Timeout):
		case <-ctx.Done():
		}
		at, _ := p.End()
		cause := "it is behind a backlog or an open transaction"
		if failure, ok := f.failures.Load(tp); ok {
			cause = failure.(error).Error()
		}
		return fmt.Errorf("%w: the queue has read %s only up to offset %d of %d: %s",
			cmp.Or[error](ctx.Err(), kafka.ErrTimeout), tp, at, end, cause)
	}
	return nil
}
