package crash

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing/synctest"
	"time"

	"github.com/runnelmq/runnel/internal/internals"
	"github.com/runnelmq/runnel/stream"
)

// A jobsView is what a queue at rest shows.
type jobsView struct {
	jobs     []stream.Job
	metrics  stream.QueueMetrics
	starts   stream.Offsets
	byID     map[string]stream.Job // the results of Get; the zero Job for ErrUnknownJob
	filter   stream.JobFilter
	filtered []stream.Job
}

func (b *jobsBoot) list(f stream.JobFilter) (jobs []stream.Job, err error) {
	for job, err := range b.jobs.List(b.ctx, f) {
		if err != nil {
			return nil, err
		}
		jobs = append(jobs, job)
	}
	return jobs, nil
}

func (b *jobsBoot) view() (v jobsView, err error) {
	v.byID, v.filter = map[string]stream.Job{}, b.drawFilter()
	for range min(len(b.model.all), 6) {
		id := b.model.all[b.r.IntN(len(b.model.all))].id
		if v.byID[id], err = b.jobs.Get(b.ctx, id); err != nil && !errors.Is(err, stream.ErrUnknownJob) {
			return v, err
		}
	}
	if v.jobs, err = b.list(stream.JobFilter{}); err != nil {
		return v, err
	}
	if v.filtered, err = b.list(v.filter); err != nil {
		return v, err
	}
	v.metrics = b.eng.Metrics().Queues[queueName]
	v.starts, err = b.eng.Admin().StartOffsets(b.ctx, queueParts...)
	return v, err
}

// audit compares the queue with the model, and reports whether it could. Jobs may be in work, but none may move.
func (b *jobsBoot) audit() (done bool) {
	if b.isShaky() {
		return false
	}
	b.checkInvariants()
	defer b.checkInvariants()
	defer b.checkPrompt("Get or List", time.Now())
	// A lookup reads ahead, which may start jobs.
	_, err := b.list(stream.JobFilter{ID: "none"})
	if !b.succeeded("list", err) {
		return false
	}
	synctest.Wait()
	begin, events := time.Now(), 0
	b.observe(func(*jobsModel) { events = b.model.events })
	v, err := b.view()
	synctest.Wait()
	if !b.succeeded("list", err) || b.isShaky() {
		return false
	}
	b.observe(func(*jobsModel) {
		if done = time.Now().Equal(begin) && events == b.model.events; done {
			b.model.checkView(&v, b.fault.hit())
			b.checkProgress(&v)
		}
	})
	return done
}

// checkInvariants has the queue check its own state.
func (b *jobsBoot) checkInvariants() {
	if q := internals.Broker(b.eng).Queues().Queue(queueName); q != nil {
		if err := q.CheckInvariants(); err != nil {
			b.fail("%w", err)
		}
	}
}

// checkProgress checks that no job waits beside a free worker. A poison candidate may wait for other jobs.
func (b *jobsBoot) checkProgress(v *jobsView) {
	m := b.model
	idle := m.running == 0 && len(b.hand) == 0
	if b.stopRun == nil || m.mayBePaused || m.running == m.config.Workers || m.crashed && !idle {
		return
	}
	if !m.hasNoticedStep() { // the lookup may have noticed it first
		return
	}
	for _, j := range m.all {
		if j.shown == stream.JobReady && !m.isBehindTxn(j) {
			m.failJobs(fmt.Sprintf("G12: ready, and only %d of %d workers are busy", m.running, m.config.Workers), j)
			return
		}
	}
}

// checkView checks a view, and narrows the model down to it. faulty is set if the disk has failed in this process.
func (m *jobsModel) checkView(v *jobsView, faulty bool) {
	m.counts.Audits++
	for _, j := range m.all {
		j.shown = 0
	}
	for i := range v.jobs {
		job := &v.jobs[i]
		j := m.jobOf(&job.Record)
		if j == nil {
			return
		}
		m.checkListed(j, job)
		m.counts.Listed[job.State]++
	}
	for _, j := range m.all {
		if j.shown == 0 {
			m.checkMissing(j, v.starts[j.TopicPartition].Offset, faulty)
		}
	}
	for _, j := range m.all {
		if j.now == fateOpen {
			m.checkID(j)
		}
	}
	for _, line := range m.byKey {
		m.checkLine(line)
	}

	m.checkMetrics(&v.metrics)
	for id, job := range v.byID {
		m.checkGet(id, &job)
	}
	m.checkFiltered(v)
}

func (m *jobsModel) checkMetrics(s *stream.QueueMetrics) {
	if s.Paused && !m.mayBePaused || !s.Paused && m.paused {
		m.fail("G11: paused: %t", s.Paused)
	}
	if m.openedAt.IsZero() {
		return // the counts of a closed queue may lag behind the time
	}
	var counts [stream.JobFinished]int64
	var dropped int64 // and still with a worker
	var copying int64 // the first try of their dead-letter copy may be under way
	var hidden int64  // dead jobs that a jump of the clock has only taken out of sight
	for _, j := range m.all {
		if !m.isBehindTxn(j) {
			counts[j.shown]++
		}
		if j.shown == 0 && j.running {
			dropped++
		}
		if j.shown == 0 && j.now.has(fateDead) {
			hidden++
		}
		justDied := j.diedAt.IsZero() || time.Since(later(j.diedAt, m.openedAt)) < time.Second
		if j.shown == stream.JobDead && m.config.DeadLetter != "" && justDied {
			copying++
		}
	}
	if extra := s.InWork - counts[stream.JobInWork]; 0 < extra && extra <= dropped {
		counts[stream.JobInWork] += extra
	}
	if dying := counts[stream.JobDead] - s.Dead; 0 < dying && dying <= copying {
		counts[stream.JobDead] -= dying
		counts[stream.JobRetrying] += dying
	}
	// To bound their cost, metrics take only so many hidden jobs of a partition off the count; see maxDueSpans in internal/queue/stats.
	const surelyTakenOff = 64
	if extra := s.Dead - counts[stream.JobDead]; 0 < extra && extra <= hidden-surelyTakenOff {
		counts[stream.JobDead] += extra
	}
	if m.longTxn != nil { // the records behind it may count or not
		counts[stream.JobReady] = max(counts[stream.JobReady], s.Ready)
		counts[stream.JobScheduled] = max(counts[stream.JobScheduled], s.Scheduled)
	}
	got := []int64{s.Ready, s.Scheduled, s.Held, s.InWork, s.Waiting, s.Dead}
	if want := counts[stream.JobReady:]; !slices.Equal(got, want) {
		m.fail("G13: ready, scheduled, held, in work, waiting, dead: Metrics has %v, and List %v", got, want)
	}
}

func (m *jobsModel) checkListed(j *jobModel, job *stream.Job) {
	if j.shown != 0 {
		m.failJobs("G13: listed twice", j)
	}
	fate := fateOpen
	j.shown = job.State
	if job.State == stream.JobDead {
		fate = fateDead
	}
	wrong := func(code string) {
		m.failJobs(fmt.Sprintf("%s: listed as %v with id %q, %d attempts (%d to %d), due %s, error %q",
			code, job.State, job.ID, job.Attempts, j.fewest, j.most, jobsTime(job.Due), job.LastError), j)
	}
	overdue := m.hasNoticedStep() && !m.wall().Before(j.due)
	switch {
	case j.now == fateDropped:
		wrong("G11")
	case !j.now.has(fate), job.ID != j.id, j.running != (job.State == stream.JobInWork):
		wrong("G13")
	case job.Attempts < j.fewest || job.Attempts > j.most:
		wrong("G4")
	case !strings.Contains(job.LastError, j.lastError):
		wrong("G13")
	case job.State == stream.JobScheduled && (j.started || j.hurried || overdue || !job.Due.Equal(j.due)):
		wrong("G12")
	case job.State == stream.JobRetrying && !j.retryAt.IsZero() && time.Now().After(j.retryAt):
		wrong("G12")
	case job.State == stream.JobReady && time.Now().Before(j.retryAt):
		wrong("G5")
	case job.State == stream.JobDead && m.config.KeepDead > 0 && time.Since(m.lastStep) > time.Minute &&
		m.wall().Sub(job.Ended) > m.config.KeepDead+time.Minute:
		wrong("G12")
	case m.isBehindTxn(j) && job.State != stream.JobReady && job.State != stream.JobScheduled:
		wrong("G13")
	case job.State == stream.JobHeld && (j.key == "" || m.config.PerKey == 0):
		wrong("G9")
	case job.State != stream.JobScheduled && !j.mayBeHurried && later(j.peakSinceSent, m.wall()).Before(j.due):
		wrong("G8") // one that has been due may keep its state after a step back, until it would start
	}
	if !j.admitted && !j.delivered {
		m.checkConflicts(j)
	}
	if m.isBehindTxn(j) {
		m.counts.ListedBehindTxn++
	}
	j.admitted, j.fewest, j.most = true, job.Attempts, job.Attempts
	if j.doomed {
		fate |= fateDropped
	}
	j.become(fate)
}

// checkMissing checks a job that is not listed, in a partition with this log start.
func (m *jobsModel) checkMissing(j *jobModel, start int64, faulty bool) {
	switch {
	case !j.now.has(fateOpen | fateDead):
		return
	case j.now.has(fateAccepted | fateDropped):
	case !j.durable && (faulty || !j.sent):
	case m.mayBeDuplicate(j):
		m.counts.Duplicates++
	case m.mayBeDismissed(j):
		m.counts.Dismissed++
	case m.mayBeRemoved(j) && j.offset < start:
		m.counts.Removed++
	case m.isBehindTxn(j):
		m.failJobs("G13: hidden by an open transaction", append([]*jobModel{j}, j.blockers...)...)
	default:
		m.failJobs("G1: lost", append([]*jobModel{j}, j.blockers...)...)
	}
	m.note(j, "not listed")
	fate := j.now & fateAccepted
	if fate == 0 || j.now.has(fateDropped) || m.mayBeDismissed(j) || m.mayBeRemoved(j) || !j.admitted {
		fate |= fateDropped
	}
	if m.mayBeDismissed(j) && m.hasJumped { // it may only be out of sight, and is back if the clock is corrected
		fate |= fateDead
	}
	j.become(fate)
}

// checkLine checks that the jobs of a key use all its places before one is held.
func (m *jobsModel) checkLine(line []*jobModel) {
	var held, others []*jobModel
	for _, j := range line {
		switch {
		case m.isBehindTxn(j): // it has no place yet
		case j.shown == stream.JobHeld:
			held = append(held, j)
		case j.running || j.shown == stream.JobReady || j.shown == stream.JobRetrying:
			others = append(others, j)
		}
	}
	if len(held) > 0 && len(others) < m.config.PerKey {
		m.failJobs("G12: held, though its key has a free place", append(held[:1], others...)...)
	}
}

// checkGet checks the result of Get, after the model has been narrowed down.
func (m *jobsModel) checkGet(id string, got *stream.Job) {
	m.counts.Gets++
	m.counts.Listed[stream.JobFinished] += int(got.State / stream.JobFinished)
	peers := m.byID[id]
	isOpen := func(j *jobModel) bool { return j.shown != 0 && j.shown != stream.JobDead }
	isDead := func(j *jobModel) bool { return j.shown == stream.JobDead }
	var allowed func(*jobModel) bool
	switch {
	case slices.ContainsFunc(peers, isOpen):
		allowed = func(j *jobModel) bool { return isOpen(j) && j.shown == got.State }
	case got.State == stream.JobFinished:
		allowed = m.mayBeRemembered
	case slices.ContainsFunc(peers, m.isRemembered):
		m.failJobs(fmt.Sprintf("G10: Get has forgotten an accepted job, and returns %v", got.State), peers...)
		return
	case slices.ContainsFunc(peers, isDead):
		allowed = func(j *jobModel) bool {
			return isDead(j) && j.shown == got.State && !slices.ContainsFunc(peers, func(other *jobModel) bool {
				return isDead(other) && other.hasDiedAfter(j)
			})
		}
	case got.State == 0:
		return
	}
	at := positionOf(&got.Record)
	if allowed == nil || !slices.ContainsFunc(peers, func(j *jobModel) bool {
		return at == queuePosition{j.TopicPartition, j.offset} && allowed(j)
	}) {
		m.failJobs(fmt.Sprintf("G13: Get(%q) returns %v at %v", id, got.State, at), peers...)
	}
}

// matches reports whether f selects j, apart from its state.
func (j *jobModel) matches(f *stream.JobFilter) bool {
	return (f.ID == "" || f.ID == j.id) && (f.Key == nil || string(f.Key) == j.key) &&
		(f.Topic == "" || f.Topic == j.Topic) && (f.Partition == nil || *f.Partition == j.Partition) &&
		(f.Offset == nil || *f.Offset == j.offset || j.offset < 0)
}

// checkFiltered checks that a filter selects what it should of the whole list.
func (m *jobsModel) checkFiltered(v *jobsView) {
	var got, want []queuePosition
	for i := range v.filtered {
		if job := &v.filtered[i]; job.State != stream.JobFinished {
			got = append(got, positionOf(&job.Record))
		}
	}
	for i := range v.jobs {
		job := &v.jobs[i]
		inState := v.filter.States == nil || slices.Contains(v.filter.States, job.State)
		if j := m.jobOf(&job.Record); inState && j.matches(&v.filter) {
			want = append(want, positionOf(&job.Record))
		}
	}
	if !slices.Equal(got, want) {
		m.fail("G13: the filter %+v selects %v, want %v", v.filter, got, want)
	}
}
