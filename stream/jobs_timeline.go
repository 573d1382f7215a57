package stream

import (
	"context"
	"iter"
	"time"

	"github.com/runnelmq/runnel/internal/base/usercode"
	"github.com/runnelmq/runnel/internal/queue/operator"
	"github.com/runnelmq/runnel/internal/queue/timeline"
)

// JobEvent is an entry of a job's timeline. Its bytes belong to the caller. Later releases may add kinds and outcomes.
//
//	Kind      Name        Outcome                                   other fields
//	parent    the child's                                           the parent's place
//	attempt               running, succeeded, failed, snoozed,      Count is its number; Until is the next one;
//	                      interrupted, cancelled, dead              Worker, Error
//	step      the call's  running, waiting, succeeded, failed,      Count is its attempts; Until is the next one;
//	                      interrupted, dropped                      Worker, Error, Value
//	sleep     the call's  waiting, succeeded, dropped               Until
//	await     the call's  those, or timed-out                       Until, Value
//	receive   the call's  those, or timed-out                       Until, Value, Box, Message
//	all       the call's  waiting, succeeded                        Count is its children
//	undo      the call's  succeeded                                 Count is its records
//	note      the note's  succeeded                                 Value; it is from Delivery.Save
//	signal    its own                                               Value
//	message               unread, or none                           Box, Message; Value while it is unread
//	change    a step's,   cancelled, replaced, run-now, rewound,    Error is the cause of a cancelling;
//	          if any      rescheduled, sleep-ended, signal-removed, Until is the new due time;
//	                      message-removed, step-retried, continued  Count is the number of the new round
//	child     its own     waiting, succeeded, dead, cancelled,      its place; Error, Value
//	                      replaced, dropped
//	undo-job  the call's  as for a child                            its place, once it has been enqueued; Error
//	gap       a Kind                                                Count is the events that are left out
//
// An attempt that ends in a wait has no event, since the call that waits has one. A step is dropped by Jobs.Rewind. A child without a
// name is a further descendant, such as the next round of a child. An undo-job without a place has not been enqueued, and never is unless
// the job is cancelled or replaced, or succeeds after its parent was. If it is dropped, Error says why. The times of a child are in its
// own timeline. The calls before the last change "continued" are those of earlier rounds, and have no values.
type JobEvent struct {
	Kind, Name, Outcome string
	// Time is when it began, End when it ended, and Until when its wait ends, all by Options.WallClock. Each may be zero.
	Time, End, Until time.Time
	Count            int
	Worker           string // the client id of another process, with a random part and its address; "": the queue's own process
	Error            string
	Value            []byte // its first 1024 bytes
	Box              string
	Message          int64 // the number by which an operator names a message

	// These say where another job is. Topic is "" if there is none, or the queue does not have it any more.
	Topic     string
	Partition int32
	Offset    int64
}

func newJobEvent(e *timeline.Entry) JobEvent {
	timeOf := func(millis int64) time.Time {
		if millis == 0 {
			return time.Time{}
		}
		return time.UnixMilli(millis)
	}
	return JobEvent{
		Kind: e.Kind, Name: e.Name, Outcome: e.Outcome, Time: timeOf(e.Time), End: timeOf(e.End), Until: timeOf(e.Until),
		Count: int(e.Count), Worker: e.Worker, Error: e.Error, Value: e.Value, Box: e.Box, Message: e.Message,
		Topic: e.At.Topic, Partition: e.At.Partition, Offset: e.At.Offset,
	}
}

// Timeline yields what has happened to the job with that Topic, Partition and Offset: its parent, its own events in their order, its
// children, and its undos. Of a long one it has the first 100 and the last 400 events, and 200 children: the failed ones first, but
// with room for 20 open ones.
//
// A finished job keeps its timeline for QueueConfig.KeepFinished, but its values only with QueueConfig.KeepValues. So does a removed job
// whose undos have been dropped. While the disk is short of room, only the calls of a workflow are recorded. Errors: ErrUnknownJob, also
// if the job there has another ID.
func (j *Jobs) Timeline(ctx context.Context, job Job) iter.Seq2[JobEvent, error] {
	return func(yield func(JobEvent, error) bool) {
		var entries []timeline.Entry
		err := j.check()
		if err == nil {
			entries, err = j.backend().JobTimeline(usercode.OrBackground(ctx), j.queue, placeOf(job.Topic, job.Partition, job.Offset), job.ID)
		}
		if err != nil {
			yield(JobEvent{}, err)
			return
		}
		for i := range entries {
			if !yield(newJobEvent(&entries[i]), nil) {
				return
			}
		}
	}
}

// Rewind durably runs a waiting or dead workflow again from the call with this name. It drops that call and all later ones. Their
// steps get new tokens, so their effects are repeated. What outbox.Once has noted stays, and so do the job's signals: an Await gets
// its old one at once.
//
// Errors: ErrUnknownJob; ErrInvalidConfig if the job is running or lacks the call, if RunNow would finish it as replaced or as a
// duplicate, or if the rewind would drop children, a received message, an Undo or a step that an Undo precedes.
func (j *Jobs) Rewind(ctx context.Context, job Job, step string) error {
	return j.repair(ctx, &job, operator.Rewind, step)
}

// RetryStep is RunNow for a dead workflow whose handler has returned a *job.StepError. It gives that step new attempts with its old token,
// even if other calls have followed its failure, as they do on the goroutines of an errgroup. No step that has succeeded runs again. So
// do not use it if the handler has made up for the failure, such as by paying in another way. Like Rewind, it selects one job, so it
// also brings that back if a later job of its id is dead too.
//
// Errors: ErrUnknownJob; ErrInvalidConfig if the job is not dead, has died of something else, or if RunNow would finish it as replaced or
// as a duplicate; ErrUnsupported under the keeper of an earlier Runnel.
func (j *Jobs) RetryStep(ctx context.Context, job Job) error {
	return j.repair(ctx, &job, operator.RetryStep, "")
}

func (j *Jobs) repair(ctx context.Context, job *Job, kind operator.RepairKind, name string) error {
	if err := j.check(); err != nil {
		return err
	}
	repair := operator.Repair{Kind: kind, At: placeOf(job.Topic, job.Partition, job.Offset), ID: job.ID, Name: name}
	_, err := j.backend().RepairJob(usercode.OrBackground(ctx), j.queue, repair)
	return err
}
