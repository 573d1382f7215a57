package crash

import (
	"context"
	"slices"

	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/job"
)

// This file is the operator as support: it reads timelines, retries steps, and rewinds jobs.

// pickListed returns one of the last jobs in these states that have started.
func (op *flowOperator) pickListed(states ...stream.JobState) (_ listedJob, ok bool) {
	jobs := op.listInFull(states...)
	op.judge(func(o *flowOracle) {
		jobs = slices.DeleteFunc(jobs, func(j listedJob) bool { return !o.events[j.plan].has(callBegins) })
		slices.SortFunc(jobs, func(a, b listedJob) int {
			return o.events[b.plan].firstAt(jobStarts) - o.events[a.plan].firstAt(jobStarts)
		})
	})
	i := op.r.IntN(6) // see pickID
	if len(jobs) == 0 {
		return listedJob{}, false
	}
	return jobs[i%len(jobs)], true
}

func (op *flowOperator) inspect() {
	states := pickFrom(op.r, openStates, openStates, []stream.JobState{stream.JobDead}, []stream.JobState{stream.JobFinished})
	if listed, ok := op.pickListed(states...); ok {
		op.readTimeline(listed)
	}
}

// readTimeline has the oracle judge a timeline, and before that the rewind that it has yet to know of.
func (op *flowOperator) readTimeline(listed listedJob) {
	p := op.process
	timeline := flowTimeline{job: listed.plan, wasFinished: listed.State == stream.JobFinished}
	op.judge(func(o *flowOracle) { timeline.from = o.tick() })
	var err error
	for e, readErr := range p.queue.Jobs().Timeline(p.ctx, listed.Job) {
		timeline.events = append(timeline.events, e)
		err = readErr
	}

	p.observe(func(o *flowOracle) {
		op.counts["timelines"]++
		// RunNow leaves nothing of a dead job that it drops as a duplicate.
		o.require(err == nil || o.mayBeDisplaced(listed.plan), listed.plan, "timeline: %v", err)
		if r := op.rewinding.Load(); r != nil && r.job == listed.plan {
			if err == nil && o.rewound(r.order, r.call, &timeline) {
				op.counts["rewinds"]++
			}
			op.rewinding.Store(nil)
			close(r.isJudged)
		}
		if err == nil {
			o.checkTimeline(&timeline)
		}
	})
}

// retrySteps calls RetryStep for each dead job whose last death fits, and returns how many calls were accepted.
func (op *flowOperator) retrySteps(fits func(death flowEvent) bool) (accepted int) {
	for _, listed := range op.listInFull(stream.JobDead) {
		var death flowEvent
		op.judge(func(o *flowOracle) { death = o.events[listed.plan].of(jobDies, nil).last() })
		if death.at == 0 || !fits(death) || isHeld(listed.Job) { // an undo that was revived after that death may be held since
			continue
		}
		order := &flowOrder{verb: orderRetryStep, job: listed.plan}
		op.order(order, func(ctx context.Context, q *job.Queue) error { return q.Jobs().RetryStep(ctx, listed.Job) })
		if order.isDone {
			accepted++
		}
	}
	return accepted
}

// isBeforeCompensation reports whether the manual allows RetryStep after a death.
func isBeforeCompensation(death flowEvent) bool { return death.call.verb != verbGiveUp }

func isInGroup(death flowEvent) bool { return death.call.verb == verbGroup }

// A flowRewind is a call of Rewind whose effect the oracle does not know yet. Its job waits for that before it reports a start.
type flowRewind struct {
	job      *flowJob
	listed   listedJob
	call     *flowCall
	order    *flowOrder
	isJudged chan struct{}
}

func (op *flowOperator) rewind() {
	listed, ok := op.pickListed(stream.JobScheduled, stream.JobRetrying, stream.JobDead, pickFrom(op.r, openStates...))
	n := op.r.IntN(3)
	// A rewind would run a held undo at once, whatever the order of the undos.
	if !ok || op.rewinding.Load() != nil || isHeld(listed.Job) {
		return
	}
	r := &flowRewind{job: listed.plan, listed: listed, isJudged: make(chan struct{})}
	isAlive := op.process.observe(func(o *flowOracle) {
		begun := o.events[r.job].of(callBegins, nil)
		r.call = begun[max(len(begun)-1-n, 0)].call
	})
	if !isAlive {
		return
	}

	r.order = &flowOrder{verb: orderRewind, job: r.job, name: r.call.name}
	op.rewinding.Store(r)
	op.order(r.order, func(ctx context.Context, q *job.Queue) error { return q.Jobs().Rewind(ctx, listed.Job, r.call.name) })
	op.judgeRewind()
}

// judgeRewind reads the timeline of a job whose rewind has yet to be judged, if there is one. It is called after the rewind, or in the
// next process if a crash has interrupted the rewind.
func (op *flowOperator) judgeRewind() {
	if r := op.rewinding.Load(); r != nil {
		op.readTimeline(r.listed)
	}
}
