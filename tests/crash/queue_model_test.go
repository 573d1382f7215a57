package crash

import (
	"fmt"
	"strings"
	"time"

	"github.com/runnelmq/runnel/stream"
)

// A queueModel holds what a queue's callers have asked for and seen, and checks each new observation against it.
// Requests are recorded before the call and results after it. It is not safe for concurrent use.
type queueModel struct {
	*verdict
	maxAttempts int    // negative: no limit
	deadLetter  string // the topic, or ""
	poisons     int    // left to produce
	jobs        map[string]*queueJob
	at          map[queuePosition]*queueJob // the jobs that have been delivered
	stats       *queueStats
}

// queueStats counts what a campaign has exercised.
type queueStats struct{ Jobs, Deliveries, Extra, Late, Returned, Dead, Redriven int }

type queuePosition struct {
	stream.TopicPartition
	offset int64
}

func (p queuePosition) String() string { return fmt.Sprintf("%v/%d", p.TopicPartition, p.offset) }

func positionOf(r *stream.Record) queuePosition {
	return queuePosition{stream.TopicPartition{Topic: r.Topic, Partition: r.Partition}, r.Offset}
}

// A queueJob is the model of a record.
type queueJob struct {
	id        string // key and value
	poison    bool   // crashes the engine when it is delivered
	committed bool   // sent outside a transaction, or Commit has been called
	durable   bool   // acknowledged as synced, or delivered
	mayCopy   bool   // has been rejected, or may have had its last attempt

	used     uint64      // bit n is set if the job may have used n attempts
	last     *queueLease // nil before the first delivery and after a redrive
	redriven bool        // a redrive may have taken effect since last
	trace    []string
}

// A queueHolder is the model of a Queue value.
type queueHolder struct {
	runs     bool      // it uses Run, whose handlers keep their records after the deadline
	stopAt   time.Time // zero until it is stopped
	returnAt time.Time // from then on it may return its records; zero until it is stopped
}

func (h *queueHolder) returning() bool { return !h.returnAt.IsZero() && !time.Now().Before(h.returnAt) }

// A queueLease is the model of a delivery. Events at the same instant of virtual time may have any order.
type queueLease struct {
	job      *queueJob
	holder   *queueHolder
	boot     int
	attempt  int
	deadline time.Time
	innocent bool // ended by a crash while another lease held

	answer   queueAckType // "" unless one may have taken effect
	reason   string
	answered time.Time
	delay    time.Duration
	calling  bool // the answer's call has not returned, so Close may still overtake it
	applied  bool // the answer holds until the engine stops
	durable  bool // the answer holds for good
}

// lasts reports whether the lease has certainly not run out.
func (l *queueLease) lasts() bool { return l.holder.runs || time.Now().Before(l.deadline) }

func (m *queueModel) note(j *queueJob, format string, args ...any) {
	prefix := fmt.Sprintf("\n\t%s, start %d: ", time.Now().Format("04:05.000"), m.boot)
	j.trace = append(j.trace, prefix+fmt.Sprintf(format, args...))
}

func (m *queueModel) failJob(j *queueJob, format string, args ...any) {
	m.fail("%s: %s, MaxAttempts %d%s", fmt.Sprintf(format, args...), j.id, m.maxAttempts, strings.Join(j.trace, ""))
}

// holds reports whether a lease certainly holds.
func (m *queueModel) holds(l *queueLease) bool {
	return l != nil && l.boot == m.boot && l.answer == "" && l.lasts() && !l.holder.returning()
}

// binding reports whether a lease's answer is certainly in effect.
func (m *queueModel) binding(l *queueLease) bool {
	return l != nil && (l.durable || l.applied && l.boot == m.boot && !(l.calling && l.holder.returning()))
}

func (m *queueModel) exhausted(attempts int) bool {
	return m.maxAttempts > 0 && attempts >= m.maxAttempts
}

// fatal reports whether a lease's answer makes its job dead.
func (m *queueModel) fatal(l *queueLease) bool {
	return l.answer == ackReject || l.answer == ackRelease && m.exhausted(l.attempt)
}

// jobOf returns the job of a record that a queue has shown, or nil after a mismatch.
func (m *queueModel) jobOf(r *stream.Record) *queueJob {
	j := m.jobs[string(r.Value)]
	if j == nil || string(r.Key) != j.id || headerOf(r, "id") != j.id {
		m.fail("G1: a record that was not sent: %+v", r)
		return nil
	}
	if !j.committed {
		m.failJob(j, "G2: not committed")
	}
	if old := m.at[positionOf(r)]; old != nil && old != j {
		m.failJob(old, "G2: delivered, but its offset now has %s", j.id)
	}
	j.durable, m.at[positionOf(r)] = true, j
	return j
}

func headerOf(r *stream.Record, key string) string {
	for _, h := range r.Headers {
		if h.Key == key {
			return string(h.Value)
		}
	}
	return ""
}

// onDelivery checks a delivery and returns its lease, or nil if the record is unknown.
func (m *queueModel) onDelivery(h *queueHolder, d *stream.Delivery, lease time.Duration) *queueLease {
	j := m.jobOf(&d.Record)
	if j == nil {
		return nil
	}
	m.stats.Deliveries++
	m.note(j, "attempt %d at %v, lease %v", d.Attempt, positionOf(&d.Record), lease)
	if left := time.Until(d.Deadline); left != lease {
		m.failJob(j, "G3: the lease ends in %v", left)
	}
	if d.Attempt < 1 || j.used>>(d.Attempt-1)&1 == 0 {
		m.failJob(j, "G4: attempt %d, but the possible numbers of earlier ones are the bits of %b", d.Attempt, j.used)
	}
	if j.last != nil && !j.redriven {
		m.checkRedelivery(j.last, d.Attempt)
	}
	l := &queueLease{job: j, holder: h, boot: m.boot, attempt: d.Attempt, deadline: d.Deadline}
	if m.exhausted(d.Attempt - 1) {
		m.stats.Extra++
	}
	j.last, j.used, j.redriven = l, 1<<max(d.Attempt, 0), false
	j.mayCopy = j.mayCopy || m.exhausted(d.Attempt)
	if !h.returnAt.IsZero() {
		j.used |= j.used >> 1
	}
	return l
}

// checkRedelivery checks that the job of l may be delivered again now.
func (m *queueModel) checkRedelivery(l *queueLease, attempt int) {
	j, sameBoot := l.job, l.boot == m.boot
	if attempt == l.attempt {
		m.stats.Returned++
	}
	switch {
	case m.holds(l):
		m.failJob(j, "G3: with two workers")
	case sameBoot && attempt > l.attempt && m.exhausted(l.attempt):
		m.failJob(j, "G4: delivered after its last attempt")
	case sameBoot && attempt > l.attempt && l.answer == "" && time.Now().Before(l.deadline):
		m.failJob(j, "G4: a closing queue has used an attempt")
	case !m.binding(l):
	case l.answer == ackAccept || m.fatal(l):
		m.failJob(j, "G5: delivered after it was finished")
	case attempt <= l.attempt:
		m.failJob(j, "G4: a failed attempt was given back")
	case time.Since(l.answered) < l.delay && (sameBoot || m.lastStep.Before(l.answered)):
		m.failJob(j, "G5: delivered before the end of its delay")
	}
}

// onAnswer records an answer that may take effect. certain is true if it must.
func (m *queueModel) onAnswer(l *queueLease, a queueAckType, reason string, delay time.Duration, certain bool) {
	m.note(l.job, "%s of attempt %d (%q, delay %v, certain: %t)", a, l.attempt, reason, delay, certain)
	l.answer, l.reason, l.delay, l.answered, l.applied = a, reason, delay, time.Now(), certain
	l.job.mayCopy = l.job.mayCopy || a == ackReject
}

// onDurable records that an answer was acknowledged as durable.
func (m *queueModel) onDurable(l *queueLease) {
	m.note(l.job, "the answer to attempt %d is durable", l.attempt)
	if l.answer == ackAccept && l.job.last != l {
		m.failJob(l.job, "G3: accepted although it had been delivered again")
	}
	l.durable = true
}

// onStop records that a Queue value may return its records after drain.
func (m *queueModel) onStop(h *queueHolder, drain time.Duration) {
	if !h.returnAt.IsZero() {
		return
	}
	h.stopAt, h.returnAt = time.Now(), time.Now().Add(drain)
	for _, j := range m.jobs {
		if l := j.last; l != nil && l.holder == h && !l.durable && (h.runs || !l.deadline.Before(h.returnAt)) {
			m.note(j, "its queue stops within %v", drain)
			j.used |= 1 << (l.attempt - 1)
		}
	}
}

// onStopped records that Run or Close has returned without a storage error.
func (m *queueModel) onStopped(h *queueHolder) {
	for _, j := range m.jobs {
		switch l := j.last; {
		case l == nil || l.holder != h || l.durable || j.redriven:
		case l.applied:
			m.onDurable(l)
		case l.answer == "" && time.Now().Before(l.deadline): // a handler that overruns has used its attempt
			m.note(j, "returned")
			j.used = 1 << (l.attempt - 1)
		}
	}
}

func (m *queueModel) onCrash(how string, isSoundKill bool) {
	if isSoundKill {
		m.onKillInDrain()
	}
	m.onEnd(how, false)
}

// onKillInDrain records a kill on a healthy disk. It uses no attempt of a handler whose Run has begun to stop,
// unless the handler had overrun by then.
func (m *queueModel) onKillInDrain() {
	for _, j := range m.jobs {
		l := j.last
		if !m.holds(l) || l.holder.stopAt.IsZero() {
			continue
		}
		if time.Now().After(l.holder.stopAt) && l.holder.stopAt.Before(l.deadline) {
			m.note(j, "killed in a drain")
			j.used = 1 << (l.attempt - 1)
		}
	}
}

// onEnd records the end of an engine. An unclean one may have stored an attempt that no worker has seen.
func (m *queueModel) onEnd(how string, clean bool) {
	inWork := 0
	for _, j := range m.jobs {
		if m.holds(j.last) {
			inWork++
		}
	}
	for _, j := range m.jobs {
		m.note(j, "%s", how)
		if m.holds(j.last) {
			j.last.innocent = inWork > 1
			continue
		}
		if !clean {
			j.used |= j.used << 1
			j.mayCopy = j.mayCopy || m.maxAttempts > 0 && j.used>>m.maxAttempts != 0
		}
	}
}

// onDeadLetter checks that a job may be dead, with this reason and number of attempts. It returns the job or nil.
func (m *queueModel) onDeadLetter(d *stream.Job) *queueJob {
	j := m.jobOf(&d.Record)
	if j == nil {
		return nil
	}
	m.note(j, "dead after %d attempts: %q", d.Attempts, d.LastError)
	l := j.last
	seen := l != nil && l.attempt == d.Attempts
	switch {
	case j.used>>d.Attempts&1 == 0:
		m.failJob(j, "G4: dead, but the possible numbers of attempts are the bits of %b", j.used)
	case d.LastError == "" || d.Ended.IsZero():
		m.failJob(j, "G1: dead without a reason or time")
	case m.holds(l):
		m.failJob(j, "G3: dead while its lease holds")
	case seen && m.fatal(l) && strings.Contains(d.LastError, l.reason):
	case !m.exhausted(d.Attempts):
		m.failJob(j, "G1: dead before its last attempt")
	case j.redriven:
	case m.binding(l) && (l.answer == ackAccept || m.fatal(l)):
		m.failJob(j, "G1: dead, but not by its last answer")
	case seen && l.innocent:
		m.failJob(j, "G6: dead by a crash that another record may have caused")
	}
	return j
}
