package queue

import (
	"context"
	"errors"
	"log/slog"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/runnelmq/runnel/internal/batch"
	"github.com/runnelmq/runnel/internal/jobtable"
	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/meta"
	"github.com/runnelmq/runnel/internal/wheel"
)

// Host is the engine around the queues.
type Host interface {
	// Topic returns the id and the number of partitions of a topic; zeros if there is none.
	Topic(name string) (id meta.TopicID, partitions int)
	// Log returns a new reader of a partition, or nil if the partition is gone. See Log.Watch for wake.
	Log(id meta.PartitionID, wake func()) Log
	// Used returns the numbers of a topic's partitions that may have records.
	Used(id meta.TopicID) []int32
	// Estimate is Log.Count without opening or reading the log. The count may be too high, and the timestamp too early.
	Estimate(id meta.PartitionID, from, to int64) (records, first int64, err error)
	// Claim calls register unless the name is a consumer group's. No group can take the name during the call.
	//
	// If fromGroup is not "", it first stores the queue with that group's offsets as its floors. That group may have the
	// same name, and is then deleted in the same batch.
	Claim(name, fromGroup string, settings meta.Queue, register func()) error
	// Copy appends records to a topic, waits until they are durable, and returns a result for each.
	Copy(topic string, copies []Copy) []error
	// Space says how full the disk is.
	Space() Space
}

// CopyingHost is a Host whose logs are CopiedLogs.
type CopyingHost interface {
	// CatchUp waits until the logs have all records that were stored before the call.
	CatchUp(ctx context.Context) error
	// CatchUpToStable leaves out those behind an open transaction, and so waits for none.
	CatchUpToStable(ctx context.Context) error
}

// Bounds are the offsets of a log at one moment.
type Bounds struct {
	Start, Durable, Stable, End int64 // Stable is the last stable offset
	OpenedAt                    int64 // the end when this process first opened the log
	Epoch                       int32 // the leader epoch of the records that are appended now
}

// Log is a queue's view of one partition. Sync and Count may run at the same time as other calls.
type Log interface {
	// Bounds opens the log if needed, and returns its bounds.
	Bounds() (Bounds, error)
	// OpenTxns returns the transactions that are open. Bounds must have succeeded.
	OpenTxns() []jobtable.OpenTxn
	// Read returns a checked and decompressed copy of the batch that holds offset, and the offset after it. The batch
	// is nil if [offset, next) holds nothing to deliver. Bounds must have succeeded, and offset must be below limit.
	// At or above the last stable offset, it also returns the batches of open transactions.
	Read(offset, limit int64, d *batch.Decompressor) (b batch.Batch, next int64, err error)
	// GCWatermark returns the offset below which records may have left the log because all its readers had finished
	// them. Bounds must have succeeded.
	GCWatermark() int64
	// NoteJobs says that the log has records with an id or a due time, for which the disk needs a larger reserve.
	NoteJobs()
	// Release frees the segment that Read holds.
	Release()
	// Watch turns on or off that wake is called, under any lock, when the bounds move. It is idempotent.
	Watch(on bool)
	// Sync waits until the log is durable up to the offset.
	Sync(upTo int64) error
	// Precede reports whether the log will be durable up to the offset no later than a batch that has the condition.
	// Those records then keep their offsets, even if the log fails.
	Precede(upTo int64) (condition meta.Condition, ok bool)
	// Count returns the number of committed records in [from, to) and the first one's timestamp in ms. It leaves out
	// those from the last stable offset on. With an error, the number is an upper bound.
	Count(from, to int64) (records, first int64, err error)
}

// CopiedLog is a Log that holds copies of a partition's unfinished records, and lags behind that.
type CopiedLog interface {
	Log
	// RestartAt drops the copies, and begins again at an offset.
	RestartAt(offset int64) error
}

// Options configures a coordinator.
type Options struct {
	Store    *meta.Store
	Host     Host
	Wheel    *wheel.Wheel
	Logger   *slog.Logger
	Now      func() int64 // wall clock in ms
	ReadOnly bool
	DueEpoch int32 // see meta.Store.DueEpoch
	Fence    Fence // it may be nil
	// NowIsSteady, if set, reports whether Now keeps in step with package time for good, as it does in virtual time.
	NowIsSteady func() bool
	// Removed, if set, is told of unfinished records that have left the log. It runs with the queue locked.
	Removed func(queue string, tp kafka.TopicPartition, records int64)
	// HistoryGrew, if set, has the host look at its room. It runs with the queue locked. See history_room.go.
	HistoryGrew func() (isShort bool)
}

// Coordinator holds the queues of an engine. All methods are safe for concurrent use.
type Coordinator struct {
	options Options
	clock   clock
	beganAt int64 // wall clock in ms
	cache   batchCache
	tasks   [allTasks + 1][]task
	admin   chan struct{} // a lock, held to create, delete and close queues
	mu      struct {
		sync.Mutex
		queues  map[string]*Queue
		byTopic map[string][]*Queue // by the name of a topic that they work on; a list is never changed
		limits  Limits
		closed  bool
	}
}

// New reads the settings of all queues. Their state is read on first use.
func New(o Options) (*Coordinator, error) {
	c := &Coordinator{options: o, admin: make(chan struct{}, 1)}
	c.clock = clock{began: time.Now(), wall: o.Now, wheel: o.Wheel, wallIsSteady: o.NowIsSteady}
	c.mu.queues = map[string]*Queue{}
	c.mu.byTopic = map[string][]*Queue{}
	c.mu.limits = DefaultLimits
	c.beganAt = o.Now()
	c.cache.init(DefaultLimits.CacheBytes)
	for set := range c.tasks {
		c.tasks[set] = taskSet(set).tasks()
	}
	return c, c.loadQueues()
}

// Start follows the loading of the topics, and precedes the first append. A queue that may remember ids has to know when
// records arrive, even if it is not open.
func (c *Coordinator) Start() {
	c.forEachWithWindow(func(q *Queue) { q.setWatch(true) })
}

// StartFilled is Start for a store that has been filled since New. No call may have come before it.
func (c *Coordinator) StartFilled() error {
	c.beganAt = c.options.Now()
	if err := c.loadQueues(); err != nil {
		return err
	}
	c.Start()
	return nil
}

// MarkArrivals follows Start if a transaction of the last process may still commit. After that commit, nothing would say
// that its records have arrived in this process. It opens logs.
func (c *Coordinator) MarkArrivals() {
	c.forEachWithWindow(func(q *Queue) {
		q.noteArrivals()
		if q.hasUnsaved() {
			q.commitWithin(commitDelay)
		}
	})
}

// forEachWithWindow calls fn with the lock of each queue that has a DedupWindow and may store.
func (c *Coordinator) forEachWithWindow(fn func(*Queue)) {
	for _, q := range c.Queues() {
		if settings, _ := q.Use(); settings.DedupWindow > 0 && !c.options.ReadOnly && q.lock() == nil {
			fn(q)
			q.unlock()
		}
	}
}

// Store is for tests that write a queue to it. Repaired then loads that queue.
func (c *Coordinator) Store() *meta.Store { return c.options.Store }

// SetLimits is for tests. It must precede the first use of a queue.
func (c *Coordinator) SetLimits(limits Limits) {
	c.mu.Lock()
	c.mu.limits = limits
	c.mu.Unlock()
	c.cache.mu.Lock()
	c.cache.limit = limits.CacheBytes
	c.cache.mu.Unlock()
	for _, q := range c.Queues() {
		q.mu.Lock()
		q.limits = limits
		q.mu.Unlock()
	}
}

func (c *Coordinator) limits() Limits {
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
	c.follow(q, settings.Topics)
	c.mu.Lock()
	defer c.mu.Unlock()
	c.mu.queues[name] = q
	return q
}

// follow makes q learn of changes to the topics.
func (c *Coordinator) follow(q *Queue, topics []string) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, topic := range topics {
		c.mu.byTopic[topic] = append(c.othersOf(topic, q), q)
	}
}

// unfollow ends follow.
func (c *Coordinator) unfollow(q *Queue, topics []string) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, topic := range topics {
		c.mu.byTopic[topic] = c.othersOf(topic, q)
		if len(c.mu.byTopic[topic]) == 0 {
			delete(c.mu.byTopic, topic)
		}
	}
}

// othersOf returns a new list of a topic's queues, without those of q's name. c.mu is held.
func (c *Coordinator) othersOf(topic string, q *Queue) []*Queue {
	return slices.DeleteFunc(slices.Clone(c.mu.byTopic[topic]), func(other *Queue) bool { return other.name == q.name })
}

// remove forgets a queue that has stopped.
func (c *Coordinator) remove(q *Queue) {
	c.unfollow(q, q.settings.Topics)
	c.mu.Lock()
	defer c.mu.Unlock()
	delete(c.mu.queues, q.name)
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
	select {
	case c.admin <- struct{}{}:
		defer func() { <-c.admin }()
	case <-ctx.Done():
		return kafka.ContextError(ctx)
	}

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

// Join adds a member that works on settings.Topics. It creates the queue if needed, and stores the settings durably.
func (c *Coordinator) Join(
	ctx context.Context, name string, settings meta.Queue, options MemberOptions,
) (m *Member, err error) {
	if err := CheckName(name); err != nil {
		return nil, err
	}

	err = c.change(ctx, func() error {
		if !c.Has(name) && options.Rejoins {
			return kafka.UnknownQueue(name)
		}
		if !c.Has(name) {
			// join adds the topics, unless the queue has to be their reader from the moment at which it replaces a group.
			first := settings
			first.Topics = nil
			if options.FromGroup != "" {
				first.Topics = sortedSet(settings.Topics)
			}
			if err := c.options.Host.Claim(name, options.FromGroup, first, func() { c.add(name, first) }); err != nil {
				return err
			}
		}
		m, err = c.Queue(name).join(settings, options)
		return err
	})
	if err != nil {
		return nil, err
	}

	if err := m.queue.Flush(ctx); err != nil {
		m.Leave()
		return nil, err
	}
	return m, nil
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

		_ = q.stop(unknown) // a failed store fails the deletion too
		if err := c.options.Store.DeleteQueue(name); err != nil {
			_ = c.add(name, q.settings).rewrite() // it goes on with the state that the store turns out to have
			return err
		}
		c.remove(q)
		return nil
	})
}

// TopicChanged tells its queues that a topic was created, has grown or was deleted. It may be called under any lock.
func (c *Coordinator) TopicChanged(topic string) {
	for _, q := range c.QueuesOf(topic) {
		q.post(func(in *inbox) bool {
			in.topicsChanged = true
			return in.running || in.isWatching // any other queue applies its inbox at the next call
		})
	}
}

// LogChanged tells the queues that records have left a log: at its start, or below compacted if that is not 0. It may
// be called under any lock.
func (c *Coordinator) LogChanged(tp kafka.TopicPartition, compacted int64) {
	for _, q := range c.QueuesOf(tp.Topic) {
		q.post(func(in *inbox) bool {
			in.removals = append(in.removals, removal{tp, compacted})
			return true
		})
	}
}

// DropBatches has the queues read the records of a partition from its log again.
func (c *Coordinator) DropBatches(tp kafka.TopicPartition) {
	for _, q := range c.QueuesOf(tp.Topic) {
		q.mu.Lock()
		if p := q.partition(tp); p != nil {
			p.dropBatches()
		}
		q.mu.Unlock()
	}
}

// Repaired follows a repair of the store. Queues write again what they have in memory, and read the rest.
func (c *Coordinator) Repaired(ctx context.Context) error {
	return c.change(ctx, func() error {
		errs := []error{c.loadQueues()}
		for _, q := range c.Queues() {
			errs = append(errs, q.rewrite(), q.Flush(ctx))
		}
		return errors.Join(errs...)
	})
}

// Close returns all leases and ends the goroutines. Save must follow.
func (c *Coordinator) Close() {
	c.admin <- struct{}{}
	defer func() { <-c.admin }()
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
		q.mu.Lock()
		errs = append(errs, q.commit())
		q.mu.Unlock()
	}
	return errors.Join(errs...)
}
