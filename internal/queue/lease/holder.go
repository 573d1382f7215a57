package lease

import (
	"fmt"
	"time"

	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/queue/clock"
	"github.com/runnelmq/runnel/internal/queue/rules"
)

// A holder in another process fetches jobs in sets, ahead of its work. If it falls silent, that is, leaves them without an
// acknowledgement, each job has used an attempt, although at most one is to blame. So the last attempt is a trial, during which the
// holder has no other job. Silence makes a job dead only if the job was alone, and with a worker of Run only at the third silence.

// Holder is what the leases of one member have in common. The queue's lock guards it.
type Holder struct {
	Name          string // for timelines; "": it is in this process
	MayFallSilent bool   // it holds the jobs of another process
	HasLeft       bool
	ActiveAt      int64 // when its last lease or its last wait for one has ended, by Clock.Elapsed

	inWork   int    // its leases
	silences uint32 // its leases that have ended without an acknowledgement
	trial    *Lease // the last lease that it had to hold alone
	renewal  renewal
}

// InWork returns the number of its leases.
func (h *Holder) InWork() int { return h.inWork }

// IsOnTrial reports whether it has a job that it must hold alone.
func (h *Holder) IsOnTrial() bool { return h.trial != nil && !h.trial.ended && !h.trial.overrun }

// NoteOrder decides whether a lease that Grant has just made for a holder in another process is a trial, and whether a silence will count
// against the job. isStanding says that the holder waits for jobs at all times, so it may have died before this job reached it. It needs
// the lock.
func (l *Lease) NoteOrder(isStanding bool) {
	if l.number == 0 { // a crash of this process must not count against the job
		l.apply(rules.Event{Kind: rules.DrainBegan})
	}
	isSuspect := rules.WasSilentTwice(&l.job) || (rules.WasSilent(&l.job) && !isStanding)
	if isSuspect && l.partition.Rules().ForKind(l.kindAttempts()).IsExhausted(l.Attempt) {
		l.holder.trial = l
		l.isTrial = true
	}
	l.isBlameless = isStanding && !l.isTrial
}

// kindAttempts returns the limit of attempts for the job's kind, for rules.Rules.ForKind. It returns 0 for a Kafka client, which knows
// only the queue's limit.
func (l *Lease) kindAttempts() int32 {
	if l.number == 0 {
		return 0
	}
	return l.set.kinds.MaxAttemptsAt(l.partition, l.Offset)
}

// IsTrial reports whether the job becomes dead if its holder falls silent while it has no other job. The holder should run
// it alone.
func (l *Lease) IsTrial() bool { return l.isTrial }

// Holds reports whether a lease, which may be nil, has been handed out to the holder and has not run out.
func (h *Holder) Holds(l *Lease) bool {
	return l != nil && l.holder == h && l.handedOut && !l.hasRunOut()
}

// check returns an error unless l is a lease of this queue that still holds.
func (s *Set) check(l *Lease, now time.Time) error {
	switch {
	case l == nil || l.set != s:
		return fmt.Errorf("%w: the delivery is not from queue %q", kafka.ErrLeaseLost, s.queue.Name)
	case l.ended || l.pendingAck != nil || (l.limit == nil && l.pins == 0 && l.isPastDeadline(now)):
		return fmt.Errorf("%w: %s offset %d, attempt %d", kafka.ErrLeaseLost, l.TopicPartition, l.Offset, l.Attempt)
	}
	return nil
}

// Renew restarts all leases or none, and returns their deadlines. Errors: kafka.ErrLeaseLost, also with ErrJobCancelled;
// ErrClosed. It takes the lock.
func (s *Set) Renew(h *Holder, leases ...*Lease) ([]time.Time, error) {
	now := time.Now()
	s.queue.Mu.Lock()
	defer s.queue.Mu.Unlock()
	if h.HasLeft {
		return nil, kafka.ErrClosed
	}
	for _, l := range leases {
		if err := s.check(l, now); err != nil {
			return nil, err
		}
		if l.Cancelled() {
			return nil, fmt.Errorf("%w: %s offset %d: %w", kafka.ErrLeaseLost, l.TopicPartition, l.Offset,
				kafka.ErrJobCancelled)
		}
	}

	deadlines := make([]time.Time, len(leases))
	for i, l := range leases {
		if l.limit == nil {
			l.Extend(now)
		}
		deadlines[i] = l.deadline
	}
	return deadlines, nil
}

// RenewInTransit restarts the holder's leases that have this number and still hold. It is for a holder that cannot renew them itself,
// because it is still receiving jobs. It takes the lock.
func (s *Set) RenewInTransit(h *Holder, number int64) {
	q := s.queue
	if q.Lock() != nil {
		return
	}
	defer q.Unlock()
	for _, l := range s.handedOut(func(l *Lease) bool { return l.holder == h && l.number == number }) {
		if s.check(l, q.Now.Time) == nil {
			l.Extend(q.Now.Time)
		}
	}
}

// Extend has the lease run out after the queue's lease time. Other queues call this the visibility timeout. It needs the lock.
func (l *Lease) Extend(now time.Time) { l.extendBy(now, l.queue().Settings.Lease) }

func (l *Lease) extendBy(now time.Time, d time.Duration) {
	d = min(d, clock.MaxDelay)
	if l.number != 0 && now.Add(d).Before(l.deadline) {
		return // the lease time was lowered, and the holder may not learn of it
	}
	l.deadline, l.skipped = now.Add(d), l.queue().Clock.Disk.Lost()
	l.queue().Clock.Schedule(l.timer, d)
}

// isPastDeadline reports whether the deadline has come. It first moves the deadline by the time for which the disk has been silent, since
// the holder may have been waiting for the disk.
func (l *Lease) isPastDeadline(now time.Time) bool {
	if now.Before(l.deadline) {
		return false
	}
	c := l.queue().Clock
	if lost := c.Disk.Lost(); lost > l.skipped && l.limit == nil && l.timer != nil {
		l.deadline, l.skipped = l.deadline.Add(lost-l.skipped), lost
		c.Schedule(l.timer, c.Disk.Recheck(l.deadline.Sub(now)))
	}
	return !now.Before(l.deadline)
}

// expire fails the attempt if the lease has run out. It runs on the lease's timer.
func (l *Lease) expire() {
	q := l.queue()
	q.Mu.Lock()
	defer q.Unlock()
	q.Begin()
	if l.ended || l.holder != &l.set.absent || !l.hasRunOut() {
		l.endIfLate()
		return
	}
	// The leases of the last process end together. Otherwise a job could kill this process too while the others are still in work, and
	// would share the blame with them each time.
	for _, other := range l.set.handedOut(func(other *Lease) bool { return other.holder == l.holder }) {
		other.endIfLate()
	}
}

// endIfLate fails the attempt if the lease has run out.
func (l *Lease) endIfLate() {
	q := l.queue()
	if l.ended || q.Stopped != nil || l.limit != nil || l.pins > 0 || !l.hasRunOut() {
		return
	}
	l.set.totals.Counts.Expired++
	l.endSilently(rules.ReasonExpired)
}

// GiveBack returns the jobs of a holder that leaves, unless their leases are numbered.
func (s *Set) GiveBack(h *Holder) {
	s.giveBack(func(l *Lease) bool { return l.holder == h && l.number == 0 })
}

// Abandon fails the attempts of a holder that is gone.
func (s *Set) Abandon(h *Holder) {
	for _, l := range s.handedOut(func(l *Lease) bool { return l.holder == h }) {
		l.endSilently(rules.ReasonGone)
	}
}

// endSilently fails the attempt of a lease whose holder has said nothing.
func (l *Lease) endSilently(reason string) {
	spared := l.sharesBlame()
	l.holder.silences++
	l.End(Ack{Type: Release, Reason: reason, spared: spared, isSilent: true, kindAttempts: l.kindAttempts()})
}

// sharesBlame reports whether another job of the holder may be the reason why this job has no acknowledgement. That may be a job of the
// same set, a job that the holder still has, or a job that ended in silence while this job was waiting for its turn.
func (l *Lease) sharesBlame() bool {
	h := l.holder
	return h.MayFallSilent && (l.isInSet || l.isBlameless || h.inWork > 1 || h.silences != l.silences)
}
