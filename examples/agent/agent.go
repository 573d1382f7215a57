package main

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/job"
)

// Services are what the agent calls. A call with a token has its effect once, however often it is repeated.
type Services interface {
	Complete(ctx context.Context, prompt string) (string, error)
	Charge(ctx context.Context, token, tenant string) error
	// Refund reverses the charge with this token, if there is one.
	Refund(ctx context.Context, token string) error
	Publish(ctx context.Context, token string, p Post) error
}

// TooManyRequests is the model's status 429.
type TooManyRequests struct{ RetryAfter time.Duration }

func (TooManyRequests) Error() string { return "429 too many requests" }

type (
	// Chat is what one turn of a conversation hands to the next.
	Chat struct {
		Tenant  string
		Answers []string
	}
	Prompt struct{ Tenant, Text string }
	Post   struct{ Tenant, Text string }
)

var (
	Turn    = job.Kind[Chat]{Name: "turn"}
	Ask     = job.Kind[Prompt]{Name: "ask", Key: func(p Prompt) string { return p.Tenant }}
	Refund  = job.Kind[string]{Name: "refund"}
	Publish = job.Kind[Post]{Name: "publish"}
)

const (
	callsPerSecond = 5 // to the model, for each tenant
	patience       = 48 * time.Hour
)

// Agent answers the questions of its chats. It charges a credit for each call of the model, and gives the credits back if the
// answer is not published.
type Agent struct {
	*job.Queue
	services Services
}

// Open returns an agent, which works while its Run does.
func Open(ctx context.Context, c stream.Client, s Services) (*Agent, error) {
	q, err := job.Open(ctx, c, job.Config{Name: "agent", Workers: 16, Queue: stream.QueueConfig{RatePerKey: callsPerSecond}})
	if err != nil {
		return nil, err
	}
	a := &Agent{q, s}
	Turn.Handle(q, a.turn)
	Ask.Handle(q, a.ask)
	Refund.Handle(q, func(ctx context.Context, j *job.Job[string]) error { return s.Refund(ctx, j.Args) })
	Publish.Handle(q, func(ctx context.Context, j *job.Job[Post]) error { return s.Publish(ctx, j.Token(), j.Args) })
	return a, nil
}

// Say puts a question into a chat. It begins the chat if that is not open, or is just timing out. A repeated request is dropped.
func (a *Agent) Say(ctx context.Context, tenant, chat, request, question string) error {
	first, err := Turn.Record(a.Queue, Chat{Tenant: tenant}, stream.JobID(chat))
	if err != nil {
		return err
	}
	return job.SendOrStart(ctx, a.Queue, first, "questions", request, question)
}

// Draft returns the answer that waits for its approval, if there is one.
func (a *Agent) Draft(ctx context.Context, chat string) (string, bool, error) {
	return job.ProgressOf[string](ctx, a.Queue, chat)
}

// Approve has the answer of a turn published. The first turn is 1.
func (a *Agent) Approve(ctx context.Context, chat string, turn int) error {
	return job.Signal(ctx, a.Queue, chat, fmt.Sprint("approval-", turn), true)
}

// Cancel ends a chat with its calls of the model, and refunds the turn.
func (a *Agent) Cancel(ctx context.Context, chat string) error {
	_, err := a.Jobs().CancelTree(ctx, stream.JobFilter{ID: chat})
	return err
}

// turn answers one question, and then enqueues the next turn, which gets the questions that have come meanwhile.
func (a *Agent) turn(ctx context.Context, j *job.Job[Chat]) error {
	chat := j.Args
	question, err := job.Receive[string](ctx, "question", "questions", patience)
	if errors.Is(err, job.ErrNoSignal) {
		return j.Finish(ctx, chat.Answers)
	} else if err != nil {
		return err
	}

	plan, err := a.askAll(ctx, "plan", chat.Tenant, "plan: "+question)
	if err != nil {
		return err
	}
	findings, err := a.askAll(ctx, "research", chat.Tenant, strings.Split(plan[0], "\n")...)
	if err != nil {
		return err
	}
	draft, err := a.askAll(ctx, "write", chat.Tenant, "write: "+strings.Join(slices.Concat(chat.Answers, findings), "\n"))
	if err != nil {
		return err
	}
	chat.Answers = append(chat.Answers, draft[0])

	_ = job.Progress(ctx, draft[0])
	_, err = job.Await[bool](ctx, fmt.Sprint("approval-", len(chat.Answers)), patience)
	if errors.Is(err, job.ErrNoSignal) {
		return job.Abort(errors.New("the answer was not approved"))
	} else if err != nil {
		return err
	}

	// The post is enqueued if and only if the turn succeeds, so no answer is both published and refunded.
	post, postErr := Publish.Record(a.Queue, Post{chat.Tenant, draft[0]})
	next, nextErr := Turn.Record(a.Queue, chat, stream.JobID(j.ID))
	if err := errors.Join(postErr, nextErr); err != nil {
		return err
	}
	return j.Finish(ctx, nil, post, next)
}

// askAll gives each prompt to the model in a child, so that it counts towards the tenant's rate. If one fails, the chat ends.
func (a *Agent) askAll(ctx context.Context, name, tenant string, prompts ...string) (replies []string, err error) {
	children := make([]stream.Record, len(prompts))
	for i, text := range prompts {
		if children[i], err = Ask.Record(a.Queue, Prompt{tenant, text}); err != nil {
			return nil, err
		}
	}
	outcomes, err := job.All[string](ctx, name, children...)
	if err != nil {
		return nil, err
	}
	for _, outcome := range outcomes {
		if outcome.Err != nil {
			return nil, job.Abort(outcome.Err)
		}
		replies = append(replies, outcome.Result)
	}
	return replies, nil
}

// ask is one paid call of the model. When it succeeds, its refund passes to the turn.
func (a *Agent) ask(ctx context.Context, j *job.Job[Prompt]) error {
	token := job.Token(ctx, "charge")
	refund, err := Refund.Record(a.Queue, token)
	if err != nil {
		return err
	}
	if err := job.Undo(ctx, "refund", refund); err != nil {
		return err
	}
	if _, err := job.Try(ctx, "charge", job.Retry{}, func(ctx context.Context) (struct{}, error) {
		return struct{}{}, a.services.Charge(ctx, token, j.Args.Tenant)
	}); err != nil {
		return err
	}

	reply, err := job.Try(ctx, "complete", job.Retry{Timeout: time.Minute}, func(ctx context.Context) (string, error) {
		reply, err := a.services.Complete(ctx, j.Args.Text)
		if busy, ok := errors.AsType[TooManyRequests](err); ok {
			return "", stream.RetryAfter(busy.RetryAfter, err)
		}
		return reply, err
	})
	if err != nil {
		return err
	}
	return j.Finish(ctx, reply)
}
