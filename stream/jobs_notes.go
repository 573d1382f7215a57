package stream

import (
	"context"
	"fmt"
	"iter"

	"github.com/runnelmq/runnel/internal/base/usercode"
	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/queue/notes"
	"github.com/runnelmq/runnel/internal/storage/jobtable"
)

// JobOutcome says how a job has ended. It is 0 for an open job.
type JobOutcome int8

const (
	// JobAccepted has succeeded.
	JobAccepted = JobOutcome(jobtable.Succeeded)
	// JobCancelled was finished by Jobs.Cancel, Jobs.CancelTree, job.Abort or its NotAfter.
	JobCancelled = JobOutcome(jobtable.WasCancelled)
	// JobReplaced was replaced by a later record with its id; see Replace.
	JobReplaced = JobOutcome(jobtable.WasReplaced)
	// JobDied has been given up.
	JobDied = JobOutcome(jobtable.Died)
	// JobDuplicate is a child that has never run, because another job had its id.
	JobDuplicate = JobOutcome(jobtable.WasDuplicate)
	// JobRemoved is a child whose record has left the log or the queue.
	JobRemoved = JobOutcome(jobtable.WasRemoved)
)

var jobOutcomes = [...]string{
	0: "open", JobAccepted: "accepted", JobCancelled: "cancelled", JobReplaced: "replaced", JobDied: "died",
	JobDuplicate: "duplicate", JobRemoved: "removed",
}

// String returns open, accepted, cancelled, replaced, died, duplicate or removed.
func (o JobOutcome) String() string {
	if o < 0 || int(o) >= len(jobOutcomes) {
		return fmt.Sprintf("JobOutcome(%d)", int8(o))
	}
	return jobOutcomes[o]
}

// MarshalText returns the text of String.
func (o JobOutcome) MarshalText() ([]byte, error) { return []byte(o.String()), nil }

// UnmarshalText reads the text of String. Errors: ErrInvalidConfig.
func (o *JobOutcome) UnmarshalText(text []byte) error {
	for outcome, name := range jobOutcomes {
		if name == string(text) {
			*o = JobOutcome(outcome)
			return nil
		}
	}
	return fmt.Errorf("%w: %.40q is not the outcome of a job", kafka.ErrInvalidConfig, text)
}

// ChildJob is what a parent knows of a child; see Child. Its bytes belong to the caller.
type ChildJob struct {
	Name      string
	Topic     string // "" if the queue does not have the topic any more
	Partition int32
	Offset    int64
	Outcome   JobOutcome // 0 while it is open
	Result    []byte     // what the child passed to Delivery.Finish
	Error     string     // why it died, or was cancelled by job.Abort, by a deadline or with an ancestor
}

func newChildJob(c *notes.Child) ChildJob {
	child := ChildJob{Name: c.Name, Topic: c.Topic, Partition: c.Partition, Offset: c.Offset, Outcome: JobOutcome(c.Outcome)}
	if child.Outcome == JobDied || child.Outcome == JobCancelled {
		child.Error = string(c.Value)
	} else {
		child.Result = c.Value
	}
	return child
}

// Signal durably stores a note in the open or dead job with this id, and wakes the job if it is suspended. The handler reads the
// note with Delivery.Saved, even if the signal arrived before the job's first attempt. Only the first signal with a given name
// counts, and a repeat with the same bytes is no error. Signal keeps none of its arguments.
//
// Errors: ErrSignalRefused; ErrUnknownJob; ErrInvalidRecord unless the name has 1 to 1024 bytes; ErrRecordTooLarge, see MaxJobValue.
func (j *Jobs) Signal(ctx context.Context, id, name string, value []byte) error {
	if err := j.check(); err != nil {
		return err
	}
	return j.backend().SignalJob(usercode.OrBackground(ctx), j.queue, id, name, value)
}

// Notes returns the notes of the open or dead job with this id. The names of its signals begin with "signal:".
// Errors: ErrUnknownJob.
func (j *Jobs) Notes(ctx context.Context, id string) (map[string][]byte, error) {
	if err := j.check(); err != nil {
		return nil, err
	}
	return j.backend().JobNotes(usercode.OrBackground(ctx), j.queue, id, nil)
}

// NotesOf implements internals.NotesOf.
func (jobsInside) NotesOf(ctx context.Context, j *Jobs, job Job) (map[string][]byte, error) {
	if err := j.check(); err != nil {
		return nil, err
	}
	return j.backend().JobNotes(ctx, j.queue, "", new(placeOf(job.Topic, job.Partition, job.Offset)))
}

// ChildrenOf implements internals.ChildrenOf.
func (jobsInside) ChildrenOf(ctx context.Context, j *Jobs, job Job) iter.Seq2[ChildJob, error] {
	if err := j.check(); err != nil {
		return func(yield func(ChildJob, error) bool) { yield(ChildJob{}, err) }
	}
	return j.backend().ListChildren(ctx, j.queue, placeOf(job.Topic, job.Partition, job.Offset), "")
}
