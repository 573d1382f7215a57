// Package job runs background jobs with typed arguments, results and steps, on any stream.Client. See [the guide to queues] and
// [the guide to workflows].
//
// A [Kind] names a type of work. [Kind.Enqueue] stores a job, [Kind.Handle] says how to do it, and [Queue.Run] does it, at
// least once. The options of a job are the headers stream.NotBefore, stream.NotAfter, stream.JobID and stream.Replace.
//
// # Workflows
//
// A handler that calls [Try], [Sleep], [Await], [Receive], [All] or [Undo] is a workflow. Each attempt calls the handler from its start.
// Those calls save what they have done under a name, as a note that stays with the job. A later attempt replays them: each call finds its
// note, and returns the saved outcome. The code between the calls runs at every attempt. A name has 1 to 1000 bytes, and each of the six
// functions accepts a given name only once in an attempt.
//
// A workflow replays all its saved calls each time it wakes, so a long loop should call [Job.Continue] to start a new round without them.
//
// Return the errors of these functions, and of [Job.Finish]. The handler may act on only two of them: a [*StepError] and ErrNoSignal.
// After any other error, all later calls do nothing and return that error. The attempt then ends in one of these ways, whatever the
// handler returns:
//
//   - If the job has to wait, it uses neither a worker nor an attempt. That happens in a call such as Sleep or Await, between two
//     attempts of a step, when its queue is stopping, and when the attempt's time has run out on a full disk.
//   - If another attempt would only repeat the work, the job is dead at once. That happens for a value that is too large or has no JSON
//     form, for a bad name, and in a share group, which keeps no notes.
//   - Otherwise the attempt has failed, as after ErrWrongType or a storage error.
//
// A dead job keeps its notes, so stream.Jobs.RunNow resumes it where it stopped. [Abort] ends a job for good instead, with its children
// and its undos. [Queue.Rehearse] tries a new release on the jobs of the old one.
//
// Steps may run on several goroutines, which the handler has to wait for. When one call has to wait, all goroutines stop at their next
// call, so use children for branches that wait independently. The waiting call returns its error only when the running steps have ended,
// so that an errgroup does not cancel them. A step must therefore not wait for a goroutine that is in a waiting call, or for a lock that
// such a goroutine holds.
//
// # The keeper
//
// The keeper is the process that runs a queue for workers in other processes: the Runnel server, or on Kafka the elected instance.
// Ids, due times, keys and workflows need a queue with a keeper. [Open] takes one, and says when the queue is a share group instead.
//
// # What is stored
//
// A job is a record with the header runnel.kind, and with its arguments as the value. Kind.Record also adds runnel.typed, and a header
// runnel.kind.former for each former name. Results, signals and these notes are JSON:
//
//	step:NAME    the value of the step
//	try:NAME     its failures: {"attempts": count, "error": text, "in_doubt", "until": time, "failed", "passed", "last_call", "run_now": ms}
//	sleep:NAME   {"until": time, "outcome": "timeout"}; the outcome is left out until it is over
//	await:NAME   {"until": time, "outcome": "signal" or "timeout"}; each is left out until there is one
//	receive:NAME {"until": time, "outcome": "message" or "timeout", "box": name, "message": value}
//	undo:NAME    {"jobs": count, "steps": names, "handled"}; the queue keeps the records
//	rewound:NAME how often stream.Jobs.Rewind has dropped the step
//	all:NAME     {"children": count}; the children are named NAME/00000, NAME/00001 and so on
//	progress     the last value of Progress
//
// Arguments, signals and messages that JSON would damage are refused with stream.ErrInvalidRecord; see [stream.JSONCodec]. So is the
// value of a step, if the loss is in a type of the program's own module. Otherwise that value, a result and progress describe work that is
// done. So they fail only if they have no JSON form or no exported field, and any other loss is logged once.
//
// [the guide to queues]: https://github.com/runnelmq/runnel/blob/main/docs/guides/queue.md
// [the guide to workflows]: https://github.com/runnelmq/runnel/blob/main/docs/guides/workflows.md
package job

import (
	"errors"

	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/queue/callnote"
)

var (
	// ErrDead: the job or child has been given up. The message has its last error.
	ErrDead = errors.New(callnote.OtherDeath)
	// ErrNewStep fails an attempt before it runs a step that a changed program has put before the job's last saved call; see Try. To let
	// the job run the step, call stream.Jobs.RunNow with the text of this error as JobFilter.Error.
	ErrNewStep error = kafka.ErrNewStep
	// ErrRenamedField fails an attempt if the stored arguments have a field that is not zero and that their type lacks, and the same object
	// lacks a field that the type always writes; see Kind.Codec. To run the job with zero in that field, call stream.Jobs.RunNow with the
	// text of this error as JobFilter.Error.
	ErrRenamedField error = kafka.ErrRenamedField
	// ErrNoSignal: the timeout of Await or Receive has passed.
	ErrNoSignal = errors.New("no signal has come")
	// ErrUnknownKind fails the attempt of a job that has been due for an hour in which no running worker handled its kind. The job is
	// then retried like any other. The hour starts again if the queue has no worker at all, or gets a new keeper. In a share group the job
	// does not wait.
	ErrUnknownKind = errors.New("unknown kind of job")
	// ErrWrongType: a stored step, result, signal, message or progress does not fit the type that was asked for. That includes a stored
	// field that is not zero and that the type lacks; see Try. json.RawMessage fits every value, and struct{} every result.
	ErrWrongType = errors.New("wrong type")
)
