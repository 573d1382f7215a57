package queue

import (
	"cmp"
	"context"
	"slices"
	"time"

	"github.com/runnelmq/runnel/internal/jobtable"
	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/wheel"
)

// A Queue value in another process joins with MemberOptions.Remote, and takes numbered leases. The number is stored with the
// attempt, so such a lease outlives its member and this process. Only its holder or its timer ends it. The rules of
// session.go for silent workers apply.

// LeaseID names a numbered lease. The leases of one call of Take share their number.
type LeaseID struct {
	Place
	Number int64
	// Started is when the attempt began, in ms of the wall clock. The store lacks it, so a resumed lease takes the holder's word.
	Started int64
}

// LeaseStatus says what a LeaseID stands for. The numbers are sent to other processes.
type LeaseStatus int8

const (
	// LeaseUnreadable is in a partition whose state cannot be read for now.
	LeaseUnreadable LeaseStatus = 0
	// LeaseHeld holds.
	LeaseHeld LeaseStatus = 1
	// LeaseCancelled holds, but its job has been cancelled.
	LeaseCancelled LeaseStatus = 2
	// LeaseEnded has been acknowledged, has run out, or has never been stored.
	LeaseEnded LeaseStatus = 3
	// LeaseFinished is LeaseEnded for a job that is known to be finished.
	LeaseFinished LeaseStatus = 4
)

// Holds reports whether the lease can be renewed and acknowledged.
func (s LeaseStatus) Holds() bool { return s == LeaseHeld || s == LeaseCancelled }

// HasEnded reports whether the lease is known not to hold.
func (s LeaseStatus) HasEnded() bool { return s == LeaseEnded || s == LeaseFinished }

// Take is Acquire for numbered leases. number is positive, and new for each call. The order needs no Partitions or Wait.
func (m *Member) Take(ctx context.Context, number int64, o Order) ([]*Lease, error) {
	return m.await(&request{member: m, max: o.MaxJobs, number: number, order: &o, ctx: ctx, done: make(chan struct{}, 1)})
}

// IsTrial reports whether the job becomes dead if its holder falls silent while it has no other job. The holder should run
// it alone.
func (l *Lease) IsTrial() bool { return l.isTrial }

// resumeLease gives a job that the last process has handed out under a number a whole lease, in which its holder can come back.
func (p *partition) resumeLease(job jobtable.Job) {
	q := p.queue
	key := leaseKey{p, job.Offset}
	if q.leases[key] != nil { // the recovery is being repeated
		return
	}
	before := job
	before.Clear(jobtable.Numbered | jobtable.Woken | jobtable.Alone)
	before.State = jobtable.Ready
	if job.Crashes >= candidateAfter {
		before.State = jobtable.PoisonCandidate
	}
	// Nothing says which other jobs its holder has. So the holders that do not come back count as one.
	if q.absent == nil {
		q.absent = &Member{queue: q, left: true, takesNumbered: true}
	}
	q.absent.inWork++
	l := &Lease{
		TopicPartition: p.tp, Offset: job.Offset, Attempt: job.Attempts, number: job.LeaseNumber(),
		member: q.absent, partition: p, job: job, id: job.ID,
		before:    waitingStatus{state: before.State, flags: before.Flags, attempts: job.Attempts - 1},
		handedOut: true, started: q.now.Sub(q.clock.began),
		isBlameless: !wasSilent(&job), // on Kafka, a job that kills its worker may take the keeper along each time
		isWoken:     job.Is(jobtable.Woken),
		lacksFacts:  true, hasReadNotes: true,
	}
	if job.Is(jobtable.Cancelled) && !job.Is(jobtable.Replaced|jobtable.Removed) {
		l.cancel()
	}
	q.leases[key] = l
	l.trackOverdue()
	p.trackCandidate(&job)
	if q.readOnly {
		return
	}
	l.timer = wheel.NewTimer(l.expire)
	l.extendBy(q.now.Time, max(q.settings.Lease, q.storedLease))
}

// completeResumed finds out what only the history and the metrics need, and so does without a record that cannot be read.
func (l *Lease) completeResumed(startedAt int64) {
	q := l.Queue()
	l.lacksFacts = false
	if 0 < startedAt && startedAt <= q.now.wall {
		l.startedAt = startedAt
		l.started = q.now.Sub(q.clock.began) - kafka.Elapsed(startedAt, q.now.wall)
	}
	if l.partition.deleted {
		return
	}
	if rec, ok, _, _ := l.partition.recordAt(l.Offset); ok {
		l.kind = q.countsOfKind(&rec)
		l.recordTime = rec.Timestamp
	}
}

// updateLongerLease precedes a commit. It has the settings say for how long the next process must resume leases.
func (q *Queue) updateLongerLease() {
	if !q.settingsUnsaved && q.settings.LongerLease == 0 {
		return
	}
	q.settingsUnsaved = true
	q.settings.LongerLease = 0
	if longest := q.longestLease(); longest > q.settings.Lease {
		q.settings.LongerLease = longest
	}
}

// longestLease returns the most time that a numbered lease has left, even one that has not been resumed yet.
func (q *Queue) longestLease() (longest time.Duration) {
	awaitsRecovery := func(p *partition) bool { return !p.isRecovered }
	for _, name := range q.settings.Topics {
		if t := q.topics[name]; t == nil || slices.ContainsFunc(t.partitions, awaitsRecovery) {
			longest = q.storedLease
		}
	}
	now := time.Now()
	for _, l := range q.leases {
		if l.number != 0 && l.handedOut {
			longest = max(longest, l.deadline.Sub(now))
		}
	}
	return longest
}

// orphanKey finds a numbered lease whose topic is gone. The topic's name may stand for another one by now.
type orphanKey struct {
	Place
	number int64
}

func (l *Lease) orphanKey() orphanKey {
	return orphanKey{Place{TopicPartition: l.TopicPartition, Offset: l.Offset}, l.number}
}

// noteOrphans follows the loss of a topic.
func (q *Queue) noteOrphans() {
	for _, l := range q.leases {
		if l.number != 0 && l.partition.deleted {
			q.orphans[l.orphanKey()] = l
		}
	}
}

// findLease returns the lease if it has not ended, even if it waits for a transaction to do so.
func (q *Queue) findLease(id LeaseID) (*Lease, LeaseStatus) {
	p := q.partition(id.TopicPartition)
	if p != nil && !p.isRecovered && !p.isUsable() {
		return nil, LeaseUnreadable
	}
	l := cmp.Or(q.orphans[orphanKey{id.Place, id.Number}], q.leases[leaseKey{p, id.Offset}])
	switch {
	case l == nil && p != nil && p.hasFinished(id.Offset):
		return nil, LeaseFinished
	case l == nil || l.number == 0 || l.number != id.Number || !l.handedOut:
		return nil, LeaseEnded
	}
	if l.lacksFacts {
		l.completeResumed(id.Started)
	}
	switch {
	case l.member.check(l, q.now.Time) != nil:
		return l, LeaseEnded
	case l.Cancelled():
		return l, LeaseCancelled
	}
	return l, LeaseHeld
}

func (p *partition) hasFinished(offset int64) bool {
	if offset < 0 || offset >= p.table.Next() {
		return false
	}
	job, err := p.table.Get(offset)
	return err == nil && job.State == jobtable.Finished
}

// FindLease returns a numbered lease, which is nil unless it holds or is about to end. Errors: kafka.ErrClosed,
// ErrUnknownGroup.
func (q *Queue) FindLease(id LeaseID) (*Lease, LeaseStatus, error) {
	if err := q.lock(); err != nil {
		return nil, 0, err
	}
	defer q.unlockAndSave()
	l, status := q.findLease(id)
	return l, status, nil
}

// LeaseReport is a holder's word on a numbered lease.
type LeaseReport struct {
	LeaseID
	// Ack is for AcknowledgeNumbered. The queue sets its Lease.
	Ack
	// Overran is the holder's MaxRunTime if the handler has taken longer, and otherwise 0.
	Overran time.Duration
	// Status is set by the queue, to what the lease was before the report.
	Status LeaseStatus
}

// findLeases completes the reports, and reports whether all their leases hold.
func (q *Queue) findLeases(reports []LeaseReport) (allHold bool) {
	allHold = true
	for i := range reports {
		r := &reports[i]
		r.Lease, r.Status = q.findLease(r.LeaseID)
		allHold = allHold && r.Status.Holds()
		if r.Status.Holds() && r.Overran > 0 && !r.Lease.overrun {
			r.Lease.runTime = r.Overran
			r.Lease.markOverrun()
		}
	}
	return allHold
}

// RenewNumbered restarts the leases that hold, makes them the member's, and returns their length. A cancelled job is renewed
// too, since it keeps the slot of its key while its handler runs. With allOrNone, a cancelled job or an ended lease leaves
// all as they are. Errors: kafka.ErrClosed; that of the fence.
func (m *Member) RenewNumbered(reports []LeaseReport, allOrNone bool) (time.Duration, error) {
	q := m.queue
	if err := q.lock(); err != nil {
		return 0, kafka.ErrClosed
	}
	defer q.unlockAndSave()
	if err := q.checkFence(); err != nil {
		return 0, err
	}
	q.findLeases(reports)
	for _, r := range reports {
		if allOrNone && r.Status != LeaseHeld {
			return 0, nil
		}
	}
	for _, r := range reports {
		if r.Status.Holds() {
			r.Lease.member.inWork--
			r.Lease.member = m
			m.inWork++
			r.Lease.extend(q.now.Time)
		}
	}
	return min(q.settings.Lease, maxDelay), nil
}

// AcknowledgeNumbered ends the leases that hold, or with allOrNone does so only if all hold. The commit also covers an
// earlier call with the same reports. Errors: kafka.ErrClosed, ErrUnknownGroup.
func (q *Queue) AcknowledgeNumbered(reports []LeaseReport, allOrNone bool) (*Commit, error) {
	if err := q.lock(); err != nil {
		return nil, err
	}
	defer q.unlock()
	if allHold := q.findLeases(reports); allHold || !allOrNone {
		for _, r := range reports {
			if r.Status.Holds() {
				r.Lease.end(r.Ack)
			}
		}
	}
	return q.commitWithin(0), nil // the holder's next acknowledgements wait for it
}

// ReturnNumbered gives back the jobs of calls of Take whose results have not reached their holder.
func (q *Queue) ReturnNumbered(numbers map[int64]bool) error {
	if err := q.lock(); err != nil {
		return err
	}
	defer q.unlockAndSave()
	for _, t := range q.topics {
		q.resumeLeasesOf(t)
	}
	q.giveBack(func(l *Lease) bool { return l.number != 0 && numbers[l.number] })
	return nil
}
