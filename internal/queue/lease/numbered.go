package lease

import (
	"cmp"
	"math"
	"slices"
	"time"

	"github.com/runnelmq/runnel/internal/base/wheel"
	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/queue/clock"
	"github.com/runnelmq/runnel/internal/queue/ledger"
	"github.com/runnelmq/runnel/internal/queue/rules"
	"github.com/runnelmq/runnel/internal/storage/jobtable"
)

// A Queue value in another process takes numbered leases. The number is stored with the attempt, so such a lease outlives its
// member and this process. Only its holder or its timer ends it. The rules of holder.go for silent workers apply.

// ID names a numbered lease. The leases of one call of member.Member.Take share their number.
type ID struct {
	ledger.Place
	Number int64
	// Started is when the attempt began, in ms of the wall clock. It is not stored, so a resumed lease relies on the holder's value.
	Started int64
}

// Status is the state of the lease that an ID names. The numbers are sent to other processes.
type Status int8

const (
	// Unreadable means that the state of the lease's partition cannot be read for now.
	Unreadable Status = 0
	// Held means that the lease is valid.
	Held Status = 1
	// Cancelled means that the lease is valid, but its job has been cancelled.
	Cancelled Status = 2
	// Ended means that the lease has been acknowledged, has run out, or was never stored.
	Ended Status = 3
	// Finished means that the lease has ended, and that its job is known to be finished.
	Finished Status = 4
)

// Holds reports whether the lease can be renewed and acknowledged.
func (s Status) Holds() bool { return s == Held || s == Cancelled }

// HasEnded reports whether the lease is known not to hold.
func (s Status) HasEnded() bool { return s == Ended || s == Finished }

// Resume restores a numbered lease that the last process handed out. The lease gets its full length again, so that its holder has time to
// reconnect.
func (s *Set) Resume(p *ledger.Partition, job jobtable.Job) {
	q := p.Queue
	key := p.Key(job.Offset)
	if s.byKey[key] != nil { // the recovery is being repeated
		return
	}
	before := job
	before.Clear(jobtable.Numbered | jobtable.Woken | jobtable.Alone)
	before.State = jobtable.Ready
	if job.Crashes >= rules.CandidateAfter {
		before.State = jobtable.PoisonCandidate
	}
	// Nothing says which other jobs its holder has. So the holders that do not come back count as one.
	s.absent.inWork++
	l := &Lease{
		TopicPartition: p.TP, Offset: job.Offset, Attempt: job.Attempts, number: job.LeaseNumber(),
		set: s, holder: &s.absent, partition: p, job: job, id: job.ID,
		before:    rules.WaitingStatus{State: before.State, Flags: before.Flags, Attempts: job.Attempts - 1},
		handedOut: true, started: q.Now.Sub(q.Clock.Began),
		isBlameless: !rules.WasSilentTwice(&job), // on Kafka, a job that kills its worker may take the keeper along each time
		isWoken:     job.Is(jobtable.Woken),
		lacksFacts:  true, hasReadNotes: true,
	}
	if job.Is(jobtable.Cancelled) && !job.Is(jobtable.Replaced|jobtable.Removed) {
		l.cancel()
	}
	s.byKey[key] = l
	l.trackWithdrawal()
	s.poison.Track(p, &job)
	if q.IsReadOnly {
		return
	}
	l.timer = wheel.NewTimer(l.expire)
	l.extendBy(q.Now.Time, max(q.Settings.Lease, s.storedLease))
}

// completeResumed fills in the start time, the kind and the record's timestamp of a resumed lease. Only the history and the metrics need
// them, so it ignores a record that cannot be read.
func (l *Lease) completeResumed(startedAt int64) {
	q := l.queue()
	l.lacksFacts = false
	if 0 < startedAt && startedAt <= q.Now.Wall {
		l.startedAt = startedAt
		l.started = q.Now.Sub(q.Clock.Began) - kafka.Elapsed(startedAt, q.Now.Wall)
	}
	if l.partition.IsDeleted {
		return
	}
	if rec, ok, _, _ := l.partition.RecordAt(l.Offset); ok {
		l.kind = l.set.totals.OfKind(&rec)
		l.recordTime = rec.Timestamp
	}
}

// resumeLeasesOf recovers the partitions of a topic that have numbered leases of the last process. It skips partitions that cannot be
// read, since restarting the queue at new offsets is the remedy for such damage.
func (s *Set) resumeLeasesOf(t *ledger.Topic) {
	for _, p := range s.queue.UsedPartitions(t) {
		if p.IsRecovered || p.Load() != nil {
			continue
		}
		inWork, _ := p.Table.Scan(jobtable.InWork.Index(), jobtable.Start, math.MaxInt)
		if slices.ContainsFunc(inWork, func(job jobtable.Job) bool { return job.Is(jobtable.Numbered) }) {
			p.IsUsable()
		}
	}
}

// UpdateLongerLease sets Settings.LongerLease, which tells the next process for how long it must resume leases if some have more time
// left than Settings.Lease. Call it before each commit.
func (s *Set) UpdateLongerLease() {
	q := s.queue
	if !q.AreSettingsUnsaved && q.Settings.LongerLease == 0 {
		return
	}
	q.AreSettingsUnsaved = true
	q.Settings.LongerLease = 0
	if longest := s.longestLease(); longest > q.Settings.Lease {
		q.Settings.LongerLease = longest
	}
}

// longestLease returns the most time that any numbered lease has left, including the leases that have not been resumed yet.
func (s *Set) longestLease() (longest time.Duration) {
	awaitsRecovery := func(p *ledger.Partition) bool { return !p.IsRecovered }
	for _, name := range s.queue.Settings.Topics {
		if t := s.queue.Topics[name]; t == nil || slices.ContainsFunc(t.Partitions, awaitsRecovery) {
			longest = s.storedLease
		}
	}
	now := time.Now()
	for _, l := range s.byKey {
		if l.number != 0 && l.handedOut {
			longest = max(longest, l.deadline.Sub(now))
		}
	}
	return longest
}

// orphanKey finds a numbered lease whose topic is gone. The topic's name may stand for another one by now.
type orphanKey struct {
	ledger.Place
	number int64
}

func (l *Lease) orphanKey() orphanKey {
	return orphanKey{l.Place(), l.number}
}

// NoteOrphans indexes the numbered leases in deleted partitions, so that their holders can still find them. Call it when the queue has
// lost a topic.
func (s *Set) NoteOrphans() {
	for _, l := range s.byKey {
		if l.number != 0 && l.partition.IsDeleted {
			s.orphans[l.orphanKey()] = l
		}
	}
}

// find returns a numbered lease and its status. The lease is nil if it has ended, but not if its end only waits for a transaction.
func (s *Set) find(id ID) (*Lease, Status) {
	p := s.queue.Partition(id.TopicPartition)
	if p != nil && !p.IsRecovered && !p.IsUsable() {
		return nil, Unreadable
	}
	l := cmp.Or(s.orphans[orphanKey{id.Place, id.Number}], s.byKey[p.Key(id.Offset)])
	switch {
	case l == nil && p != nil && hasFinished(p, id.Offset):
		return nil, Finished
	case l == nil || l.number == 0 || l.number != id.Number || !l.handedOut:
		return nil, Ended
	}
	if l.lacksFacts {
		l.completeResumed(id.Started)
	}
	switch {
	case s.check(l, s.queue.Now.Time) != nil:
		return l, Ended
	case l.Cancelled():
		return l, Cancelled
	}
	return l, Held
}

func hasFinished(p *ledger.Partition, offset int64) bool {
	if offset < 0 || offset >= p.Table.Next() {
		return false
	}
	job, err := p.Table.Get(offset)
	return err == nil && job.State == jobtable.Finished
}

// Find returns a numbered lease, which is nil unless it holds or is about to end. Errors: kafka.ErrClosed,
// ErrUnknownGroup. It takes the lock.
func (s *Set) Find(id ID) (*Lease, Status, error) {
	if err := s.queue.Lock(); err != nil {
		return nil, 0, err
	}
	defer s.queue.UnlockAndSave()
	l, status := s.find(id)
	return l, status, nil
}

// Report is what a holder sends to renew or acknowledge a numbered lease.
type Report struct {
	ID
	// Ack is the acknowledgement that AcknowledgeNumbered applies. The queue sets its Lease.
	Ack
	// Overran is the holder's MaxRunTime if the handler has taken longer, and otherwise 0.
	Overran time.Duration
	// Status is set by the queue, to what the lease was before the report.
	Status Status
}

// findAll sets Lease and Status in each report, records the overruns, and reports whether all the leases hold.
func (s *Set) findAll(reports []Report) (allHold bool) {
	allHold = true
	for i := range reports {
		r := &reports[i]
		r.Lease, r.Status = s.find(r.ID)
		allHold = allHold && r.Status.Holds()
		if r.Status.Holds() && r.Overran > 0 && !r.Lease.overrun {
			r.Lease.runTime = r.Overran
			r.Lease.markOverrun()
		}
	}
	return allHold
}

// RenewNumbered restarts the leases that hold, assigns them to h, and returns their length. A cancelled job is renewed too, since it
// keeps the slot of its key while its handler runs. With allOrNone, it renews nothing if any job is cancelled or any lease has ended.
// Errors: kafka.ErrClosed; the fence's error. It takes the lock.
func (s *Set) RenewNumbered(h *Holder, reports []Report, allOrNone bool) (time.Duration, error) {
	q := s.queue
	if err := q.Lock(); err != nil {
		return 0, kafka.ErrClosed
	}
	defer q.UnlockAndSave()
	if err := q.CheckFence(); err != nil {
		return 0, err
	}
	s.findAll(reports)
	for _, r := range reports {
		if allOrNone && r.Status != Held {
			return 0, nil
		}
	}
	for _, r := range reports {
		if r.Status.Holds() {
			r.Lease.holder.inWork--
			r.Lease.holder = h
			h.inWork++
			r.Lease.Extend(q.Now.Time)
		}
	}
	return min(q.Settings.Lease, clock.MaxDelay), nil
}

// AcknowledgeNumbered ends the leases that hold, or with allOrNone does so only if all hold. The commit also covers an
// earlier call with the same reports. Errors: kafka.ErrClosed, ErrUnknownGroup. It takes the lock.
func (s *Set) AcknowledgeNumbered(reports []Report, allOrNone bool) (*ledger.Commit, error) {
	q := s.queue
	if err := q.Lock(); err != nil {
		return nil, err
	}
	defer q.Unlock()
	if allHold := s.findAll(reports); allHold || !allOrNone {
		for _, r := range reports {
			if r.Status.Holds() {
				r.Lease.End(r.Ack)
			}
		}
	}
	return q.CommitWithin(0), nil // the holder's next acknowledgements wait for it
}

// ReturnNumbered gives back the jobs of calls of member.Member.Take whose results have not reached their holder. It takes the
// lock.
func (s *Set) ReturnNumbered(numbers map[int64]bool) error {
	q := s.queue
	if err := q.Lock(); err != nil {
		return err
	}
	defer q.UnlockAndSave()
	for _, t := range q.Topics {
		s.resumeLeasesOf(t)
	}
	isUnanswered := func(l *Lease) bool { return l.number != 0 && numbers[l.number] }
	for _, l := range s.handedOut(isUnanswered) {
		l.hasReadNotes = false
	}
	s.giveBack(isUnanswered)
	return nil
}

// HasNumberedIn reports whether a numbered lease holds in one of the topics. Its holder need not be a member, as after a
// restart of this process, and may still run the job.
func (s *Set) HasNumberedIn(topics []string) bool {
	q := s.queue
	for name, t := range q.Topics {
		if slices.Contains(topics, name) {
			s.resumeLeasesOf(t)
		}
	}
	for _, l := range s.byKey {
		if l.number != 0 && q.Now.Before(l.deadline) && !l.partition.IsDeleted && slices.Contains(topics, l.Topic) {
			return true
		}
	}
	return false
}
