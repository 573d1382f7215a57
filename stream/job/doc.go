// Package job runs background jobs with typed arguments, results and steps, on any stream.Client.
// docs/guides/queue.md and docs/guides/workflows.md show it in use.
//
// A [Kind] names a type of work. [Kind.Enqueue] stores a job, [Kind.Handle] says how to do it, and [Queue.Run] does it, at
// least once. The options of a job are the headers stream.NotBefore, stream.NotAfter, stream.JobID and stream.Replace.
//
// # Workflows
//
// A handler that calls [Try], [Sleep], [Await], [Receive], [All] or [Undo] is a workflow. Each attempt calls the handler from
// its start. Those calls save what they have done under a name, and a later attempt finds it there and goes on. The code between
// them runs at every attempt. A name has 1 to 1000 bytes, and each of the six takes a name once in an attempt.
//
// Each wake replays all saved calls, so a long loop begins anew with [Job.Continue].
//
// Return the errors of these functions, and of [Job.Finish]. Only two are the handler's to decide on: a [*StepError] and
// ErrNoSignal. Any other has decided the attempt, whatever the handler returns, and all later calls return it without doing
// anything:
//
//   - If the job has to wait, it uses neither a worker nor an attempt. That is so for a wait of its own, between two attempts of
//     a step, when its queue is stopping, and when the attempt's time has run out on a full disk.
//   - If another attempt would only repeat the work, the job is dead at once. That is so for a value that is too large or
//     has no JSON form, for a bad name, and on a cluster without FullQueues, which keeps no notes.
//   - Otherwise the attempt has failed, as after ErrWrongType or a storage error.
//
// A dead job keeps its notes, so stream.Jobs.RunNow goes on where it stopped. [Abort] ends a job for good instead, with its
// children and its undos. [Queue.Rehearse] tries a new release on the jobs of the old one.
//
// Steps may run on several goroutines, which the handler has to wait for. A wait stops all of them at their next call,
// so use children for branches that wait independently. It returns its error only when the running steps have ended, so an errgroup
// cancels none of them because of it. So no step may wait for a goroutine that is in a wait, nor for a lock that this holds.
//
// # What is stored
//
// A job is a record with the header runnel.kind, and with its arguments as the value. Results, signals and these notes
// are JSON:
//
//	step:NAME    the value of the step
//	try:NAME     its failures: {"attempts": count, "error": text, "in_doubt", "until": time, "failed", "passed", "last_call", "run_now": ms}
//	sleep:NAME   {"until": time, "outcome": "timeout"}; the outcome is left out until it is over
//	await:NAME   {"until": time, "outcome": "signal" or "timeout"}; each is left out until there is one
//	receive:NAME {"until": time, "outcome": "message" or "timeout", "box": name, "message": value}
//	undo:NAME    {"jobs": count, "steps": names, "in_branch"}; the queue keeps the records
//	rewound:NAME how often stream.Jobs.Rewind has dropped the step
//	all:NAME     {"children": count}; the children are named NAME/00000, NAME/00001 and so on
//	progress     the last value of Progress
package job

import (
	"errors"

	"github.com/runnelmq/runnel/internal/queue/callnote"
)

var (
	// ErrDead: the job or child has been given up. The message has its last error.
	ErrDead = errors.New(callnote.OtherDeath)
	// ErrNoSignal: the timeout of Await or Receive has passed.
	ErrNoSignal = errors.New("no signal has come")
	// ErrUnknownKind fails the attempt of a job that has no handler. The job is tried again like any other. Before that it waits, without
	// using an attempt, while any running worker has its kind, and for an hour after. That hour counts from when the job is due, and begins
	// anew when the queue has had no worker at all, or the process that runs it has changed. A cluster without FullQueues does not wait.
	ErrUnknownKind = errors.New("unknown kind of job")
	// ErrWrongType: a stored step, result, signal, message or progress does not fit the type that was asked for. That includes a
	// field that the type lacks, unless it is zero; see also Try. json.RawMessage fits every value, and struct{} every result.
	ErrWrongType = errors.New("wrong type")
)
