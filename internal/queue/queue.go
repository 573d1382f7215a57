package queue

import (
	"cmp"
	"fmt"
	"log/slog"
	"math"
	"slices"
	"sync"
	"time"

	"github.com/runnelmq/runnel/internal/batch"
	"github.com/runnelmq/runnel/internal/client"
	"github.com/runnelmq/runnel/internal/gather"
	"github.com/runnelmq/runnel/internal/jobtable"
	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/meta"
	"github.com/runnelmq/runnel/internal/queue/stall"
	"github.com/runnelmq/runnel/internal/queue/succession"
	"github.com/runnelmq/runnel/internal/wheel"
)

// Queue is the state that all members of one name share. Exported methods are safe for concurrent use. The others
// need mu, unless they take it.
type Queue struct {
	name        string
	coordinator *Coordinator
	clock       *clock
	cache       *batchCache
	limits      Limits
	// These are the coordinator's Options.
	store     *meta.Store
	host      Host
	logger    *slog.Logger
	readOnly  bool
	onRemoved func(queue string, tp kafka.TopicPartition, records int64)

	inbox      inbox
	goroutines sync.WaitGroup
	gatherer   gatherer
	throttle   throttle

	mu       sync.Mutex // guards all below, and the queue's partitions, members, requests and leases
	stopped  error      // why it takes no more calls
	settings meta.Queue
	backoff  *client.JobBackoff // see remoteBackoff
	topics   map[string]*topic
	members  map[*Member]struct{}
	absent   *Member // holds the leases of the last process until they are renewed; see resumeLease
	sessions int     // among the members
	counts   Counts
	times    Times
	kinds    map[string]*KindCounts
	now      instant // see begin
	turns    int64   // calls of begin
	edits    int64   // see Edits
	budget   int     // see budget.go

	storedLease time.Duration // the longest lease that the last process may have left behind

	hasAllTables bool  // see loadAllTables
	isWatching   bool  // the logs wake the partitions; see updateWatch
	tookWokenIn  int64 // the value of turns at the last takeWoken

	// Delivering; see dispatch.go.
	requests    []*request // waiting, oldest first
	serving     []*request // their attempts are being committed
	wakeAsked   bool       // a request has asked for a round since the last one began
	isUndecided bool       // a partition could not tell within this round's budget whether it has a job
	accepts     []Ack      // see Worker.AcceptWithNext
	leases      map[leaseKey]*Lease
	orphans     map[orphanKey]*Lease // among leases
	poison      poison

	// The succession of ids; see successors.go, debounce.go and cancel.go.
	lines            succession.Lines
	hasAllSuccessors bool
	overdue          map[string]*Lease // by id; their jobs have been replaced, and may still succeed
	sweeps           []*sweep

	stalls     stall.Detector[*Lease, *watch] // see wait_stall.go
	stallTimer wheel.Timer

	drops        *slog.Logger // see drops.go
	hasJobLogger bool         // drops is that of package job

	watches         map[watchKey][]*watch // see watch.go
	watchesOfUnread map[*watch]Place      // those among them that have found a record that was not classified

	duplicates   recentDuplicates // see intake.go
	pinChanged   chan struct{}    // closed at the next change of a pin; nil: no call waits for that
	awaitingPins []*partition     // their reports wait for a pin

	classifying  []*partition // see classify.go
	maintaining  []*partition // see maintenance.go
	releasesLeft int          // in this turn; see partition.release
	arrivals     arrivals
	wallWatch    wallWatch
	guard        clockGuard // see expiry.go

	lastSpace       Space // see space.go
	spaceHoldsUntil int64 // by clock.elapsed
	historyRoom     historyRoom

	// Reading; see read.go and cache.go.
	decompressor    batch.Decompressor
	filter          batch.Filter // see upcomingOf
	reading         []*partition // those that hold a segment; empty while mu is free
	readBytes       int          // of the batches that the current round or copy step has read
	readResets      int64        // calls of resetReadBytes
	uses            int64        // reads of batches and changes of jobs
	usesAtIdleTimer int64
	idleTimer       wheel.Timer
	idleTimerIsSet  bool

	// Storing; see commit.go.
	unsaved         []*topic
	settingsUnsaved bool
	removedTopics   []*topic      // their state is still to be deleted
	nextCommit      *Commit       // nil: none is awaited
	runningCommit   *Commit       // nil: none is running
	commitAt        time.Time     // when to commit even without a new lease; zero: no need
	commitDelay     time.Duration // with which commitAt was set
	commitTimer     wheel.Timer
	storeFailure    fault
	// awaitsCommit says that commits keep failing though the store works: a log that must precede them has failed.
	// Only the timer tries again, since leases that are made and returned would wake the dispatcher without end.
	awaitsCommit bool

	// Copying to the dead-letter topic; see copier.go.
	copying      []*partition  // those that may have a record to copy
	copyStepDone chan struct{} // closed after the copier's current step; nil: there is no copier
	copyNow      chan struct{} // capacity 1; see hurryCopier
}

// topic is a topic name that the queue works on.
type topic struct {
	id          meta.TopicID
	jobs        *jobtable.Topic // nil until it is loaded
	partitions  []*partition
	active      []*partition // those that may have a record to deliver, in the order of their turns
	undecidedIn int64        // the value of Queue.turns at which a partition was last undecided
	unsaved     bool         // it is in Queue.unsaved
	dropped     bool         // it is no longer the queue's
}

// inbox holds notifications for the dispatcher. It has a lock of its own, because the broker and the timers notify
// under locks that come after Queue.mu.
type inbox struct {
	sync.Mutex
	signal  chan struct{} // capacity 1; asks for a round
	running bool          // there is a dispatcher
	stopped bool          // none may be started

	isWatching bool // see Queue.isWatching

	topicsChanged bool
	wallGained    bool
	woken         []*partition
	removals      []removal
}

// removal is a call of Coordinator.LogChanged.
type removal struct {
	tp        kafka.TopicPartition
	compacted int64
}

// fault is a failure that is retried after a pause, which doubles.
type fault struct {
	err     error
	pause   int64 // ms
	retryAt int64 // by clock.elapsed
}

// note records a failure at the time now, and reports whether it is the first in a row.
func (f *fault) note(err error, now int64) (first bool) {
	first = f.err == nil
	f.err = err
	if now >= f.retryAt { // failures within one pause count once
		f.pause = kafka.StorageBackoff.Next(time.Duration(f.pause) * time.Millisecond).Milliseconds()
		f.retryAt = now + f.pause
	}
	return first
}

// expire ends a fault that has not come again after its pause.
func (f *fault) expire(now int64) {
	if now > f.retryAt+f.pause {
		*f = fault{}
	}
}

func newQueue(c *Coordinator, name string, settings meta.Queue) *Queue {
	q := &Queue{
		name:        name,
		coordinator: c,
		clock:       &c.clock,
		cache:       &c.cache,
		limits:      c.limits(),
		store:       c.options.Store,
		host:        c.options.Host,
		logger:      c.options.Logger,
		readOnly:    c.options.ReadOnly,
		onRemoved:   c.options.Removed,
		settings:    settings,
		storedLease: max(settings.Lease, settings.LongerLease),
		topics:      map[string]*topic{},
		members:     map[*Member]struct{}{},
		leases:      map[leaseKey]*Lease{},
		orphans:     map[orphanKey]*Lease{},
		overdue:     map[string]*Lease{},
		drops:       client.SparingLogger(c.options.Logger),
		kinds:       map[string]*KindCounts{},
		copyNow:     make(chan struct{}, 1),
	}
	q.inbox = inbox{signal: make(chan struct{}, 1), topicsChanged: true, stopped: q.readOnly}
	q.gatherer.waiter = gather.NewWaiter()
	q.arrivals = arrivals{marked: map[*partition]struct{}{}, lastAccept: noTime, lastCommit: noTime}
	q.guard = newClockGuard(q.clock.now(), settings.Clock)
	q.decompressor.IsTrusting = true
	q.commitTimer.Init(q.wake)
	q.stallTimer.Init(q.checkStallOnTimer)
	q.idleTimer.Init(q.dropCachesIfIdle)
	q.wallWatch.init(q.clock, func() {
		q.post(func(in *inbox) bool {
			in.wallGained = true
			return true
		})
	})
	return q
}

// Name is the queue's name.
func (q *Queue) Name() string { return q.name }

// post changes the inbox, and wakes or starts the dispatcher if fn returns true. It needs no lock.
func (q *Queue) post(fn func(in *inbox) bool) {
	in := &q.inbox
	in.Lock()
	defer in.Unlock()
	if !fn(in) {
		return
	}

	select {
	case in.signal <- struct{}{}:
	default:
	}
	if !in.running && !in.stopped {
		in.running = true
		q.goroutines.Go(q.dispatch)
	}
}

// wake asks for a round. It needs no lock.
func (q *Queue) wake() { q.post(func(*inbox) bool { return true }) }

// lock takes mu, and applies the inbox and the workers' accepts. After an error mu is not held.
func (q *Queue) lock() error {
	if err := q.lockBeforeAccepts(); err != nil {
		return err
	}
	q.applyAccepts()
	return nil
}

func (q *Queue) lockBeforeAccepts() error {
	q.mu.Lock()
	if err := q.stopped; err != nil {
		q.mu.Unlock()
		return err
	}
	q.begin()
	q.takeTopicChanges()
	q.takeWoken()
	return nil
}

// begin follows the taking of mu by code that reads or changes jobs, and starts its turn. All that is done in a turn has
// one time, so a job that is not due for one step is not due for the next either.
func (q *Queue) begin() {
	q.now = q.clock.now()
	q.turns++
	q.renewBudget()
	q.resetReadBytes()
	q.releasesLeft = math.MaxInt
}

// unlock releases the segments that were read, and mu.
func (q *Queue) unlock() {
	for _, p := range q.reading {
		p.log.Release()
		p.reading = false
	}
	q.reading = slices.Delete(q.reading, 0, len(q.reading))
	q.armIdleTimer()
	q.mu.Unlock()
}

// takeTopicChanges resolves the topics if the inbox says that one has changed.
func (q *Queue) takeTopicChanges() {
	in := &q.inbox
	in.Lock()
	changed := in.topicsChanged
	in.topicsChanged = false
	in.Unlock()

	if changed {
		q.resolveTopics(q.settings.Topics)
	}
}

// takeWoken resumes the partitions that the inbox names, once in a turn.
func (q *Queue) takeWoken() {
	if q.tookWokenIn == q.turns {
		return
	}
	q.tookWokenIn = q.turns
	in := &q.inbox
	in.Lock()
	wallGained := in.wallGained
	woken := in.woken
	removals := in.removals
	in.wallGained = false
	in.woken = nil
	in.removals = nil
	in.Unlock()

	for _, r := range removals {
		if p := q.partition(r.tp); p != nil {
			p.noteCompaction(r.compacted)
			woken = append(woken, p)
		}
	}
	if wallGained {
		woken = q.partitions()
	}
	for _, p := range woken {
		p.woken.Store(false)
		p.resume()
	}
}

// resolveTopics follows the creation and deletion of topics and partitions. It opens no log. Topics that are not in known,
// which is sorted, have just been added to the queue.
func (q *Queue) resolveTopics(known []string) {
	for _, name := range q.settings.Topics {
		t := q.topics[name]
		if t == nil {
			t = new(topic)
			q.topics[name] = t
		}

		id, count := q.host.Topic(name)
		if id != t.id { // created, deleted, or both
			q.replaceTopic(name, &topic{id: id})
			t = q.topics[name]
		}

		for i := int32(len(t.partitions)); int(i) < count; i++ {
			p := newPartition(q, t, kafka.TopicPartition{Topic: name, Partition: i})
			if p.log == nil {
				break // deleted meanwhile
			}
			_, isKnown := slices.BinarySearch(known, name)
			p.predatesQueue = !isKnown
			t.partitions = append(t.partitions, p)
			q.hasAllTables = false
			q.hasAllSuccessors = false
			q.arrivals.hasMarkedAll = false
			if q.isWatching {
				p.log.Watch(true)
				p.resume()
			}
		}
	}
}

// replaceTopic gives a name to another topic, or to none. A commit that is running keeps the old one.
func (q *Queue) replaceTopic(name string, t *topic) {
	old := q.topics[name]
	old.dropped = true
	for _, p := range old.partitions {
		p.abandon()
	}
	if len(old.partitions) > 0 {
		q.noteLostChildren()
		q.noteOrphans()
	}
	if t == nil {
		delete(q.topics, name)
		return
	}
	q.topics[name] = t
	for m := range q.members {
		if i := slices.Index(m.topics, old); i >= 0 {
			m.topics[i] = t
		}
	}
}

// updateWatch has the logs wake the partitions while the queue is open, or has to date the records that arrive.
func (q *Queue) updateWatch() {
	isOpen := len(q.members) > 0
	q.throttle.isOn.Store(isOpen)
	q.setWatch(q.stopped == nil && (isOpen || q.isWatching && q.remembersIDs()))
}

func (q *Queue) setWatch(on bool) {
	if q.isWatching == on {
		return
	}
	q.isWatching = on
	q.post(func(in *inbox) bool {
		in.isWatching = on
		return false
	})
	q.arrivals.hasMarkedAll = false
	for _, p := range q.partitions() {
		p.log.Watch(on)
	}
}

// partitions returns all partitions, by topic and number.
func (q *Queue) partitions() (partitions []*partition) {
	for _, name := range q.settings.Topics {
		if t := q.topics[name]; t != nil {
			partitions = append(partitions, t.partitions...)
		}
	}
	return partitions
}

// Use returns the queue's settings, which must not be changed, and the number of its members.
func (q *Queue) Use() (settings meta.Queue, members int) {
	q.mu.Lock()
	defer q.mu.Unlock()
	return q.settings, q.memberCount()
}

// memberCount returns the number of members that keep the queue open. Sessions do not.
func (q *Queue) memberCount() int { return len(q.members) - q.sessions }

// sortedSet returns the names of all lists, sorted and without duplicates.
func sortedSet(lists ...[]string) []string {
	return slices.Compact(slices.Sorted(slices.Values(slices.Concat(lists...))))
}

// join adds a member with its topics, and adopts its settings unless the options say otherwise.
func (q *Queue) join(settings meta.Queue, options MemberOptions) (*Member, error) {
	q.mu.Lock()
	defer q.unlock()
	if err := cmp.Or(q.checkDeadLetter(settings.DeadLetter), q.checkRemovalsStored()); err != nil {
		return nil, err
	}

	m := newMember(q, settings.Topics, options)
	if options.Drops != nil {
		q.drops = client.SparingLogger(options.Drops)
		q.hasJobLogger = true
	}
	hasSettings := q.checkSettingsKnown() == nil
	switch {
	case hasSettings && options.DefersSettings:
		m.deferred = &deferredSettings{settings, options.Backoff}
		q.backoff = cmp.Or(q.backoff, options.Backoff)
	case !hasSettings || !options.Rejoins:
		q.adoptSettings(m, settings, options.Backoff)
	}
	q.members[m] = struct{}{} // before the partitions are read, which set their timers only for members

	q.begin()
	q.addTopics(m.topicNames)
	q.enter(m)
	return m, nil
}

// enter makes m a member. Its topics are the queue's already.
func (q *Queue) enter(m *Member) {
	q.members[m] = struct{}{}
	if m.isSession() {
		q.sessions++
	}
	for _, name := range m.topicNames {
		m.topics = append(m.topics, q.topics[name])
	}
	q.updateWatch()
	for _, p := range q.partitions() {
		p.resume()
		p.isUsable() // a new partition gets its floor
		if len(q.members) == 1 {
			p.noteUnreadAtOpen()
		}
	}
	q.wake()
}

// checkDeadLetter refuses a dead-letter topic that a member works on: each copy could die and be copied again.
func (q *Queue) checkDeadLetter(topic string) error {
	for m := range q.members {
		if slices.Contains(m.topicNames, topic) {
			return fmt.Errorf("%w: queue %q is open on its DeadLetter %q", kafka.ErrInvalidConfig, q.name, topic)
		}
	}
	return nil
}

// addTopics makes the topics the queue's, as far as they are not.
func (q *Queue) addTopics(names []string) {
	known := q.settings.Topics
	q.settings.Topics = sortedSet(known, names)
	q.settingsUnsaved = true

	q.coordinator.follow(q, names) // before the topics are looked up, so that no change falls in between
	q.wake()
	q.resolveTopics(known)
	for _, name := range names {
		if _, isKnown := slices.BinarySearch(known, name); !isKnown {
			for _, p := range q.topics[name].partitions {
				p.isUsable() // it gets its floor
			}
		}
	}
}

// checkDeletable takes mu.
func (q *Queue) checkDeletable() error {
	if err := q.lock(); err != nil {
		return err
	}
	defer q.unlockAndSave()
	return q.checkIdle()
}

// rewrite marks all that is in memory as unsaved, and retries the partitions that could not be loaded. Tables that a
// repair has marked are dropped.
func (q *Queue) rewrite() (err error) {
	q.mu.Lock()
	defer q.unlock()
	q.begin()
	q.settingsUnsaved = true
	q.hasAllTables = false
	for _, p := range q.partitions() {
		if p.isAttached {
			err = cmp.Or(p.dropLostTable(), err)
			p.table.Touch()
			p.markUnsaved()
		}
		p.wake()
	}
	return err
}

// stop ends all members and goroutines, and stores the state. Later calls return why.
func (q *Queue) stop(why error) error {
	q.mu.Lock()
	q.begin()
	for m := range q.members {
		m.leave()
	}
	q.stopped = why
	q.outdateWatches()
	q.notePinChange()
	q.mu.Unlock()

	q.post(func(in *inbox) bool {
		in.stopped = true
		return true
	})
	q.hurryCopier()
	q.goroutines.Wait()

	q.mu.Lock()
	defer q.unlock()
	q.begin()
	if q.isWatching && q.remembersIDs() {
		q.noteArrivals()
	}
	for _, l := range q.leases { // numbered ones stay in work
		if l.timer != nil {
			q.clock.cancel(l.timer)
		}
	}
	q.clock.cancel(&q.idleTimer)
	q.clock.cancel(&q.stallTimer)
	q.wallWatch.stop()
	q.warnOfShed()
	for _, p := range q.partitions() {
		p.suspend()
	}
	// Without deltas, the next process need not load a whole topic for one partition.
	for _, t := range q.topics {
		if t.jobs != nil && t.jobs.RequestCheckpoint() {
			q.markUnsaved(t)
		}
	}
	return q.commit()
}
