package crash

import (
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/runnelmq/runnel/stream"
)

// fates is a set of what may have become of a job.
type fates uint8

const (
	fateOpen fates = 1 << iota
	fateDead
	fateAccepted
	fateDropped // cancelled, a duplicate, dismissed, or not in the log
)

func (f fates) has(other fates) bool { return f&other != 0 }

func (f fates) String() string {
	var names []string
	for bit, name := range []string{"open", "dead", "accepted", "dropped"} {
		if f.has(1 << bit) {
			names = append(names, name)
		}
	}
	return strings.Join(names, " or ")
}

// A jobsModel is the model of due times, ids, keys and the calls of stream.Jobs. It does not know when the queue reads a
// record, or what a crash undoes, so it keeps for each job what is possible. Deliveries and listings narrow that down.
type jobsModel struct {
	*verdict
	config    stream.QueueConfig
	wall      func() time.Time
	retention bool // it removes records of topic "b" at any time

	hasDiskFailed func() bool // during this boot

	all   []*jobModel
	byID  map[string][]*jobModel
	byKey map[jobsKey][]*jobModel // in the order of the log

	lastBurst []*jobModel
	longTxn   *jobsTxn // nil unless it is open
	stepsBack []stepBack
	hasJumped bool // the wall clock has stepped forward so far that the queue may distrust it

	configured bool      // the queue exists, and has the stored settings of config
	openedAt   time.Time // of the queue; zero while it is closed

	paused, mayBePaused bool
	crashed             bool        // ever, so there may be poison candidates
	running             int         // handlers
	events              int         // starts and answers so far
	hurrying            []*jobModel // may be selected by a RunNow that has not returned
	counts              *jobsStats
}

// jobsStats counts what a campaign has exercised.
type jobsStats struct {
	Jobs, Starts, Audits, Gets, Cancelled, Hurried     int
	Duplicates, Dismissed, Removed, Resorts, Collected int
	Conflicts, ListedBehindTxn                         int
	Listed                                             [stream.JobFinished + 1]int
}

type jobsKey struct {
	stream.TopicPartition
	key string
}

// A jobModel is the model of a record. Its value is its index in jobsModel.all.
type jobModel struct {
	jobsKey
	number       int
	id           string
	due          time.Time // zero without NotBefore
	sentLate     bool      // after its due time, which then delays nothing
	offset       int64     // -1 until it is known
	receipt      int64     // the offset that its produce has returned, perhaps before its commit
	txn          *jobsTxn  // nil outside a transaction
	hasTimestamp bool      // one that is far from the time of its arrival

	now, stored fates // in this process; after a crash; empty until it arrives

	sent      bool // acknowledged in this process
	durable   bool // acknowledged as synced, or shown by the queue
	seen      bool // shown by the queue
	doomed    bool // a call that drops it may take effect at any moment
	wasDoomed bool
	cancelled bool // for certain
	deleted   bool // DeleteRecords may have removed its record

	arrival    arrival
	reviving   bool // RunNow may be bringing it back from the dead, which is like a second arrival
	delivered  bool // ever
	conflicts  []*idConflict
	windowEnds []time.Time // by the wall clock, for each time that it was accepted
	admitted   bool        // known to be no duplicate
	started    bool        // since it was sent or brought back
	blockers   []*jobModel // may have blocked its id before it was admitted

	inLine         bool // due since it was sent, so no later job of its key can have got ahead
	mayHaveStarted bool // ever, perhaps unseen before a crash
	placed         bool // holds a place of its key
	running        bool // a handler or the caller of Receive has it

	mayBeHurried, hurried bool // by RunNow
	fewest, most          int  // attempts
	lastAttempt           int
	retryAt, diedAt       time.Time // of this process
	lastError             string    // "" unless it is certain
	shown                 stream.JobState

	// Times of the wall clock.
	ended                   time.Time // when it was accepted or died
	peakSinceSent, peakLast time.Time // the latest that a step has left behind: since it was sent; since ended

	trace []string
}

func (m *jobsModel) note(j *jobModel, format string, args ...any) {
	prefix := fmt.Sprintf("\n\t%s (wall %s), start %d: ", jobsTime(time.Now()), jobsTime(m.wall()), m.boot)
	j.trace = append(j.trace, prefix+fmt.Sprintf(format, args...))
}

func jobsTime(t time.Time) string { return t.UTC().Format("02 15:04:05.00") }

// failJobs fails with the histories of some jobs.
func (m *jobsModel) failJobs(what string, jobs ...*jobModel) {
	c := &m.config
	text := fmt.Sprintf("%s (PerKey %d, MaxAttempts %d, DedupWindow %v, KeepDead %v)",
		what, c.PerKey, c.MaxAttempts, c.DedupWindow, c.KeepDead)
	for _, j := range jobs[:min(len(jobs), 5)] {
		text += fmt.Sprintf("\njob %d at %v/%d, key %q, id %q, is %v%s",
			j.number, j.TopicPartition, j.offset, j.key, j.id, j.now, strings.Join(j.trace, ""))
	}
	m.fail("%s", text)
}

// become records a change that may not be durable.
func (j *jobModel) become(f fates) {
	j.now = f
	j.stored |= f
}

// hasDiedAfter reports whether j is known to have died in a later millisecond than other, whatever the wall clock has shown.
func (j *jobModel) hasDiedAfter(other *jobModel) bool {
	return !other.diedAt.IsZero() && j.diedAt.Sub(other.diedAt) > time.Millisecond
}

func later(a, b time.Time) time.Time {
	if a.After(b) {
		return a
	}
	return b
}

// hasPassed reports whether the wall clock has at some time been d past the end of j.
func (m *jobsModel) hasPassed(j *jobModel, d time.Duration) bool {
	return !later(j.peakLast, m.wall()).Before(j.ended.Add(d))
}

func (m *jobsModel) exhausted(attempts int) bool {
	return m.config.MaxAttempts > 0 && attempts >= m.config.MaxAttempts
}

func (m *jobsModel) mayBeRemoved(j *jobModel) bool { return m.retention && j.Topic == "b" }

func (m *jobsModel) mayBeDismissed(j *jobModel) bool {
	return j.now.has(fateDead) && m.config.KeepDead > 0 && m.hasPassed(j, m.config.KeepDead)
}

// isCertainly reports whether the queue has j, with one of these fates.
func (m *jobsModel) isCertainly(j *jobModel, f fates) bool {
	return j.now&^f == 0 && j.durable && !j.doomed && !m.mayBeRemoved(j) && !m.mayBeDismissed(j) &&
		(j.admitted || len(m.blockersOf(j)) == 0)
}

// isRemembered reports whether j is certainly accepted, and within its window.
func (m *jobsModel) isRemembered(j *jobModel) bool {
	return j.now == fateAccepted && !m.hasPassed(j, m.config.DedupWindow)
}

func (m *jobsModel) mayBeRemembered(j *jobModel) bool {
	return j.now.has(fateAccepted) && m.config.DedupWindow > 0 && !m.wall().After(j.ended.Add(m.config.DedupWindow))
}

// onSend records a job before it is produced.
func (m *jobsModel) onSend(j *jobModel) {
	j.number, j.offset = len(m.all), -1
	j.inLine, j.sentLate = j.due.IsZero(), !m.wall().Before(j.due)
	m.note(j, "sent, due %s (transaction: %t, timestamp: %t)", jobsTime(j.due), j.txn != nil, j.hasTimestamp)
	m.counts.Jobs++
	m.all = append(m.all, j)
	if j.id != "" {
		m.byID[j.id] = append(m.byID[j.id], j)
	}
	if j.key != "" {
		m.byKey[j.jobsKey] = append(m.byKey[j.jobsKey], j)
	}
}

// beforeStep records that the wall clock is about to step by d.
func (m *jobsModel) beforeStep(d time.Duration) {
	m.lastStep = time.Now()
	m.hasJumped = m.hasJumped || d > time.Minute
	wall := m.wall()
	if d < 0 {
		m.stepsBack = append(m.stepsBack, stepBack{from: wall, to: wall.Add(d), sent: len(m.all)})
	}
	for _, j := range m.all {
		j.peakSinceSent, j.peakLast = later(j.peakSinceSent, wall), later(j.peakLast, wall)
	}
}

// jobOf returns the job of a record that the queue has shown, or nil after a mismatch.
func (m *jobsModel) jobOf(r *stream.Record) *jobModel {
	var number int
	if _, err := fmt.Sscan(string(r.Value), &number); err != nil || number >= len(m.all) {
		m.fail("G1: a record that was not sent: %+v", r)
		return nil
	}
	j := m.all[number]
	switch at := positionOf(r); {
	case j.arrival == notArrived:
		m.failJobs("G2: not committed", j)
	case at.TopicPartition != j.TopicPartition || j.offset >= 0 && at.offset != j.offset || string(r.Key) != j.key:
		m.failJobs(fmt.Sprintf("G2: shown at %v with key %q", at, r.Key), j)
	}
	j.offset, j.durable, j.seen = r.Offset, true, true
	return j
}

// hasNoticedStep reports whether the queue has had its second to notice the last step of the wall clock.
func (m *jobsModel) hasNoticedStep() bool { return time.Since(m.lastStep) > time.Second }

// onStart checks a delivery, and returns its job or nil.
func (m *jobsModel) onStart(d *stream.Delivery) *jobModel {
	j := m.jobOf(&d.Record)
	if j == nil {
		return nil
	}
	m.counts.Starts++
	m.events++
	m.note(j, "attempt %d", d.Attempt)
	switch {
	case j.running:
		m.failJobs("G3: with two workers", j)
	case j.now == fateDropped:
		m.failJobs("G11: started after it was cancelled or dropped", j)
	case !j.now.has(fateOpen):
		m.failJobs("G5: started after it was finished", j)
	case d.Attempt <= j.fewest || d.Attempt > j.most+1:
		m.failJobs(fmt.Sprintf("G4: it had %d to %d attempts", j.fewest, j.most), j)
	case time.Now().Before(j.retryAt):
		m.failJobs("G5: started before the end of its delay", j)
	case m.paused:
		m.failJobs("G11: started in a pause", j)
	case !j.mayBeHurried && !j.sentLate && m.wall().Before(j.due) && (!j.mayHaveStarted || j.peakSinceSent.Before(j.due)):
		m.failJobs("G8: started before it is due", j)
	case m.isBehindTxn(j):
		m.failJobs("G2: started behind an open transaction", j)
	}
	if !j.delivered {
		m.checkConflicts(j)
	}
	m.checkID(j)
	m.checkKey(j)

	j.now = fateOpen
	if j.doomed {
		j.now |= fateDropped
	}
	j.stored, j.delivered = j.now, true
	j.admitted, j.started, j.mayHaveStarted, j.placed, j.running = true, true, true, true, true
	j.fewest, j.most, j.lastAttempt, j.retryAt = d.Attempt, d.Attempt, d.Attempt, time.Time{}
	return j
}

// checkID checks a job that is open.
func (m *jobsModel) checkID(j *jobModel) {
	for _, other := range m.byID[j.id] {
		switch {
		case other == j || j.doomed:
		case other.admitted && m.isCertainly(other, fateOpen):
			m.failJobs("G10: two open jobs have one id", j, other)
		case m.isRemembered(other):
			m.failJobs("G10: open within the window of its id", j, other)
		}
	}
}

// checkKey checks that a job which starts has a place among those of its key.
func (m *jobsModel) checkKey(j *jobModel) {
	limit := m.config.PerKey
	if limit == 0 || j.doomed {
		return
	}
	running, placed, ahead := []*jobModel{j}, []*jobModel{j}, []*jobModel{j}
	for _, other := range m.byKey[j.jobsKey] {
		if other == j || !other.running && !other.now.has(fateOpen) {
			continue
		}
		open := m.isCertainly(other, fateOpen)
		if other.running && other.placed {
			running = append(running, other)
		}
		if open && other.placed {
			placed = append(placed, other)
		}
		// A job that has started keeps its place when an earlier one becomes due.
		isDue := other.due.Before(m.wall()) && m.hasNoticedStep()
		if open && other.number < j.number && (other.inLine || isDue && !j.mayHaveStarted) {
			ahead = append(ahead, other)
		}
	}
	switch {
	case len(running) > limit:
		m.failJobs("G9: too many jobs of a key run", running...)
	case len(placed) > limit:
		m.failJobs("G9: too many jobs of a key have started and are open", placed...)
	case len(ahead) > limit:
		m.failJobs("G9: started before earlier jobs of its key", ahead...)
	}
}

// onAnswer records an answer that takes effect, unless the job has been dropped.
func (m *jobsModel) onAnswer(j *jobModel, a jobAck) {
	m.events++
	m.note(j, "%v", a)
	j.running = false
	if !j.now.has(fateOpen) {
		return
	}
	fate := fateOpen
	switch {
	case a.kind == ackAccept:
		fate = fateAccepted
	case a.kind == ackSnooze && m.exhausted(j.lastAttempt-1): // a poison candidate: it keeps one attempt
		j.fewest, j.most = m.config.MaxAttempts-1, m.config.MaxAttempts-1
	case a.kind == ackSnooze:
		j.fewest, j.most = j.lastAttempt-1, j.lastAttempt-1
	case a.kind == ackReject || m.exhausted(j.lastAttempt):
		fate = fateDead
	}
	if fate == fateOpen {
		j.retryAt = time.Now().Add(a.delay)
	} else {
		m.beforeFreeing(j)
		j.ended, j.peakLast, j.placed = m.wall(), time.Time{}, false
	}
	if fate == fateDead {
		j.diedAt = time.Now()
	}
	if fate == fateAccepted && m.config.DedupWindow > 0 {
		j.windowEnds = append(j.windowEnds, j.ended.Add(m.config.DedupWindow))
	}
	if a.kind != ackSnooze {
		j.lastError = a.reason
	}
	if m.mayBeRemoved(j) {
		fate |= fateDropped
	}
	j.become(j.now&fateDropped | fate)
	if slices.Contains(m.hurrying, j) {
		m.mayHurry(j)
		m.findBlockers()
	}
}

// onReturn records that a closing queue gives a job back.
func (m *jobsModel) onReturn(j *jobModel) {
	m.note(j, "returned")
	j.running, j.placed = false, false
	j.fewest, j.most = j.lastAttempt-1, j.lastAttempt-1
}

// doom records that j may be dropped from now on. Call it before the call that drops j.
func (m *jobsModel) doom(j *jobModel, call string) {
	m.note(j, "%s begins", call)
	j.doomed, j.wasDoomed = true, true
	j.stored |= fateDropped
	if j.now.has(fateOpen | fateDead) {
		j.now |= fateDropped
	}
}

// drop records that a call has dropped j, unless j was finished already. found says that j certainly was not finished.
func (m *jobsModel) drop(j *jobModel, found bool) {
	m.note(j, "dropped")
	m.beforeFreeing(j)
	j.doomed = false
	kept := fateAccepted
	// No call sees a dead job that has expired, but it is back if the clock steps back before its removal.
	if m.mayBeDismissed(j) && !m.wall().Before(j.ended.Add(m.config.KeepDead)) {
		kept |= fateDead
	}
	if j.now.has(fateOpen | fateDead) {
		j.now = j.now&kept | fateDropped
	}
	if found && j.now == fateDropped {
		j.stored = fateDropped
	}
}

// mayHurry records that j may start early, or come back if it is dead. Call it before a RunNow that may select j.
func (m *jobsModel) mayHurry(j *jobModel) {
	m.note(j, "RunNow begins")
	j.mayBeHurried, j.retryAt = true, time.Time{}
	if j.now.has(fateDead) {
		j.become(j.now | fateOpen)
		j.reviving, j.diedAt = true, time.Time{}
		j.admitted, j.started, j.inLine, j.placed, j.fewest, j.lastError = false, false, false, false, 0, ""
	}
}

// mayStayDead reports whether another job of j's id may have succeeded. If that was after the death of j, RunNow leaves j dead.
func (m *jobsModel) mayStayDead(j *jobModel) bool {
	return slices.ContainsFunc(m.byID[j.id], func(other *jobModel) bool { return other != j && other.now.has(fateAccepted) })
}

// onEnd records the end of an engine. After a clean one, nothing is undone.
func (m *jobsModel) onEnd(clean bool) {
	m.crashed = m.crashed || !clean
	m.running, m.longTxn, m.openedAt = 0, nil, time.Time{}
	for _, j := range m.all {
		if j.stored.has(fateOpen | fateDead) {
			m.note(j, "the engine ends (clean: %t)", clean)
		}
		if j.doomed {
			m.beforeFreeing(j)
		}
		j.running, j.doomed, j.sent, j.retryAt, j.diedAt = false, false, false, time.Time{}, time.Time{}
		if clean {
			j.stored = j.now
			continue
		}
		j.now, j.admitted, j.lastError = j.stored, j.started, ""
		if !j.now.has(fateOpen) {
			continue
		}
		j.fewest, j.most, j.mayHaveStarted = 0, max(j.most, j.lastAttempt)+1, true
		if m.exhausted(j.most) && !j.now.has(fateDead) { // a crash makes it dead if it ran alone
			j.become(j.now | fateDead)
			if !j.now.has(fateAccepted) {
				j.ended, j.peakLast = m.wall(), time.Time{}
			}
		}
	}
	if !clean {
		m.reopenIDs()
	}
}

// setPerKey changes the model's PerKey, and frees all slots. Call it before the NewQueue that sorts the open jobs in again.
func (m *jobsModel) setPerKey(n int) {
	m.counts.Resorts++
	m.config.PerKey = n
	for _, j := range m.all {
		if j.now.has(fateOpen) {
			m.note(j, "PerKey becomes %d", n)
		}
		j.placed = false
	}
}
