package queue

import (
	"cmp"
	"context"
	"maps"
	"sync/atomic"

	"github.com/runnelmq/runnel/internal/bound"
	"github.com/runnelmq/runnel/internal/queue/clock"
	"github.com/runnelmq/runnel/internal/queue/deadletter"
	"github.com/runnelmq/runnel/internal/queue/history"
	"github.com/runnelmq/runnel/internal/queue/ids"
	"github.com/runnelmq/runnel/internal/queue/intake"
	"github.com/runnelmq/runnel/internal/queue/keys"
	"github.com/runnelmq/runnel/internal/queue/kinds"
	"github.com/runnelmq/runnel/internal/queue/lease"
	"github.com/runnelmq/runnel/internal/queue/ledger"
	"github.com/runnelmq/runnel/internal/queue/mail"
	"github.com/runnelmq/runnel/internal/queue/member"
	"github.com/runnelmq/runnel/internal/queue/notes"
	"github.com/runnelmq/runnel/internal/queue/operator"
	"github.com/runnelmq/runnel/internal/queue/overload"
	"github.com/runnelmq/runnel/internal/queue/poison"
	"github.com/runnelmq/runnel/internal/queue/query"
	"github.com/runnelmq/runnel/internal/queue/stats"
	"github.com/runnelmq/runnel/internal/queue/unwind"
	"github.com/runnelmq/runnel/internal/queue/wait"
	"github.com/runnelmq/runnel/internal/storage/meta"
)

// Queue is the state that all members of one name share. Exported methods are safe for concurrent use. The others need the lock
// of its ledger, unless they take it.
type Queue struct {
	// These parts have the calls for jobs.
	Reader   *query.Reader
	Operator *operator.Operator
	Waits    *wait.Waits
	Intake   *intake.Intake

	coordinator *Coordinator
	inbox       inbox
	ledger      *ledger.Queue // its lock guards all below, except the throttle, the gates, isBounded and mainKey

	// The other parts; see parts.go.
	members  *member.Set
	leases   lease.Set
	ids      *ids.Registry
	kinds    *kinds.Registry
	notes    *notes.Book
	unwinder unwind.Unwinder
	starter  *mail.Starter
	history  *history.History
	copier   *deadletter.Copier
	poison   poison.Candidates
	totals   stats.Totals
	throttle *intake.Throttle

	// These hold producers back at the queue's bounds; see bounds.go.
	gate      *bound.Gate
	keyGate   *bound.KeyGate
	keyLines  bound.KeyLines
	isBounded atomic.Bool
	tally     keys.Tally
	mainKey   mainKey
	workload  overload.Workload

	// hasWorked says that this process has started a job, or has read a new record. Only then may the queue raise the store's format,
	// so that a release which fails at its start can be rolled back.
	hasWorked bool

	hasAllTables bool // see loadAllTables
	isWatching   bool // the logs wake the partitions; see updateWatch
	wallWatch    clock.WallWatch
	tookWokenIn  int64 // the turn of the last takeWoken

	// The work of rounds.
	classifying   []*partition // see classify.go
	maintaining   []*partition // see maintenance.go
	tasks         [query.AllTasks + 1][]task
	releases      releaseLimit
	rotations     map[*ledger.Topic]*rotation // see choose.go
	isUndecided   bool                        // a partition could not tell within this round's budget whether it has a job
	removedTopics []*ledger.Topic             // their state is still to be deleted
}

func newQueue(c *Coordinator, name string, settings meta.Queue) *Queue {
	o := &c.options
	q := &Queue{coordinator: c, rotations: map[*ledger.Topic]*rotation{}}
	q.inbox = inbox{signal: make(chan struct{}, 1), topicsChanged: true, stopped: o.ReadOnly}
	q.ledger = ledger.New(ledger.Config{
		QueueCore: core{q}, Name: name, Clock: c.clock, Store: o.Store, Host: o.Host, Fence: o.Fence, Logger: o.Logger,
		IsReadOnly: o.ReadOnly, DueEpoch: o.DueEpoch, HistoryArrived: c.historyArrived, HistoryWanted: c.historyWanted,
	}, settings, c.limits(), c.cache)
	q.addParts()
	q.listTasks()
	q.wallWatch.Init(c.clock, func() {
		q.post(func(in *inbox) bool {
			in.wallGained = true
			return true
		})
	})
	return q
}

// Name is the queue's name.
func (q *Queue) Name() string { return q.ledger.Name }

// Use returns the queue's settings, which must not be changed, and the number of its members.
func (q *Queue) Use() (settings meta.Queue, members int) {
	q.ledger.Mu.Lock()
	defer q.ledger.Mu.Unlock()
	return q.ledger.Settings, q.members.Count()
}

// DeadLetterTopic returns the queue's dead-letter topic, or "". It may be called under any lock.
func (q *Queue) DeadLetterTopic() string { return q.ledger.DeadLetterTopic() }

// Flush makes all changes so far durable; see ledger.Commit.Wait.
func (q *Queue) Flush(ctx context.Context) error { return q.ledger.Flush(ctx) }

// Hurry starts the commit c at once, if it has not begun.
func (q *Queue) Hurry(c *ledger.Commit) { q.ledger.Hurry(c) }

// Drain waits for the transactions that hold back acknowledgements, lets the copier try the dead letters that are due, and then calls
// Flush.
func (q *Queue) Drain(ctx context.Context) error {
	_ = q.leases.AwaitPendingAcks(ctx) // their outcomes are durable without this call
	q.copier.CatchUp(ctx)
	return q.Flush(ctx)
}

// AwaitCopies waits until the copier has tried to write the dead letters for these acknowledgements. If a dead letter is still missing,
// it returns the reason.
func (q *Queue) AwaitCopies(ctx context.Context, acks []lease.Ack) error {
	jobs := make([]ledger.Key, len(acks))
	for i, a := range acks {
		jobs[i] = a.Lease.Key()
	}
	return q.copier.AwaitCopies(ctx, jobs)
}

// Edit durably changes the settings, other than the topics. edit gets a copy, and runs with the queue locked. With
// dryRun the result is only checked. Errors: edit's; kafka.ErrInvalidConfig, ErrCorrupt.
func (q *Queue) Edit(ctx context.Context, dryRun bool, edit func(*meta.Queue) error) error {
	return q.coordinator.change(ctx, func() error {
		if err := q.edit(dryRun, edit); err != nil {
			return err
		}
		return q.Flush(ctx)
	})
}

func (q *Queue) edit(dryRun bool, edit func(*meta.Queue) error) error {
	if err := q.ledger.Lock(); err != nil {
		return err
	}
	defer q.ledger.Unlock()
	if err := q.ledger.CheckSettingsKnown(); err != nil {
		return err
	}
	settings := q.ledger.Settings
	settings.GroupConfig = maps.Clone(settings.GroupConfig)
	if err := edit(&settings); err != nil {
		return err
	}
	if err := q.members.CheckDeadLetter(settings.DeadLetter); err != nil || dryRun {
		return err
	}

	q.members.Overrule(&settings)
	q.ledger.SetSettings(settings)
	q.ledger.AreSettingsUnsaved = true
	q.noteSettings()
	return nil
}

// rewrite marks all that is in memory as unsaved, and retries the partitions that could not be loaded. Tables that a
// repair has marked are dropped.
func (q *Queue) rewrite() (err error) {
	q.ledger.Mu.Lock()
	defer q.ledger.Unlock()
	q.ledger.Begin()
	q.ledger.AreSettingsUnsaved = true
	q.hasAllTables = false
	for _, p := range q.partitions() {
		if p.IsAttached {
			err = cmp.Or(p.dropLostTable(), err)
			p.Table.Touch()
			p.MarkUnsaved()
		}
		p.wake()
	}
	return err
}

// stop ends all members and goroutines, and stores the state. why is the error that later calls on the queue return.
func (q *Queue) stop(why error) error {
	q.ledger.Mu.Lock()
	q.ledger.Begin()
	q.members.LeaveAll()
	q.ledger.Stopped = why
	q.Waits.Outdate()
	q.gate.Outdate()
	q.keyGate.Outdate()
	q.leases.NotePinChange()
	q.ledger.Mu.Unlock()

	q.post(func(in *inbox) bool {
		in.stopped = true
		return true
	})
	q.copier.Hurry()
	q.ledger.Goroutines.Wait()

	q.ledger.Mu.Lock()
	defer q.ledger.Unlock()
	q.ledger.Begin()
	if q.ids.NeedsWatching() {
		q.ids.NoteArrivals()
	}
	q.leases.StopTimers()
	q.ledger.StopIdleTimer()
	q.Waits.StopTimer()
	q.wallWatch.Stop()
	q.history.WarnOfShed()
	for _, p := range q.ledger.Partitions() {
		p.Suspend()
	}
	// Without deltas, the next process need not load a whole topic for one partition.
	for _, t := range q.ledger.Topics {
		if t.Jobs != nil && t.Jobs.RequestCheckpoint() {
			q.ledger.MarkUnsaved(t)
		}
	}
	defer q.ledger.EndCommits()
	return q.commit()
}
