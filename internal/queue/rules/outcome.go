package rules

import "github.com/runnelmq/runnel/internal/storage/jobtable"

// OutcomeOf returns how an event has ended a job, or jobtable.NoOutcome. old has the status that the job had.
func OutcomeOf(old, job *jobtable.Job, e *Event) jobtable.Outcome {
	switch {
	case job.State.IsDead() && !old.State.IsDead():
		return jobtable.Died
	case job.State != jobtable.Finished:
		return jobtable.NoOutcome
	case e.IsDuplicate:
		return jobtable.WasDuplicate
	case old.Is(jobtable.Cancelled) && !e.IsCommitted:
		return outcomeInWork(old)
	case e.Kind == Accepted:
		return jobtable.Succeeded
	case e.Kind == Cancelled || e.Kind == Aborted:
		return jobtable.WasCancelled
	case e.Kind == Replaced || e.IsSuperseded:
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

// IsKeptInHistory reports whether jobs with this outcome are listed as finished.
func IsKeptInHistory(o jobtable.Outcome) bool {
	return o == jobtable.Succeeded || o == jobtable.WasCancelled || o == jobtable.WasReplaced
}

// EndOf describes a job that has ended at a time of the wall clock.
func EndOf(job *jobtable.Job, outcome jobtable.Outcome, wall int64) jobtable.Ended {
	return jobtable.Ended{
		Offset: job.Offset, Followers: job.Followers, Outcome: outcome, ID: job.ID,
		Attempts: job.Attempts, Reason: job.Reason, Time: wall,
	}
}

// EndInWork describes a job that has the flag Cancelled, and only waits for the end of its lease.
func EndInWork(job *jobtable.Job) jobtable.Ended { return EndOf(job, outcomeInWork(job), job.Time) }
