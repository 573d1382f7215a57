package query

import (
	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/queue/ledger"
	"github.com/runnelmq/runnel/internal/queue/records"
	"github.com/runnelmq/runnel/internal/storage/jobtable"
)

// Job is a job at one moment.
type Job struct {
	kafka.TopicPartition
	// Status has the state jobtable.Accepted for an accepted job. It may be a span if the query asks for no records.
	Status jobtable.Job
	Record records.Record // only its place, if it is accepted and has left the log
	Due    int64          // wall clock in ms of its next start, or else of when it became due; set with Record
	// HasNotes says that it has notes, signals or children, and not only events. It is set with Record.
	HasNotes bool
	// IsUndo says that it is an undo, or a descendant of one. It is set with Record, for a job that is open or dead.
	IsUndo bool
	// HasLaterSuccess is the result of ids.HasLaterSuccess. It is set with Record.
	HasLaterSuccess bool
	// Position is set in the order ByState.
	Position Position
	// These are set for a job from the history or from Wait. Started is its last attempt, by the wall clock in ms, or 0.
	End     jobtable.End
	Started int64

	// These are for the other parts of the queue.
	IsInHistory bool
	RecordTime  int64 // see jobtable.Ended
	Home        *ledger.Partition
	Err         error // its record cannot be read

	span jobtable.Job // the one that Status is a part of
}

// Place returns where the job is.
func (job *Job) Place() ledger.Place {
	return ledger.Place{TopicPartition: job.TopicPartition, Offset: job.Status.Offset}
}

// Span returns the span of the table that has the job. The lock must have been held since the job was selected.
func (job *Job) Span() (jobtable.Job, error) {
	if job.span.Followers > 0 { // the change of an earlier part may have split it
		return job.Home.Table.Get(job.Status.Offset)
	}
	return job.span, nil
}

// FinishedJob returns a job that has ended, without its record. state is a dead one, or jobtable.Finished.
func FinishedJob(p *ledger.Partition, e *jobtable.Ended, state jobtable.State) Job {
	if state == jobtable.Finished {
		state = jobtable.Accepted
	}
	status := jobtable.Job{Offset: e.Offset, State: state, ID: e.ID, Attempts: e.Attempts, Reason: e.Reason, Time: e.Time}
	return Job{
		TopicPartition: p.TP, Status: status, End: e.End, Started: e.Started,
		RecordTime: e.RecordTime, Home: p, span: status,
	}
}

// AddRecord reads the record of a job that has ended. If the record cannot be read, job.Record gets only its place, since the outcome is
// valid without the record. It needs the lock.
func (job *Job) AddRecord() {
	s := newSelector(job.Home, &Query{})
	if job.Home.IsDeleted || !s.readRecord(job) || job.Err != nil {
		job.Record = records.PlaceOnly(job.TopicPartition, job.Status.Offset)
	}
}
