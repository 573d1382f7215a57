package job

import (
	"context"
	"errors"
	"fmt"

	"github.com/runnelmq/runnel/internal/base/usercode"
	"github.com/runnelmq/runnel/internal/client"
	"github.com/runnelmq/runnel/internal/queue/callnote"
	"github.com/runnelmq/runnel/internal/queue/identity"
	"github.com/runnelmq/runnel/stream"
)

// Job is one attempt at a job. The Delivery has its ID, its Attempt, its Token and its record.
type Job[A any] struct {
	Args A
	*stream.Delivery

	run   handlerRun
	codec stream.Codec[A] // of its kind
}

// currentAttempt returns the job's attempt, or a stand-in if the application has built the Job from a delivery itself.
func (j *Job[A]) currentAttempt(ctx context.Context) *attempt {
	if j.run.queue != nil {
		return j.run.attempt()
	}
	standIn := &handlerRun{ctx: usercode.OrBackground(ctx), queue: &Queue{logger: client.LoggerOrDefault(nil)}, delivery: j.Delivery}
	return standIn.attempt()
}

// Finish accepts the job, keeps its result as JSON and produces the next records, all or nothing; see stream.Delivery.Finish. With a nil
// result, the job has no result. Records for the queue's own topics get their partitions as in Enqueue.
//
// Finish also works after ctx has ended, since the work is done. It waits for room on a full disk, and for a failed partition,
// until the attempt's context ends. Other jobs run in its place meanwhile.
//
// Return its error. If the result or a record is too large, the job is dead, and keeps its saved steps.
func (j *Job[A]) Finish(ctx context.Context, result any, next ...stream.Record) error {
	a := j.currentAttempt(ctx)
	if err := a.decisionForEnd(ctx, "finish"); err != nil {
		return err
	}
	ctx = context.WithoutCancel(usercode.OrBackground(ctx))

	var value []byte
	var err error
	if result != nil {
		value, err = a.encodeOutcome("result", addressOf(result))
	}
	if err == nil {
		next, err = a.queue.choosePartitions(ctx, next)
	}
	if err == nil {
		if p, isProbed := a.watcher.(probe); isProbed {
			p.beforeFinish(ctx, a.queue, next)
		}
		err = a.whenThereIsRoom(func() error { return j.Delivery.Finish(ctx, value, next...) })
	}
	if err != nil {
		_ = a.markFailuresPassed(ctx) // the attempt has failed in any case
		return a.fail(fmt.Errorf("finish: %w", err))
	}
	return nil
}

// Token returns an idempotency key for one step of the handler's job: 32 letters and digits. Like stream.Delivery.Token, it is the
// same in each attempt, after a restore and after a move. Give it to the service that the step calls, so that a step that runs
// again has no second effect. Only stream.Jobs.Rewind and Job.Continue give a step a new one.
// It returns "" if ctx is not that of a handler.
func Token(ctx context.Context, step string) string {
	a, err := attemptOf(ctx)
	if err != nil {
		return ""
	}
	a.noteToken(step)
	past, err := a.recall()
	if err != nil && !errors.Is(err, stream.ErrUnsupported) {
		_ = a.fail(fmt.Errorf("the token of step %.100q: %w", step, err))
	}
	if rewinds := past.note(callnote.Name(callnote.Rewound, step)); rewinds != nil {
		return identity.Digest(a.delivery.Token() + "+" + string(rewinds) + " " + step)
	}
	return identity.Digest(a.delivery.Token() + " " + step)
}
