package lease

import (
	"context"
	"sync/atomic"
	"time"

	"github.com/runnelmq/runnel/internal/base/diskwatch"
	"github.com/runnelmq/runnel/internal/base/wheel"
	"github.com/runnelmq/runnel/internal/client"
	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/queue/clock"
	"github.com/runnelmq/runnel/internal/queue/ids"
	"github.com/runnelmq/runnel/internal/queue/ledger"
	"github.com/runnelmq/runnel/internal/queue/records"
	"github.com/runnelmq/runnel/internal/queue/rules"
	"github.com/runnelmq/runnel/internal/queue/stats"
	"github.com/runnelmq/runnel/internal/storage/jobtable"
	"github.com/runnelmq/runnel/internal/storage/meta"
)

// Lease is the right to acknowledge one delivery of a job. The queue does not change its exported fields.
type Lease struct {
	kafka.TopicPartition
	Offset        int64
	LeaderEpoch   int32
	Attempt       int32
	FirstDeadline time.Time // its end unless it is renewed; under a RunLimit, the end of the handler's time

	Handler client.HandlerContext // it belongs to the worker of a pool

	set            *Set
	record         *records.Record // until TakeRecord
	holder         *Holder
	limit          *RunLimit // nil: it runs out
	partition      *ledger.Partition
	job            jobtable.Job        // as the table has it, so that an acknowledgement needs no read
	before         rules.WaitingStatus // what Return puts back
	id             string
	number         int64         // see numbered.go; 0: none
	isTrial        bool          // see holder.go
	isBlameless    bool          // see NoteOrder
	runTime        time.Duration // its handler's limit, as far as the queue knows it
	hasSnoozed     bool
	deadline       time.Time
	skipped        time.Duration  // the disk's lost time that deadline allows for; see isPastDeadline
	attempt        diskwatch.Span // since it was handed out
	started        time.Duration  // when it was handed out, since Clock.Began
	timer          *wheel.Timer   // under a RunLimit, nil until the handler overruns
	silences       uint32         // its holder's, when it was handed out
	handedOut      bool
	overrun        bool
	isInSet        bool // it was handed out in a set with others
	revoked        bool // the partition has forgotten the attempt
	ended          bool
	startedAt      int64             // when it was handed out, by the wall clock
	recordTime     int64             // the timestamp of its record; 0 while it lacks facts
	kind           *stats.KindCounts // nil: its record has none
	isWoken        bool              // see Set.VoidSuspension
	isEndAnnounced bool              // see announceEnd
	lacksFacts     bool              // see completeResumed

	// Steps; see doubtAfter.
	hasReadNotes, hasSettledDoubt, hasLostStep bool
	running                                    runningSteps

	peeked map[string]int64 // the number of a message by its box; see mail.go

	// Transactions; see pin.go.
	pins          int
	isFinishing   bool // one of them finishes the job
	isInDoubt     bool
	pendingCancel *rules.Order // Cancel waits for them
	pendingAck    *Ack         // it waits for them

	cancelled atomic.Bool
	interrupt atomic.Pointer[context.CancelCauseFunc]
}

// Terms say to which holder and how jobs are leased.
type Terms struct {
	Holder *Holder
	Limit  *RunLimit // nil: the leases run out
	Number int64     // see numbered.go; 0: none
}

// Grant puts the first job of a span into work, and returns its lease. rec is the job's record. The caller must call HandOut once the
// attempt is durable, or else End.
func (s *Set) Grant(p *ledger.Partition, span *jobtable.Job, rec *records.Record, terms *Terms, isAlone bool) *Lease {
	job := span.First()
	if job.Is(jobtable.Undated) {
		job.Since = max(job.Since, rec.Timestamp)
		job.Clear(jobtable.Undated)
	}
	l := &Lease{
		TopicPartition: p.TP, Offset: rec.Offset, LeaderEpoch: rec.Batch.LeaderEpoch(),
		set: s, record: new(*rec), recordTime: rec.Timestamp, holder: terms.Holder, limit: terms.Limit, partition: p, number: terms.Number,
		before: rules.WaitingStatus{State: job.State, Flags: job.Flags, Attempts: job.Attempts, ReadyBatch: job.ReadyBatch},
		id:     job.ID, hasSnoozed: job.Is(jobtable.Snoozed), kind: s.totals.OfKind(rec),
		hasReadNotes: terms.Number != 0, // its holder may get them with the job
	}
	start := rules.Event{Kind: rules.Started, IsAlone: isAlone, LeaseNumber: terms.Number}
	l.job, _ = p.Apply(*span, job, start) // the job has its slot, so this needs no read
	l.Attempt = l.job.Attempts
	s.queue.Spend(-ledger.JobCost) // the budget is for work that hands out no job

	l.holder.inWork++
	s.byKey[l.Key()] = l
	return l
}

// HandOut starts leases that reach their holder together.
func (s *Set) HandOut(leases []*Lease, now time.Time) {
	for _, l := range leases {
		l.handedOut = true
		l.isInSet = len(leases) > 1
		l.silences = l.holder.silences
		l.noteStart(now)
		if l.limit != nil {
			l.limit.start(l, now)
		} else {
			l.timer = wheel.NewTimer(l.expire)
			l.Extend(now)
		}
		l.FirstDeadline = l.deadline
	}
	s.totals.Counts.Delivered += int64(len(leases))
}

func (l *Lease) queue() *ledger.Queue { return l.partition.Queue }

// Key returns where the job is.
func (l *Lease) Key() ledger.Key { return l.partition.Key(l.Offset) }

// Place returns where the job is, by the name of its topic.
func (l *Lease) Place() ledger.Place { return l.partition.Place(l.Offset) }

// TopicID returns the id of the job's topic. Its name may have passed to another topic since.
func (l *Lease) TopicID() meta.TopicID { return l.partition.ID.Topic }

// JobID returns the id of the job, or "".
func (l *Lease) JobID() string { return l.id }

// HasSnoozed reports whether an earlier attempt of the job has ended with a snooze.
func (l *Lease) HasSnoozed() bool { return l.hasSnoozed }

// TakeRecord returns the record, once. From then on the lease does not keep the record's batch in memory.
func (l *Lease) TakeRecord() *records.Record {
	record := l.record
	l.record = nil
	return record
}

// InterruptWith registers the function that interrupts the handler. *interrupt is called with kafka.ErrJobCancelled if the job has been
// cancelled, or is cancelled before the lease ends. It is also called with an error of ledger.Fence.CheckAssurance.
func (l *Lease) InterruptWith(interrupt *context.CancelCauseFunc) {
	l.interrupt.Store(interrupt)
	if l.cancelled.Load() {
		(*interrupt)(kafka.ErrJobCancelled)
	} else if cause := l.queue().CheckFence(); cause != nil {
		(*interrupt)(cause)
	}
}

// Cancelled reports whether the job was cancelled while the lease held. An acknowledgement then only ends the lease.
func (l *Lease) Cancelled() bool { return l.cancelled.Load() }

func (l *Lease) cancel() {
	l.cancelled.Store(true)
	if interrupt := l.interrupt.Load(); interrupt != nil {
		(*interrupt)(kafka.ErrJobCancelled)
	}
}

// Span returns the time since the lease was handed out. It needs no lock.
func (l *Lease) Span() diskwatch.Span { return l.attempt }

// Job returns the job as the table has it, which must not be changed. It needs the lock.
func (l *Lease) Job() *jobtable.Job { return &l.job }

// HasEnded reports whether the lease has ended. It needs the lock.
func (l *Lease) HasEnded() bool { return l.ended }

// MaySucceed reports whether the job can succeed even if it has the flag Cancelled. It needs the lock.
func (l *Lease) MaySucceed() bool { return l.pins > 0 || l.job.MayStillSucceed() }

// announceEnd tells the callers of Wait at once that a job in work is cancelled, replaced or removed. While the lease is
// pinned, the job may still succeed, so unpin calls it again.
func (l *Lease) announceEnd() {
	if !l.MaySucceed() && !l.ended && l.job.Is(jobtable.Cancelled) && !l.isEndAnnounced {
		l.isEndAnnounced = true
		l.set.core.AnnounceEnd(l.partition, rules.EndInWork(&l.job))
	}
}

// apply applies an event to the lease's job, and returns the changed job. It does nothing if the queue has forgotten the job.
func (l *Lease) apply(e rules.Event) (job jobtable.Job) {
	if p := l.partition; !p.IsDeleted && !l.revoked {
		job, _ = p.Apply(l.job, l.job, e) // a job in work needs no read
	}
	return job
}

// noteStart records when a lease is handed out, and adds the time that its job waited to the statistics. The times of jobs are in ms.
func (l *Lease) noteStart(now time.Time) {
	q := l.queue()
	l.started = now.Sub(q.Clock.Began)
	l.attempt = q.Clock.Disk.Span(now)
	l.startedAt = q.Now.Wall + now.Sub(q.Now.Time).Milliseconds()
	if l.kind != nil {
		l.kind.Delivered++
	}
	var waited time.Duration
	if due := l.partition.DueTime(&l.job); due != kafka.NoTimestamp {
		waited = min(max(kafka.Elapsed(due, q.Now.Wall), 0), clock.MaxDelay)
	}
	l.set.totals.Times.Wait.Observe(waited + now.Sub(q.Now.Time))
}

// noteEnd adds the run time of a lease that was handed out to the statistics.
func (l *Lease) noteEnd(a Ack) {
	q := l.queue()
	ended := a.given
	if ended == 0 {
		ended = q.Now.Sub(q.Clock.Began)
	}
	l.set.totals.Times.Run.Observe(ended - l.started)
	if took := ended - l.started - l.attempt.Lost(); took >= 0 { // a silence may have begun after the acknowledgement
		l.set.core.NoteRun(took)
	}
	if l.kind != nil {
		l.kind.Run.Observe(ended - l.started)
	}
}

// Kinds returns the names of the job's kind, or nil if its record cannot be read. It takes the lock.
func (l *Lease) Kinds() []string {
	if l.lock() != nil {
		return nil
	}
	defer l.queue().Unlock()
	return ids.KindsAt(l.Key())
}
