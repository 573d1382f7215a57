package queue

import (
	"github.com/runnelmq/runnel/internal/queue/clock"
	"github.com/runnelmq/runnel/internal/queue/rules"
	"github.com/runnelmq/runnel/internal/storage/jobtable"
	"github.com/runnelmq/runnel/internal/storage/meta"
)

// migrate moves stored runs, the form of a queue without a table, into the table. After a repair, they may overlap or leave gaps.
func (p *partition) migrate(runs []meta.QueueRun) {
	p.hasStoredRuns = len(runs) > 0
	for _, run := range runs {
		from := max(run.From, p.Table.Next())
		if gap := p.Table.Next(); gap < from {
			_ = p.Table.Append(rules.UnclassifiedSpan(gap, from)) // no span of a run has a key, so none needs a read
		}
		switch {
		case from >= run.To:
		case run.State == meta.Finished:
			p.Table.SetNext(run.To)
		default:
			_ = p.Table.Append(p.spanOfRun(from, &run))
		}
	}
}

func (p *partition) spanOfRun(from int64, run *meta.QueueRun) jobtable.Job {
	span := rules.UnclassifiedSpan(from, run.To)
	if run.RecordStatus == (meta.RecordStatus{}) {
		return span
	}
	span.Attempts = run.Attempts
	span.Crashes = run.Crashes
	span.Time = run.Time
	span.Reason = run.Reason
	if run.Attempts > 0 {
		span.Set(jobtable.Started)
	}

	switch run.State {
	case meta.Dead:
		span.State = jobtable.Dead
	case meta.DeadLetterPending:
		span.State = jobtable.CopyPending
	case meta.InWork:
		span.State = jobtable.InWork
		if run.Crashes >= rules.CandidateAfter && p.Rules().IsExhausted(run.Attempts) { // such a release ran every poison candidate alone
			span.Set(jobtable.Alone)
		}
	default:
		left := run.Delay - max(p.Queue.Now.Wall-run.Time, 0)
		span.State = jobtable.Retrying
		span.RetryAt = p.Steady() + min(left, clock.MaxDelay.Milliseconds())
		span.Set(jobtable.Waited)
	}
	return span
}
