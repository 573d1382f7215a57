package crash

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"testing/synctest"
	"time"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
)

// act makes one random call.
func (b *jobsBoot) act() {
	if tx := b.model.longTxn; tx != nil && time.Since(tx.began) > longTxnTimeout/2 {
		b.endLongTxn(nil)
		return
	}
	switch n := b.r.IntN(100); {
	case n < 8 && b.longTxns:
		b.advanceLongTxn()
	case n < 25:
		b.enqueue()
	case n < 38:
		kit.Pause(b.ctx, ticks(b.r, 1, []int{5, 30, 150}[b.r.IntN(3)]))
	case n < 40:
		kit.Pause(b.ctx, ticks(b.r, 500, 9000)) // for the cleaner
	case n < 63 && !chance(b.r, b.lookups):
		b.delayReading()
	case n < 50:
		b.audit()
	case n < 57:
		b.cancelJobs()
	case n < 63:
		b.runNow()
	case n < 69:
		b.stepClock(ticks(b.r, -200, 200) * []time.Duration{1, 1, 3600}[b.r.IntN(3)])
	case n < 72:
		b.setPaused(!b.model.mayBePaused && chance(b.r, 0.5))
	case n < 74:
		b.deleteRecords()
	case b.q == nil:
		b.openQueue()
	case n < 84:
		b.receive()
	case n < 94:
		b.answer()
	case n < 98 && b.stopRun == nil:
		b.startRun()
	case n < 98:
		b.stopRun()
	case b.closeQueue() && chance(b.r, 0.5):
		b.openQueue()
	}
}

// delayReading takes the place of a lookup, which would make the queue read. It lets records arrive and time pass while
// no worker asks for them.
func (b *jobsBoot) delayReading() {
	switch n := b.r.IntN(10); {
	case n < 2:
		b.enqueue()
	case n < 5:
		b.repeatUnread()
	case n < 8:
		b.setPaused(false)
	case n < 9 && b.q == nil:
		b.openQueue()
	default:
		b.answer()
	}
}

func (b *jobsBoot) stepClock(d time.Duration) {
	synctest.Wait()
	b.observe(func(m *jobsModel) {
		b.boots.ClockSteps++
		m.beforeStep(d)
		b.skew.Add(int64(d))
		m.findBlockers()
	})
}

// drawAck returns an acknowledgement. The caller holds mu.
func (b *jobsBoot) drawAck() jobAck {
	r := b.ackRand
	delay, reason := ticks(r, 0, []int{3, 100}[r.IntN(2)]), fmt.Sprintf("reason %04x", r.IntN(1<<16))
	switch n := r.IntN(20); {
	case n < 11 || b.finishing:
		return jobAck{kind: ackAccept}
	case n < 16:
		return jobAck{ackRelease, delay, reason}
	case n < 18:
		return jobAck{kind: ackSnooze, delay: delay}
	}
	return jobAck{kind: ackReject, reason: reason}
}

func (b *jobsBoot) startRun() {
	ctx, cancel := context.WithCancel(b.ctx)
	done := make(chan error)
	go func() { done <- b.q.Run(ctx, b.handle) }()
	b.stopRun = func() {
		cancel()
		b.succeeded("run", <-done, context.Canceled)
		b.stopRun = nil
	}
}

// handle is the handler of Run. It works on when its context ends.
func (b *jobsBoot) handle(ctx context.Context, d *stream.Delivery) error {
	var j *jobModel
	var work time.Duration
	b.observe(func(m *jobsModel) {
		if errors.Is(context.Cause(ctx), stream.ErrJobCancelled) { // between its lease and this call
			if j := m.jobOf(&d.Record); j != nil && !j.wasDoomed {
				m.failJobs("G11: its context says that it is cancelled", j)
			}
			return
		}
		j, work = m.onStart(d), ticks(b.ackRand, -2, 6)
		m.running++
		b.maybeCrash("at a delivery")
	})
	if j == nil {
		return nil
	}
	kit.Pause(b.ctx, work)
	var a jobAck
	b.observe(func(m *jobsModel) {
		if j.cancelled && ctx.Err() == nil {
			m.failJobs("G11: cancelled, but its context goes on", j)
		}
		a = b.drawAck()
		m.running--
		m.onAnswer(j, a)
	})
	switch a.kind {
	case ackRelease:
		return stream.RetryAfter(a.delay, errors.New(a.reason))
	case ackSnooze:
		return stream.Snooze(a.delay)
	case ackReject:
		return stream.Reject(errors.New(a.reason))
	}
	return nil
}

func (b *jobsBoot) receive() {
	ctx, cancel := context.WithTimeout(b.ctx, ticks(b.r, 1, 20))
	defer cancel()
	ds, err := b.q.Receive(ctx, between(b.r, 1, b.burst))
	b.succeeded("receive", err, context.DeadlineExceeded)
	b.observe(func(m *jobsModel) {
		for _, d := range ds {
			if m.onStart(d) != nil {
				b.hand = append(b.hand, d)
			}
		}
	})
}

// answer gives some deliveries of Receive one answer.
func (b *jobsBoot) answer() {
	if len(b.hand) == 0 {
		return
	}
	var a jobAck
	var ds []*stream.Delivery
	var jobs []*jobModel
	var mayBeGone bool
	b.observe(func(m *jobsModel) {
		for a = b.drawAck(); a.kind == ackSnooze; {
			a = b.drawAck()
		}
		if a.kind == ackRelease {
			a.reason = ""
		}
		// One lost lease would fail the whole call.
		for n := between(b.r, 1, 2*len(b.hand)); n > 0 && len(b.hand) > 0 && !mayBeGone; n-- {
			j := m.jobOf(&b.hand[0].Record)
			certain := m.isCertainly(j, fateOpen)
			if !certain && len(ds) > 0 {
				break
			}
			mayBeGone = !certain
			ds, jobs, b.hand = append(ds, b.hand[0]), append(jobs, j), b.hand[1:]
			m.onAnswer(j, a)
		}
	})
	err := a.send(b.ctx, b.q, ds)
	if mayBeGone && errors.Is(err, stream.ErrLeaseLost) || !b.succeeded(string(a.kind), err) {
		return
	}
	b.observe(func(*jobsModel) {
		for _, j := range jobs {
			if a.kind != ackRelease {
				j.stored = j.now
			}
		}
		b.maybeCrash("after an answer")
	})
}

// drawFilter returns a filter that is likely to select something.
func (b *jobsBoot) drawFilter() (f stream.JobFilter) {
	f.All = true
	if len(b.model.all) == 0 {
		return f
	}
	b.observe(func(m *jobsModel) {
		j := m.all[len(m.all)-1-b.r.IntN(min(len(m.all), 3*b.burst))]
		switch n := b.r.IntN(10); {
		case n < 3 && j.id != "":
			f.ID = j.id
		case n < 5 && j.key != "":
			f.Key = []byte(j.key)
		case n < 6:
			f.Topic, f.Partition, f.Offset = j.Topic, new(j.Partition), new(max(j.offset, 0))
		case n < 8:
			f.Topic, f.Partition = j.Topic, new(j.Partition)
		}
	})
	if chance(b.r, 0.5) {
		for range between(b.r, 1, 2) {
			f.States = append(f.States, stream.JobState(between(b.r, int(stream.JobReady), int(stream.JobDead))))
		}
	}
	return f
}

// selectJobs draws a filter for a change. It returns the jobs that the filter may select, and says which it must.
func (b *jobsBoot) selectJobs() (f stream.JobFilter, jobs []*jobModel, must func(*jobModel) bool) {
	f = b.drawFilter()
	if f.States != nil && !b.audit() {
		f.States = nil
	}
	// The change itself moves the other states on.
	isSteady := func(s stream.JobState) bool { return s == stream.JobScheduled || s == stream.JobDead }
	steady := !slices.ContainsFunc(f.States, func(s stream.JobState) bool { return !isSteady(s) })
	b.observe(func(m *jobsModel) {
		for _, j := range m.all {
			other := f.States != nil && !slices.Contains(f.States, j.shown) && (steady || isSteady(j.shown))
			if j.matches(&f) && j.now.has(fateOpen|fateDead) && (!other || b.fault.At > 0) {
				jobs = append(jobs, j)
			}
		}
	})
	begin := time.Now()
	return f, jobs, func(j *jobModel) bool {
		if !j.matches(&f) { // a delivery during the call has shown its offset
			return false
		}
		inState := slices.Contains(f.States, j.shown) && (steady || isSteady(j.shown)) && time.Now().Equal(begin)
		// A failure may keep the queue from reading a partition.
		return (f.States == nil || inState) && (j.seen || !b.isShaky() && j.offset >= 0)
	}
}

func (b *jobsBoot) cancelJobs() {
	defer b.checkPrompt("Cancel", time.Now())
	f, jobs, must := b.selectJobs()
	found := map[*jobModel]bool{}
	b.observe(func(m *jobsModel) {
		for _, j := range jobs {
			found[j] = m.isCertainly(j, fateOpen|fateDead)
			m.doom(j, fmt.Sprint("Cancel", f.States))
		}
		b.freePlacesInHand(m)
	})
	n, err := b.jobs.Cancel(b.ctx, f)
	if !b.succeeded("cancel", err) {
		return
	}
	synctest.Wait() // for handlers that were about to start
	b.observe(func(m *jobsModel) {
		m.counts.Cancelled += n
		least := 0
		for _, j := range jobs {
			j.doomed = b.isShaky()
			if !must(j) {
				continue
			}
			m.drop(j, found[j])
			if found[j] && j.now == fateDropped {
				j.cancelled = true
				least++
			}
		}
		if n < least || n > len(jobs) {
			m.failJobs(fmt.Sprintf("G11: Cancel(%+v) counts %d, want %d to %d", f, n, least, len(jobs)), jobs...)
		}
		b.maybeCrash("after Cancel")
	})
}

// freePlacesInHand records that a delivery of Receive, unlike a handler, may lose its place when its job is dropped.
func (b *jobsBoot) freePlacesInHand(m *jobsModel) {
	for _, d := range b.hand {
		if j := m.jobOf(&d.Record); j.now.has(fateDropped) {
			j.placed = false
		}
	}
}

func (b *jobsBoot) runNow() {
	defer b.checkPrompt("RunNow", time.Now())
	f, jobs, must := b.selectJobs()
	early := map[*jobModel]bool{}  // certainly scheduled
	wasDead := map[*jobModel]int{} // with the length of its trace, which a start extends
	b.observe(func(m *jobsModel) {
		for _, j := range jobs {
			dead := m.isCertainly(j, fateDead)
			early[j] = m.isCertainly(j, fateOpen) && !j.mayHaveStarted && j.due.After(later(j.peakSinceSent, m.wall()))
			m.mayHurry(j)
			if dead {
				wasDead[j] = len(j.trace)
			}
		}
		m.findBlockers()
		m.hurrying = jobs
	})
	n, err := b.jobs.RunNow(b.ctx, f)
	ok := b.succeeded("run now", err)
	synctest.Wait() // for handlers that were about to start
	b.observe(func(m *jobsModel) {
		m.hurrying = nil
		if !ok {
			return
		}
		m.counts.Hurried += n
		for _, j := range jobs {
			j.reviving = j.reviving && b.isShaky()
			j.hurried = j.hurried || must(j) && early[j]
			if must(j) && wasDead[j] == len(j.trace) && !m.mayStayDead(j) {
				j.now, j.stored, j.most, j.lastAttempt = fateOpen, fateOpen, 0, 0
			}
		}
		if n > len(jobs) {
			m.failJobs(fmt.Sprintf("G11: RunNow(%+v) counts %d of %d", f, n, len(jobs)), jobs...)
		}
		b.maybeCrash("after RunNow")
	})
}

func (b *jobsBoot) setPaused(paused bool) {
	call := b.jobs.Resume
	if paused {
		call = b.jobs.Pause
	}
	b.observe(func(m *jobsModel) { m.paused, m.mayBePaused = m.paused && paused, m.mayBePaused || paused })
	if b.succeeded("pause", call(b.ctx)) {
		synctest.Wait()
		b.observe(func(m *jobsModel) { m.paused, m.mayBePaused = paused, paused })
	}
}

// deleteRecords removes the start of topic "b".
func (b *jobsBoot) deleteRecords() {
	tp := queueParts[2]
	var end int64
	if b.isShaky() || !b.observe(func(m *jobsModel) {
		for _, j := range m.all {
			if j.TopicPartition == tp && j.durable && !m.isBehindTxn(j) && chance(b.r, 2/float64(b.burst)) {
				end = j.offset + 1
			}
		}
		for _, j := range m.all {
			if j.TopicPartition != tp || j.offset >= end || j.arrival == notArrived {
				continue
			}
			j.deleted = true
			if j.stored.has(fateOpen | fateDead) {
				m.doom(j, "DeleteRecords")
			}
		}
		b.freePlacesInHand(m)
	}) {
		return
	}
	// The jobs stay doomed: nothing says how soon the queue notices.
	b.succeeded("delete records", b.eng.Admin().DeleteRecords(b.ctx, map[stream.TopicPartition]int64{tp: end}))
}
