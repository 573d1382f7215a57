package keeper

import (
	"context"
	"errors"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/runnelmq/runnel/internal/base/chans"
	"github.com/runnelmq/runnel/internal/bound"
	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/stream"
)

// Jobs reach their topics without passing the keeper. So a client's producers meet the bounds of a queue at gates of their own, which ask
// the keeper for its room. They ask only while they produce.
const (
	// boundedAge and unboundedAge are how long an answer is used, with and without a bound.
	boundedAge   = 100 * time.Millisecond
	unboundedAge = 10 * time.Second
	// answerPatience is how long producers wait for a new answer about a bound. They then go by the last one, since Kafka takes records
	// while the queue has no keeper.
	answerPatience = 2 * time.Second
)

// gates has the gates of the queues that a client has opened, or has enqueued into.
type gates struct {
	byTopic sync.Map // the topicGates of each topic; it changes under mu
	mu      sync.Mutex
}

// topicGates is the gates of one topic, by the names of their queues. It never changes.
type topicGates struct {
	remotes []*remoteGate
	set     *bound.Set
}

func (g *gates) of(topic string) topicGates {
	value, _ := g.byTopic.Load(topic)
	t, _ := value.(topicGates)
	return t
}

// Gates returns the gates that a record for the topic must pass, or nil. isExact says that their room is a keeper's
// answer about a bound. It takes no lock, and c may be nil.
func (c *Client) Gates(topic string) (_ *bound.Set, isExact bool) {
	if c == nil {
		return nil, false
	}
	t := c.gates.of(topic)
	return t.set, slices.ContainsFunc(t.remotes, func(r *remoteGate) bool { return r.isExact.Load() })
}

// gateFor returns the gate of a queue in one of its topics, which it adds if the client has none.
func (c *Client) gateFor(queue, topic string) *remoteGate {
	byQueue := func(r *remoteGate, queue string) int { return strings.Compare(r.queue, queue) }
	c.gates.mu.Lock()
	defer c.gates.mu.Unlock()
	remotes := c.gates.of(topic).remotes
	i, exists := slices.BinarySearchFunc(remotes, queue, byQueue)
	if exists {
		return remotes[i]
	}

	added := &remoteGate{client: c, queue: queue, topic: topic, place: bound.NewPlaceID()}
	added.keyGate = bound.NewKeyGate(bound.KeyConfig{Measure: added.measureKeys, Queue: queue, Logger: c.logger})
	added.gate = bound.NewGate(bound.Config{Measure: added.measure, Queue: queue, Keys: added.keyGate, Logger: c.logger})
	t := topicGates{remotes: slices.Insert(slices.Clone(remotes), i, added)}
	var all []*bound.Gate
	for _, r := range t.remotes {
		all = append(all, r.gate)
	}
	t.set = bound.NewSet(all...)
	c.gates.byTopic.Store(topic, t)
	return added
}

// remoteGate measures for one gate by asking the keeper. It asks only while the client uses the queue anyway, because on Kafka a call can
// make the client the queue's keeper.
type remoteGate struct {
	client       *Client
	queue, topic string
	place        bound.PlaceID
	gate         *bound.Gate
	keyGate      *bound.KeyGate
	isExact      atomic.Bool // the gate's reading is a new answer about a bound

	mu struct {
		sync.Mutex
		workers    int       // that have the queue open
		enqueuedAt time.Time // of the last Jobs.Enqueue

		// isBounded says that the queue has a bound by the last answer, or may have one. Only then does a record wait for an answer.
		isBounded  bool
		last       bound.Reading
		answeredAt time.Time // zero before the first answer, and when the next record should ask
		isUnused   bool      // the gate has not got last yet
		askedAt    time.Time
		answered   chan struct{} // closed when the running call has ended; nil: none runs
		reported   int64         // the refusals that the keeper has been told of

		keys remoteKeys
	}
}

// addWorkers counts workers that open or close the queue. A new worker may have changed the bounds.
func (r *remoteGate) addWorkers(n int, config *stream.QueueConfig) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.mu.workers += n
	r.mu.isBounded = r.mu.isBounded || config.MaxOpenJobs > 0 || config.MaxWait > 0
	if config.MaxOpenJobsPerKey > 0 {
		r.mu.keys.workers += n
		r.keyGate.Switch(true)
	}
	r.forget()
}

// noteEnqueue keeps the gate in use for a client that has not opened the queue. The client's first job waits for an answer, so that a
// program meets the bounds that enqueues one job and ends.
func (r *remoteGate) noteEnqueue() {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.mu.isBounded = r.mu.isBounded || r.mu.askedAt.IsZero()
	if !r.isInUse() {
		r.forget()
	}
	r.mu.enqueuedAt = time.Now()
}

// noteRefusal has the next record wait for a new answer, after the keeper has found no room for a job. Its own jobs may have used up the
// room of the last answer, or the bound may be new. Under a bound on keys alone, the keeper refuses all jobs, and that is no news.
func (r *remoteGate) noteRefusal() {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.mu.isBounded || !r.keyGate.IsOn() {
		r.mu.isBounded = true
		r.gate.Outdate()
	}
}

// isInUse needs mu. A call that waits for room is a use too.
func (r *remoteGate) isInUse() bool {
	return r.mu.workers > 0 || time.Since(r.mu.enqueuedAt) < checkAge || r.gate.Counts().Waiting > 0
}

// forget outdates the last answer. mu is held.
func (r *remoteGate) forget() {
	r.mu.answeredAt = time.Time{}
	r.mu.isUnused = false
	r.gate.Outdate()
	r.keyGate.Outdate()
}

// measure implements bound.Config.Measure. Without an answer, a queue that was full stays so, and any other has room. It fails only if ctx
// ends while it waits.
func (r *remoteGate) measure(ctx context.Context) (bound.Reading, error) {
	if answered, deadline := r.askIfDue(); answered != nil {
		chans.SleepUnless(ctx, time.Until(deadline), answered)
		if ctx.Err() != nil && !chans.IsClosed(answered) {
			return bound.Reading{}, kafka.ContextError(ctx)
		}
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	reading := r.mu.last
	reading.HoldsFor = boundedAge
	isValid := reading.Full.Bound != "" && r.isInUse() && (r.mu.isUnused || reading.Room <= 0)
	if !isValid {
		reading.Room = bound.Unlimited
	}
	r.isExact.Store(isValid)
	r.mu.isUnused = false
	return reading, nil
}

// askIfDue starts a call, unless one runs or the last answer still serves. It returns a channel if the producer should wait for a call.
func (r *remoteGate) askIfDue() (answered <-chan struct{}, deadline time.Time) {
	r.mu.Lock()
	defer r.mu.Unlock()
	age := time.Since(r.mu.answeredAt)
	stillServes := (r.mu.isBounded && r.mu.isUnused && age < boundedAge) || (!r.mu.isBounded && age < unboundedAge)
	if stillServes || !r.isInUse() {
		return nil, deadline
	}

	if r.mu.answered == nil {
		r.mu.isUnused = false
		r.mu.askedAt = time.Now()
		r.mu.answered = make(chan struct{})
		go r.ask(&roomCall{topic: r.topic, refused: r.takeUnreported()})
	}
	if !r.mu.isBounded {
		return nil, deadline
	}
	return r.mu.answered, r.mu.askedAt.Add(answerPatience)
}

// takeUnreported returns the refusals that the next call reports to the keeper. mu is held.
func (r *remoteGate) takeUnreported() int64 {
	before := r.mu.reported
	r.mu.reported = r.gate.Counts().Refused
	return r.mu.reported - before
}

// ask makes one call, which ends at the latest when the client closes.
func (r *remoteGate) ask(request *roomCall) {
	if r.gate.Counts().Waiting > 0 {
		request.place = r.place
	}
	err := r.client.try(context.Background(), r.queue, request)
	r.mu.Lock()
	defer r.mu.Unlock()
	switch {
	case err == nil:
		r.mu.last = request.reading
		r.mu.isUnused = true
		if request.boundsKeys && !r.keyGate.IsOn() { // its own answers turn it off
			r.keyGate.Switch(true)
		}
	case errors.Is(err, kafka.ErrUnknownGroup): // the queue has been deleted
		r.mu.last = bound.Reading{}
	}
	r.mu.answeredAt = time.Now()
	r.mu.isBounded = r.mu.last.Full.Bound != ""
	close(r.mu.answered)
	r.mu.answered = nil
}

// countWorker adds n workers to the gates of a queue's topics.
func (c *Client) countWorker(config *stream.QueueConfig, n int) {
	for _, topic := range config.Topics {
		c.gateFor(config.Group, topic).addWorkers(n, config)
	}
}
