package queue

import (
	"context"
	"errors"
	"log/slog"
	"maps"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/runnelmq/runnel/internal/base/chans"
	"github.com/runnelmq/runnel/internal/base/diskwatch"
	"github.com/runnelmq/runnel/internal/base/wheel"
	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/queue/clock"
	"github.com/runnelmq/runnel/internal/queue/deadletter"
	"github.com/runnelmq/runnel/internal/queue/ledger"
	"github.com/runnelmq/runnel/internal/queue/mail"
	"github.com/runnelmq/runnel/internal/queue/records"
	"github.com/runnelmq/runnel/internal/queue/unwind"
	"github.com/runnelmq/runnel/internal/storage/meta"
)

// Host is the engine around the queues.
type Host interface {
	ledger.Host
	// Topic returns the id and the number of partitions of a topic; zeros if there is none.
	Topic(name string) (id meta.TopicID, partitions int)
	// Log returns a new reader of a partition, or nil if the partition is gone. See ledger.Log.Watch for wake.
	Log(id meta.PartitionID, wake func()) ledger.Log
	// Reserve calls register unless the name is a consumer group's. No group can take the name during the call.
	//
	// If fromGroup is not "", it first stores the queue with that group's offsets as its floors. That group may have the
	// same name, and is then deleted in the same batch.
	Reserve(name, fromGroup string, settings meta.Queue, register func()) error
	// Copy appends records to a topic, waits until they are durable, and returns a result for each.
	Copy(topic string, copies []deadletter.Copy) []error
}

// Options configures a coordinator.
type Options struct {
	Store    *meta.Store
	Host     Host
	Wheel    *wheel.Wheel
	Disk     *diskwatch.Watch // see clock.Clock
	Logger   *slog.Logger
	Now      func() int64 // wall clock in ms
	ReadOnly bool
	DueEpoch int32        // see meta.Store.DueEpoch
	Fence    ledger.Fence // it may be nil
	// NowIsSteady, if set, reports whether Now keeps in step with package time for good, as it does in virtual time.
	NowIsSteady func() bool
	// Asleep, if set, replaces vfs.Asleep.
	Asleep func() time.Duration
	// Removed, if set, is called with the number of unfinished records that have left a log. It runs with the queue locked.
	Removed func(queue string, tp kafka.TopicPartition, records int64)
	// HistoryGrew, if set, asks the host to check whether it is short of disk space. It runs with the queue locked. See package history.
	HistoryGrew func() (isShort bool)
	// CheckTopics, if set, returns an error if a queue must not work on one of the topics. It may run with the queue locked.
	CheckTopics func(queue string, topics []string) error
}

// Coordinator holds the queues of an engine. All methods are safe for concurrent use.
type Coordinator struct {
	historyArrived, historyWanted chan struct{} // see ledger.Config

	options Options
	clock   *clock.Clock
	beganAt int64 // wall clock in ms
	cache   *records.Cache
	undos   atomic.Pointer[func(*unwind.Pin) error] // see SetUndoProducer
	starts  atomic.Pointer[func(*mail.Pin) error]   // see SetStartProducer
	gates   sync.Map                                // a *bound.Set by topic; see GatesOf. It changes under mu
	admin   chans.Mutex                             // held to create, delete and close queues
	mu      struct {
		sync.Mutex
		queues  map[string]*Queue
		byTopic map[string][]*Queue // by the name of a topic that they work on; a list is never changed
		limits  ledger.Limits
		closed  bool
	}
}

// New reads the settings of all queues. Their state is read on first use.
func New(o Options) (*Coordinator, error) {
	c := &Coordinator{options: o, admin: make(chans.Mutex, 1)}
	c.clock = clock.New(o.Wheel, o.Now, o.NowIsSteady)
	c.clock.Disk = o.Disk
	if o.Asleep != nil {
		c.clock.Asleep = o.Asleep
	}
	c.mu.queues = map[string]*Queue{}
	c.mu.byTopic = map[string][]*Queue{}
	c.mu.limits = ledger.DefaultLimits
	c.beganAt = o.Now()
	c.cache = records.NewCache(ledger.DefaultLimits.CacheBytes)
	return c, c.loadQueues()
}

// Start makes each queue with a DedupWindow watch its logs: a queue that may remember ids has to know when records arrive, even if it is
// not open. Call it after the topics are loaded, and before the first append.
func (c *Coordinator) Start() {
	c.forEachWithWindow(func(q *Queue) { q.setWatch(true) })
}

// StartFilled loads the queues of a store that has been filled since New, and then calls Start. It must be the first call after New. With
// lacksHistory, the caller must call NoteHistoryArrived once the store has the history.
func (c *Coordinator) StartFilled(lacksHistory bool) error {
	if lacksHistory {
		c.historyArrived = make(chan struct{})
		c.historyWanted = make(chan struct{}, 1)
	}
	c.beganAt = c.options.Now()
	if err := c.loadQueues(); err != nil {
		return err
	}
	c.Start()
	return nil
}

// HistoryWanted returns a channel that is signalled when a call waits for the history, which the store lacked at StartFilled.
func (c *Coordinator) HistoryWanted() <-chan struct{} { return c.historyWanted }

// NoteHistoryArrived tells the queues that the store now has the history that it lacked at StartFilled, and unblocks the calls that wait
// for it.
func (c *Coordinator) NoteHistoryArrived() {
	queues := c.Queues()
	for _, q := range queues { // no turn may see both states
		q.ledger.Mu.Lock()
		defer q.ledger.Mu.Unlock()
	}
	close(c.historyArrived)
	for _, q := range queues {
		for _, p := range q.partitions() {
			if p.Table != nil {
				p.Table.NoteHistoryArrived()
				p.needsMaintenance()
			}
		}
		q.wake()
	}
}

// MarkArrivals records, in each queue with a DedupWindow, which records are already in the logs. Call it after Start if a transaction of
// the last process may still commit: after that commit, nothing would show that its records arrived in this process. It opens logs.
func (c *Coordinator) MarkArrivals() {
	c.forEachWithWindow(func(q *Queue) {
		q.ids.NoteArrivals()
		if q.ledger.HasUnsaved() {
			q.ledger.CommitWithin(ledger.CommitDelay)
		}
	})
}

// forEachWithWindow calls fn, with the queue locked, for each running queue that has a DedupWindow. It does nothing if the coordinator is
// read-only.
func (c *Coordinator) forEachWithWindow(fn func(*Queue)) {
	for _, q := range c.Queues() {
		if settings, _ := q.Use(); settings.DedupWindow > 0 && !c.options.ReadOnly && q.ledger.Lock() == nil {
			fn(q)
			q.ledger.Unlock()
		}
	}
}

// SetUndoProducer sets the function that commits the record of an undo; see unwind.Parts.Produce. Call it before a queue gets its first
// member.
func (c *Coordinator) SetUndoProducer(produce func(*unwind.Pin) error) { c.undos.Store(&produce) }

func (c *Coordinator) produceUndo(pin *unwind.Pin) error {
	if produce := c.undos.Load(); produce != nil {
		return (*produce)(pin)
	}
	return errors.Join(kafka.ErrUnsupported, pin.Resolve(false))
}

// SetStartProducer sets the function that commits the record of a job that a message starts; see mail.NewStarter. Call it before a queue
// gets its first member.
func (c *Coordinator) SetStartProducer(produce func(*mail.Pin) error) { c.starts.Store(&produce) }

func (c *Coordinator) produceStart(pin *mail.Pin) error {
	if produce := c.starts.Load(); produce != nil {
		return (*produce)(pin)
	}
	return errors.Join(kafka.ErrUnsupported, pin.Resolve(false))
}

// Store returns the metadata store, for tests that write a queue to it directly. Repaired then loads that queue.
func (c *Coordinator) Store() *meta.Store { return c.options.Store }

// SetLimits replaces the limits of all queues, for tests. Call it before the first use of a queue.
func (c *Coordinator) SetLimits(limits ledger.Limits) {
	c.mu.Lock()
	c.mu.limits = limits
	c.mu.Unlock()
	c.cache.SetLimit(limits.CacheBytes)
	for _, q := range c.Queues() {
		q.ledger.Mu.Lock()
		q.ledger.Limits = limits
		q.ledger.Mu.Unlock()
	}
}

func (c *Coordinator) limits() ledger.Limits {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.mu.limits
}

// loadQueues adds the stored queues that are not known yet.
func (c *Coordinator) loadQueues() error {
	stored, err := c.options.Store.Queues()
	for name, settings := range stored {
		if !c.Has(name) {
			c.add(name, settings)
		}
	}
	return err
}

// add registers a queue in memory. It replaces a stopped one of that name.
func (c *Coordinator) add(name string, settings meta.Queue) *Queue {
	q := newQueue(c, name, settings)
	c.subscribe(q, settings.Topics)
	c.mu.Lock()
	defer c.mu.Unlock()
	c.mu.queues[name] = q
	return q
}

// subscribe subscribes q to the notifications about the topics.
func (c *Coordinator) subscribe(q *Queue, topics []string) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, topic := range topics {
		c.mu.byTopic[topic] = append(c.othersOf(topic, q), q)
	}
	c.updateGates(topics)
}

// unsubscribe unsubscribes q from the notifications about the topics.
func (c *Coordinator) unsubscribe(q *Queue, topics []string) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, topic := range topics {
		c.mu.byTopic[topic] = c.othersOf(topic, q)
		if len(c.mu.byTopic[topic]) == 0 {
			delete(c.mu.byTopic, topic)
		}
	}
	c.updateGates(topics)
}

// othersOf returns a new list of a topic's queues, without those of q's name. c.mu is held.
func (c *Coordinator) othersOf(topic string, q *Queue) []*Queue {
	return slices.DeleteFunc(slices.Clone(c.mu.byTopic[topic]), func(other *Queue) bool { return other.ledger.Name == q.ledger.Name })
}

// remove forgets a queue that has stopped.
func (c *Coordinator) remove(q *Queue) {
	c.unsubscribe(q, q.ledger.Settings.Topics)
	c.mu.Lock()
	defer c.mu.Unlock()
	delete(c.mu.queues, q.ledger.Name)
}

// QueuesOf returns the queues that work on a topic, in no order. The list must not be changed. It may be called under
// any lock.
func (c *Coordinator) QueuesOf(topic string) []*Queue {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.mu.byTopic[topic]
}

// Queue returns the queue of that name, or nil.
func (c *Coordinator) Queue(name string) *Queue {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.mu.queues[name]
}

// Has reports whether the name is a queue's. It may be called under any lock.
func (c *Coordinator) Has(name string) bool { return c.Queue(name) != nil }

// Queues returns all queues, in no order.
func (c *Coordinator) Queues() []*Queue {
	c.mu.Lock()
	defer c.mu.Unlock()
	return slices.Collect(maps.Values(c.mu.queues))
}

// change runs fn with c.admin held, unless the coordinator is read-only or closed.
func (c *Coordinator) change(ctx context.Context, fn func() error) error {
	if c.options.ReadOnly {
		return kafka.ErrReadOnly
	}
	if err := c.admin.LockWithin(ctx); err != nil {
		return err
	}
	defer c.admin.Unlock()

	if c.mu.closed { // it changes under both locks
		return kafka.ErrClosed
	}
	if err := c.options.Store.Err(); err != nil {
		return err
	}
	return fn()
}

// CheckName returns kafka.ErrInvalidGroup unless a queue can have the name.
func CheckName(name string) error {
	if name == "" || len(name) > meta.MaxQueueName {
		return kafka.QueueErrorf(kafka.ErrInvalidGroup, "the name of a queue has 1 to %d bytes", meta.MaxQueueName)
	}
	return nil
}

// Delete durably removes a queue and its state. Errors: kafka.ErrUnknownGroup, ErrGroupNotEmpty.
func (c *Coordinator) Delete(ctx context.Context, name string) error {
	return c.changeWhenIdle(ctx, name, func() error {
		q := c.Queue(name)
		unknown := kafka.UnknownQueue(name)
		if q == nil {
			return unknown
		}
		if err := q.checkDeletable(); err != nil {
			return err
		}
		if err := q.Flush(ctx); err != nil {
			return kafka.Certain(err)
		}

		q.warnOfForgottenUndos()
		_ = q.stop(unknown) // a failed store fails the deletion too
		if err := c.options.Store.DeleteQueue(name); err != nil {
			_ = c.add(name, q.ledger.Settings).rewrite() // continue with whatever state the store has
			return err
		}
		c.remove(q)
		return nil
	})
}

// Repaired brings the queues in line with a store that has just been repaired. Each queue stores again what it has in memory, and reads
// the rest from the store.
func (c *Coordinator) Repaired(ctx context.Context) error {
	return c.change(ctx, func() error {
		errs := []error{c.loadQueues()}
		for _, q := range c.Queues() {
			errs = append(errs, q.rewrite(), q.Flush(ctx))
		}
		return errors.Join(errs...)
	})
}

// Close gives back the leased jobs and stops the goroutines of all queues. The caller must then call Save.
func (c *Coordinator) Close() {
	c.admin.Lock()
	defer c.admin.Unlock()
	c.mu.Lock()
	wasClosed := c.mu.closed
	c.mu.closed = true
	c.mu.Unlock()

	if !wasClosed {
		for _, q := range c.Queues() {
			_ = q.stop(kafka.ErrClosed) // Save tries again
		}
	}
}

// Save stores what Close could not, for a store that has recovered since.
func (c *Coordinator) Save() error {
	var errs []error
	for _, q := range c.Queues() {
		q.ledger.Mu.Lock()
		errs = append(errs, q.commit())
		q.ledger.Mu.Unlock()
	}
	return errors.Join(errs...)
}
