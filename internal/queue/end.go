package queue

import (
	"github.com/runnelmq/runnel/internal/jobtable"
	"github.com/runnelmq/runnel/internal/sabotage"
)

// Several parties may have to learn that a job has ended: the history, the callers of Wait, and its parent. This file
// tells them, without a read, so that an acknowledgement needs none.

// outcomeOf returns how an event has ended a job, or jobtable.NoOutcome. old has the status that the job had.
func outcomeOf(old, job *jobtable.Job, e *event) jobtable.Outcome {
	switch {
	case job.State.IsDead() && !old.State.IsDead():
		return jobtable.Died
	case job.State != jobtable.Finished:
		return jobtable.NoOutcome
	case e.isDuplicate:
		return jobtable.WasDuplicate
	case old.Is(jobtable.Cancelled) && !e.isCommitted:
		return outcomeInWork(old)
	case e.kind == accepted:
		return jobtable.Succeeded
	case e.kind == cancelled:
		return jobtable.WasCancelled
	case e.kind == replaced || e.isSuperseded:
		return jobtable.WasReplaced
	}
	return jobtable.WasRemoved
}

// outcomeInWork returns the outcome of a job that has the flag Cancelled, and only waits for the end of its lease.
func outcomeInWork(job *jobtable.Job) jobtable.Outcome {
	switch {
	case job.Is(jobtable.Replaced):
		return jobtable.WasReplaced
	case job.Is(jobtable.Removed):
		return jobtable.WasRemoved
	}
	return jobtable.WasCancelled
}

// isKeptInHistory reports whether jobs with this outcome are listed as finished.
func isKeptInHistory(o jobtable.Outcome) bool {
	return o == jobtable.Succeeded || o == jobtable.WasCancelled || o == jobtable.WasReplaced
}

// endOf describes a job that has ended at a time of the wall clock.
func endOf(job *jobtable.Job, outcome jobtable.Outcome, wall int64) jobtable.Ended {
	return jobtable.Ended{
		Offset: job.Offset, Followers: job.Followers, End: jobtable.End{Outcome: outcome}, ID: job.ID,
		Attempts: job.Attempts, Reason: job.Reason, Time: wall,
	}
}

// followEnd follows any change of a job, and acts if that has ended it.
func (p *partition) followEnd(old, job *jobtable.Job, e *event) {
	q := p.queue
	outcome := outcomeOf(old, job, e)
	if outcome == jobtable.NoOutcome {
		return
	}
	ended := endOf(job, outcome, q.now.wall)
	ended.Started = e.startedAt
	ended.RecordTime = e.recordTime
	hasEndedInWork := old.Is(jobtable.Cancelled) && outcome != jobtable.Succeeded
	switch {
	case hasEndedInWork:
		ended.Time = old.Time
	case outcome == jobtable.Died:
		ended.Value = []byte(job.Reason)
		p.logUnseenDeath(job, e)
	case outcome == jobtable.Succeeded:
		ended.Value = e.result
		if e.receipt != nil {
			ended.Time = e.receipt.Time
		}
	}

	if outcome == jobtable.WasReplaced {
		q.counts.Replaced++
	}
	if q.settings.KeepFinished > 0 && isKeptInHistory(outcome) {
		if p.table.Spans(jobtable.HistoryByAge) == 0 {
			p.needsMaintenance() // for its timer
		}
		p.addToHistory(&ended)
	}
	if !hasEndedInWork || old.MayStillSucceed() { // see Lease.announceEnd
		p.tellWatches(&ended, job.State)
	}
	isReported := job.Is(jobtable.IsChild) || job.Is(jobtable.HasNotes) && outcome != jobtable.Died
	if sabotage.On(sabotage.ChildUnreported) {
		isReported = isReported && outcome != jobtable.Died
	}
	if isReported {
		p.table.AddReport(job.Offset, ended.End)
		p.needsMaintenance()
	}
}

// announceEnd tells the callers of Wait at once that a job in work is cancelled, replaced or removed. While the lease is
// pinned, the job may still succeed, so unpin calls it again.
func (l *Lease) announceEnd() {
	if !l.maySucceed() && !l.ended && l.job.Is(jobtable.Cancelled) && !l.isEndAnnounced {
		l.isEndAnnounced = true
		ended := endOf(&l.job, outcomeInWork(&l.job), l.job.Time)
		l.partition.tellWatches(&ended, jobtable.Finished)
	}
}

// maySucceed reports whether the job can succeed even if it has the flag Cancelled.
func (l *Lease) maySucceed() bool { return l.pins > 0 || l.job.MayStillSucceed() }

// finishedJob returns a job that has ended, without its record. state is a dead one, or jobtable.Finished.
func (p *partition) finishedJob(e *jobtable.Ended, state jobtable.State) Job {
	if state == jobtable.Finished {
		state = jobtable.Accepted
	}
	status := jobtable.Job{Offset: e.Offset, State: state, ID: e.ID, Attempts: e.Attempts, Reason: e.Reason, Time: e.Time}
	return Job{
		TopicPartition: p.tp, Status: status, End: e.End, Started: e.Started,
		recordTime: e.RecordTime, partition: p, span: status,
	}
}
