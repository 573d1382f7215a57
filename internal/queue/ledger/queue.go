package ledger

import (
	"context"
	"fmt"
	"log/slog"
	"math"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/runnelmq/runnel/internal/base/wheel"
	"github.com/runnelmq/runnel/internal/client"
	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/queue/clock"
	"github.com/runnelmq/runnel/internal/queue/records"
	"github.com/runnelmq/runnel/internal/queue/rules"
	"github.com/runnelmq/runnel/internal/storage/jobtable"
	"github.com/runnelmq/runnel/internal/storage/meta"
)

// Never is a time, or an offset, that does not come.
const Never = math.MaxInt64

// QueueCore is what the parts of a queue may ask of package queue.
type QueueCore interface {
	// Wake asks for a round. It needs no lock.
	Wake()
	// Update applies the notifications and the workers' accepts. Lock calls it.
	Update()
	// LoadTopic opens the jobs of a topic.
	LoadTopic(t *Topic) error
	// LoadAllTables loads the partitions that may have records, and ignores errors.
	LoadAllTables()
}

// Config is what never changes in a queue.
type Config struct {
	QueueCore
	Name       string
	Clock      *clock.Clock
	Store      *meta.Store
	Host       Host
	Fence      Fence // it may be nil
	Logger     *slog.Logger
	IsReadOnly bool
	DueEpoch   int32 // see meta.Store.DueEpoch
	// HistoryArrived is closed once the store has the whole history. It is nil if the store had the history from the start. See
	// pending.go.
	HistoryArrived <-chan struct{}
	// HistoryWanted has the capacity 1, and is signalled by each call that waits for the history.
	HistoryWanted chan<- struct{}
}

// Queue is the ledger of one queue.
type Queue struct {
	Config
	Goroutines sync.WaitGroup // a part starts its goroutines here

	deadLetterTopic atomic.Pointer[string] // a copy of Settings.DeadLetter for callers that must not take Mu

	Mu      sync.Mutex // guards all below, the topics and partitions, and the state of the parts
	Stopped error      // why the queue takes no more calls
	Limits  Limits
	Topics  map[string]*Topic
	Records *records.Reader
	IsOpen  bool // the queue has a member or a session; package member sets it

	// Settings may be changed by a part, which then sets AreSettingsUnsaved. Only SetSettings changes DeadLetter.
	Settings           meta.Queue
	AreSettingsUnsaved bool

	Now       clock.Instant // of the turn
	Turn      int64         // calls of Begin
	StepsBack int64         // turns at which the wall clock showed less than at the one before
	budget    int

	// Edits grows when a worker or another caller changes a job; see queue.Queue.Edits. A part raises it for a change that is no event.
	Edits int64
	// Drops is a rate-limited logger for what a call drops although it succeeds.
	Drops *slog.Logger
	// LastCommit is the wall clock in ms at the last commit of an earlier process, as far as the loaded tables know it.
	LastCommit int64

	loadedAt        int64      // by the wall clock, in ms
	guard           clockGuard // see expiry.go
	sleep           sleepCount // see sleep.go
	lastSpace       Space
	spaceHoldsUntil int64 // by Clock.Elapsed

	// These notice that the queue is idle; see idle.go.
	uses            int64 // reads of batches and changes of jobs
	usesAtIdleTimer int64
	idleTimer       wheel.Timer
	idleTimerIsSet  bool

	// The unsaved changes, and the commits that store them; see commit.go.
	StoreFailure  clock.Fault
	unsaved       []*Topic
	nextCommit    *Commit       // nil: none is awaited
	runningCommit *Commit       // nil: none is running
	refusedCommit *Commit       // nil until EndCommits
	commitAt      time.Time     // when to commit even without a new lease; zero: no need
	commitDelay   time.Duration // with which commitAt was set
	commitTimer   wheel.Timer
	// awaitsCommit says that commits keep failing although the store works, because a log that has to be durable first has failed. Only
	// the timer then retries. Otherwise leases would be made and returned, and would wake the dispatcher without end.
	awaitsCommit bool
}

// Topic is a topic name that the queue works on.
type Topic struct {
	ID         meta.TopicID
	Jobs       *jobtable.Topic // nil until it is loaded
	Partitions []*Partition
	IsDropped  bool // it is no longer the queue's

	isUnsaved bool // it is in Queue.unsaved
}

// New returns a ledger without topics.
func New(config Config, settings meta.Queue, limits Limits, cache *records.Cache) *Queue {
	q := &Queue{
		Config:     config,
		Limits:     limits,
		Topics:     map[string]*Topic{},
		Records:    records.NewReader(cache),
		Drops:      client.RateLimitedLogger(config.Logger),
		LastCommit: math.MinInt64,
		loadedAt:   config.Clock.Now().Wall,
		guard:      clockGuard{began: readingOf(config.Clock, config.Clock.Now()), stored: settings.Clock, observedIn: -1},
		sleep:      sleepCount{asleep: config.Clock.Asleep()},
	}
	q.SetSettings(settings)
	q.commitTimer.Init(q.Wake)
	q.idleTimer.Init(q.dropCachesIfIdle)
	return q
}

// SetSettings replaces Settings. Mu is held.
func (q *Queue) SetSettings(settings meta.Queue) {
	q.Settings = settings
	q.deadLetterTopic.Store(&settings.DeadLetter)
}

// DeadLetterTopic returns Settings.DeadLetter. It takes no lock.
func (q *Queue) DeadLetterTopic() string { return *q.deadLetterTopic.Load() }

// Lock takes Mu, begins a turn, and brings the queue up to date. After an error Mu is not held.
func (q *Queue) Lock() error {
	q.Mu.Lock()
	if err := q.Stopped; err != nil {
		q.Mu.Unlock()
		return err
	}
	q.Begin()
	q.Update()
	return nil
}

// LockWithin is Lock, unless ctx has ended.
func (q *Queue) LockWithin(ctx context.Context) error {
	if err := kafka.ContextError(ctx); err != nil {
		return err
	}
	return q.Lock()
}

// Begin starts a turn: it reads the clock and renews the budget. Code that takes Mu itself must call it before it reads or changes jobs.
// Everything in a turn sees the same time, so a job that is not due in one step is not due in the next either.
func (q *Queue) Begin() {
	before := q.Now.Wall
	q.Now = q.Clock.Now()
	if q.Now.Wall < before {
		q.StepsBack++
	}
	q.countSleep()
	q.Turn++
	q.RenewBudget()
	q.Records.Reset()
}

// Unlock releases the segments that were read, and Mu.
func (q *Queue) Unlock() {
	q.Records.Release()
	q.armIdleTimer()
	q.Mu.Unlock()
}

// UnlockAndSave unlocks, and schedules a commit if the caller has left unsaved changes. The round that stores them also finds the jobs
// that have become ready.
func (q *Queue) UnlockAndSave() {
	if q.HasUnsaved() && !q.IsReadOnly {
		q.CommitWithin(CommitDelay)
	}
	q.Unlock()
}

// UnlockAndFlushIfFull calls UnlockAndSave, and then waits for a commit if the topic has too many changes in memory. This keeps a call that
// changes many jobs from outrunning the store.
func (q *Queue) UnlockAndFlushIfFull(ctx context.Context, t *Topic) error {
	isFull := t.Jobs != nil && t.Jobs.IsFull() && !q.IsReadOnly
	q.UnlockAndSave()
	if !isFull {
		return nil
	}
	return kafka.Certain(q.Flush(ctx))
}

// ReadSettings returns the settings, which must not be changed. It takes Mu.
func (q *Queue) ReadSettings() meta.Queue {
	q.Mu.Lock()
	defer q.Mu.Unlock()
	return q.Settings
}

// Slots returns how many slots a key has under the queue's settings; see rules.Slots.
func (q *Queue) Slots() int32 {
	return rules.Slots(q.Settings.PerKey, rules.Rate(q.Settings.RatePerKey))
}

// NeedsKeys reports whether the queue's settings make it store jobtable.Job.Key.
func (q *Queue) NeedsKeys() bool { return q.Slots() > 0 || q.Settings.MaxOpenJobsPerKey > 0 }

// CheckSettingsKnown returns an error if the settings have been lost to damage. Only the program that opens the queue can store them
// again.
func (q *Queue) CheckSettingsKnown() error {
	if q.Settings.MaxAttempts == 0 {
		return fmt.Errorf("%w: the settings of queue %q; open it to store them again", kafka.ErrCorrupt, q.Name)
	}
	return nil
}

// CheckTopic returns kafka.ErrInvalidConfig unless the queue works on the topic.
func (q *Queue) CheckTopic(topic string) error {
	if _, ok := slices.BinarySearch(q.Settings.Topics, topic); !ok {
		return fmt.Errorf("%w: queue %q does not work on the topic %.300q", kafka.ErrInvalidConfig, q.Name, topic)
	}
	return nil
}

// Partitions returns all partitions, by topic and number.
func (q *Queue) Partitions() (partitions []*Partition) {
	for _, name := range q.Settings.Topics {
		if t := q.Topics[name]; t != nil {
			partitions = append(partitions, t.Partitions...)
		}
	}
	return partitions
}

// UsedPartitions returns the partitions of a topic that may have records.
func (q *Queue) UsedPartitions(t *Topic) (used []*Partition) {
	for _, n := range q.Host.Used(t.ID) {
		if int(n) < len(t.Partitions) {
			used = append(used, t.Partitions[n])
		}
	}
	return used
}

// MayHaveUndos reports whether a job of the queue has ever noted an undo. It also returns true if that cannot be read. A queue that has
// never had an undo skips all the work that undos need.
func (q *Queue) MayHaveUndos() bool {
	t, err := q.FindTopic((*jobtable.Topic).HasHadUndos)
	return t != nil || err != nil
}

// FindTopic returns the first topic whose jobs match, or nil. It loads the topics that it tests, and skips those that do not exist.
func (q *Queue) FindTopic(matches func(*jobtable.Topic) (bool, error)) (*Topic, error) {
	for _, name := range q.Settings.Topics {
		t := q.Topics[name]
		if t == nil || len(t.Partitions) == 0 {
			continue
		}
		if err := q.LoadTopic(t); err != nil {
			return nil, err
		}
		switch isMatch, err := matches(t.Jobs); {
		case err != nil:
			return nil, err
		case isMatch:
			return t, nil
		}
	}
	return nil, nil
}

// Partition returns the partition tp, or nil if the queue has no such partition.
func (q *Queue) Partition(tp kafka.TopicPartition) *Partition {
	t := q.Topics[tp.Topic]
	if t == nil || tp.Partition < 0 || int(tp.Partition) >= len(t.Partitions) {
		return nil
	}
	return t.Partitions[tp.Partition]
}

// PartitionAt returns the partition of a stored place, or nil if the queue no longer has that partition.
func (q *Queue) PartitionAt(at *jobtable.Place) *Partition {
	for _, t := range q.Topics {
		if t.ID == meta.TopicID(at.Topic) && int(at.Partition) < len(t.Partitions) {
			return t.Partitions[at.Partition]
		}
	}
	return nil
}

// ElapsedAt converts a time of the wall clock, in ms, to Clock.Elapsed. The result is always in the future.
func (q *Queue) ElapsedAt(wall int64) int64 { return q.ElapsedIn(kafka.Elapsed(q.Now.Wall, wall)) }

// ElapsedIn returns the value of Clock.Elapsed after a wait that begins now. The result is always in the future.
func (q *Queue) ElapsedIn(wait time.Duration) int64 {
	return q.Now.Elapsed + min(max(wait, time.Millisecond), clock.MaxDelay).Milliseconds()
}
