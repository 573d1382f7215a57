package stream

import (
	"context"
	"iter"
	"time"

	"github.com/runnelmq/runnel/internal/base/usercode"
	"github.com/runnelmq/runnel/internal/queue/operator"
	"github.com/runnelmq/runnel/internal/queue/timeline"
)

// JobEvent is an entry of a job's timeline. Its bytes belong to the caller. The table shows which fields each Kind sets. A place
// is the fields Topic, Partition and Offset. Later releases may add kinds and outcomes.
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
//	                      message-removed, step-retried, continued, Count is the number of the new round
//	                      held
//	child     its own     waiting, succeeded, dead, cancelled,      its place; Error, Value
//	                      replaced, dropped
//	undo-job  the call's  as for a child, or held                   its place, once it has been enqueued; Error
//	gap       a Kind                                                Count is the events that are left out
//
// Some events need explaining:
//
//   - An attempt that ends in a wait has no event, since the call that waits has one.
//   - A step has the outcome "dropped" if Jobs.Rewind has dropped it.
//   - A child without a name is a further descendant, such as the next round of a child. A child's times are in its own timeline.
//   - An undo-job without a place has not been enqueued. It will be enqueued only if the job is cancelled or replaced, or
//     succeeds after its parent was cancelled or replaced. If an undo-job is dropped or held, Error says why. A
//     held undo's own timeline has what became of it.
//   - The calls before the last change with the outcome "continued" belong to earlier rounds, and have no values.
type JobEvent struct {
	Kind, Name, Outcome string
	// Time is when it began, End when it ended, and Until when its wait ends, all by Options.WallClock. Each may be zero.
	Time, End, Until time.Time
	Count            int
	Worker           string // the client id of another process, with a random part and its address; "" for the queue's own process
	Error            string
	Value            []byte // its first 1024 bytes
	Box              string
	Message          int64 // the number by which an operator names a message

	// Topic, Partition and Offset are the place of the other job that the event is about. Topic is "" if there is no such job, or
	// if the queue no longer has that topic.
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

// Timeline yields what has happened to a job: first its parent, then its own events in order, then its children and its undos. It
// finds the job by its Topic, Partition and Offset. A long timeline is cut to the first 100 and the last 400 events, and to 200
// children. Failed children are shown in preference to others.
//
// Besides the calls of its current round, a job keeps only 250 events: the first 50 and the last 200 of its attempts, signals,
// changes and earlier calls. To have the error of every attempt, log it in the handler.
//
// A finished job keeps its timeline for QueueConfig.KeepFinished, as does a removed job whose undos have been dropped. The values
// in it are kept only with QueueConfig.KeepValues. While the disk is short of space, only the calls of a workflow are recorded.
//
// Errors: ErrUnknownJob, also if the job at that offset has another ID.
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

// Rewind durably makes a workflow run again from the call with this name. The job may be dead, or open and not in work. Rewind drops
// that call and all later calls. The dropped steps get new tokens, so their effects are repeated. What outbox.Once has recorded stays. The
// job's signals stay too, so a repeated Await gets its old signal at once.
//
// Rewind does not check the job's deadline (see NotAfter). It accepts a dead job whose deadline has passed, but the queue then
// cancels the job and runs its undos. The command and the web page refuse such a rewind.
//
// Rewind changes nothing and returns ErrInvalidConfig in these cases:
//
//   - The job is in work. Wait until the attempt ends. Pause keeps the next attempt from starting.
//   - The job has saved nothing. Call RunNow.
//   - The current round has saved no call with that name, or the step dates from release 4 or earlier. Take a name from Timeline, or
//     start over.
//   - A dropped All has enqueued children. Rewind to a later call, repair the child itself, or start over.
//   - A dropped Receive has taken a message. Rewind to a later call, or start over and send the message with a new key.
//   - One of the dropped calls is an Undo. Rewind to a later call, or start over.
//   - A dropped step belongs to an earlier Undo, which would not know the step's new token. If the job has died of that step, call
//     RetryStep, which keeps the token. Otherwise rewind to a later step, or start over.
//   - The job is dead, and another job with its id is open, has succeeded within DedupWindow, or has replaced it. Work with that
//     other job.
//
// To start over, call CancelTree, which runs the undos, and enqueue the job again. A step belongs to an Undo if it is the first step
// after the Undo, if it has the same name, or if the handler took the step's Token just before the Undo. So a saga that calls Undo before
// each step cannot be rewound.
//
// Other errors:
//
//   - ErrUnknownJob: the job is finished, or has been dead for KeepDead; or its topic was deleted. Enqueue a new job.
//   - ErrUnsupported: the queue is a share group, or the client uses no keeper; see JobsOf.
//   - ErrReadOnly: the engine is read-only. Open it for writing.
func (j *Jobs) Rewind(ctx context.Context, job Job, step string) error {
	return j.repair(ctx, &job, operator.Rewind, step)
}

// RetryStep retries the failed step of a workflow that has died because its handler returned a *job.StepError. It is like RunNow,
// but gives the step new attempts with its old token. It does so even if the handler made other calls after the failure, as the
// goroutines of an errgroup do. No step that has succeeded runs again. Do not use RetryStep if the handler has compensated for
// the failure, for example by paying in another way.
//
// Like Rewind, RetryStep selects a single job, so it runs that job even if a later job with the same id is dead too.
//
// Errors: ErrUnknownJob; ErrInvalidConfig if the job is not dead, has died of something else, or if RunNow would finish it as
// replaced or as a duplicate.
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
