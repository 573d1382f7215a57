// Package storedflows leaves workflows in the states that a later version has to find again, and checks that it does. The samples of a
// directory, a remote copy and a queue on Kafka share it. Samples are never made again, so a change of Fill needs new names, and Check
// must keep passing on the old ones.
package storedflows

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/job"
)

const (
	deadline = 5 * time.Minute
	window   = 24 * time.Hour // of the rate
	hang     = 2 * time.Minute
)

// The argument of a job says what its handler does.
var (
	flow = job.Kind[string]{Name: "flow"}
	call = job.Kind[string]{Name: "call", Key: func(tenant string) string { return tenant }}
)

// program is one run of the user's program. A rate would hold up the workflows, so it has a queue of its own.
type program struct {
	*testing.T
	flows, calls *job.Queue
	isFilling    bool

	mu struct {
		sync.Mutex
		effects []string
	}
}

// start runs the queues until stop.
func start(t *testing.T, c stream.Client, isFilling bool) (p *program, stop func()) {
	p = &program{T: t, isFilling: isFilling}
	logger := slog.New(slog.DiscardHandler)
	flows := job.Config{Name: "flows", Logger: logger, Queue: stream.QueueConfig{MaxAttempts: 1, KeepValues: true}}
	calls := job.Config{Name: "calls", Logger: logger, Queue: stream.QueueConfig{RatePerKey: 1 / window.Seconds()}}
	p.flows = kit.Must(job.Open(t.Context(), c, flows))(t)
	p.calls = kit.Must(job.Open(t.Context(), c, calls))(t)
	flow.Handle(p.flows, p.handle)
	saga.Handle(p.flows, p.handleSaga)
	call.Handle(p.calls, func(_ context.Context, j *job.Job[string]) error { return p.haveEffect("call of " + j.Args) })

	var running sync.WaitGroup
	for _, q := range []*job.Queue{p.flows, p.calls} {
		running.Go(func() { _ = q.Run(t.Context()) })
	}
	return p, func() {
		kit.Check(t, errors.Join(p.flows.Close(t.Context()), p.calls.Close(t.Context())))
		running.Wait()
	}
}

func (p *program) haveEffect(name string) error {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.mu.effects = append(p.mu.effects, name)
	return nil
}

// wantEffects waits for those since its last call.
func (p *program) wantEffects(want ...string) {
	p.Helper()
	var got []string
	kit.Await(p, hang, fmt.Sprint("the effects ", want), func() bool {
		p.mu.Lock()
		defer p.mu.Unlock()
		got = append(got, p.mu.effects...)
		p.mu.effects = nil
		return len(got) >= len(want)
	})
	kit.Eq(p, "effects", got, want)
}

func (p *program) record(args, id string) stream.Record {
	record, err := flow.Record(p.flows, args, stream.JobID(id))
	if err != nil {
		p.Error(err)
	}
	return record
}

func (p *program) handle(ctx context.Context, j *job.Job[string]) (err error) {
	switch j.Args {
	case "reader":
		return p.read(ctx, j)
	case "saga", "stuck":
		if err = job.Undo(ctx, "first", p.record(j.Args+" 1", j.Args+" 1")); err == nil {
			err = job.Undo(ctx, "second", p.record(j.Args+" 2", j.Args+" 2"))
		}
	case "tree":
		_, err = job.All[struct{}](ctx, "all", p.record("child", "child"))
	case "child":
		return j.Finish(ctx, nil, p.record("round", "child"))
	case "done":
		_, err := job.Try(ctx, "step", job.Retry{}, func(context.Context) (string, error) { return "value", nil })
		return err
	case "round", "limited":
	default:
		if p.isFilling && j.Args == "stuck 2" {
			return errors.New("failure")
		}
		return p.haveEffect(j.Args)
	}
	if err == nil {
		_, err = job.Await[string](ctx, "never", 0)
	}
	return err
}

// read takes a message, saves a token, and after a signal takes the other messages.
func (p *program) read(ctx context.Context, j *job.Job[string]) error {
	message, err := job.Receive[string](ctx, "first", "box", 0)
	if err != nil {
		return err
	}
	token := job.Token(ctx, "step")
	saved, err := job.Try(ctx, "step", job.Retry{}, func(context.Context) (string, error) { return token, p.haveEffect("step") })
	if err == nil {
		_, err = job.Await[string](ctx, "go", 0)
	}
	messages := []string{fmt.Sprint("same token: ", saved == token)}
	for err == nil {
		messages = append(messages, message)
		message, err = job.Receive[string](ctx, fmt.Sprint("message ", len(messages)), "box", -1)
	}
	if !errors.Is(err, job.ErrNoSignal) {
		return err
	}
	return j.Finish(ctx, messages)
}

func (p *program) enqueue(args string, headers ...stream.Header) {
	p.Helper()
	kit.Must(flow.Enqueue(p.Context(), p.flows, args, append(headers, stream.JobID(args))...))(p)
}

func (p *program) send(key, message string) {
	p.Helper()
	kit.Check(p, job.Send(p.Context(), p.flows, "reader", "box", key, message))
}

// timeline describes the events of the job with an id, without its attempts. It is "" if there is no such job.
func (p *program) timeline(id string) string {
	var events []string
	listed, err := p.flows.Jobs().Get(p.Context(), id)
	if errors.Is(err, stream.ErrUnknownJob) {
		return ""
	}
	kit.Check(p, err)
	for e, err := range p.flows.Jobs().Timeline(p.Context(), listed) {
		kit.Check(p, err)
		if e.Kind != "attempt" {
			fields := []string{e.Kind, e.Name, e.Outcome, e.Error, string(e.Value)}
			events = append(events, strings.Join(slices.DeleteFunc(fields, func(field string) bool { return field == "" }), " "))
		}
	}
	return strings.Join(events, ", ")
}

// awaitJob waits until the job with an id is in a state, and its timeline has a text.
func (p *program) awaitJob(id string, state stream.JobState, text string) stream.Job {
	p.Helper()
	var listed stream.Job
	kit.Await(p, hang, fmt.Sprintf("%s is %v with %q", id, state, text), func() bool {
		hasText := strings.Contains(p.timeline(id), text)
		listed, _ = p.flows.Jobs().Get(p.Context(), id) // timeline has checked that
		return hasText && listed.State == state
	})
	return listed
}

// Fill leaves the queues "flows" and "calls", and closes them. They have unread mail with a key, a rewound step, undos, an ending that
// waits for a dead undo, an indirect descendant, a deadline, a kept timeline and a window of a rate.
func Fill(t *testing.T, c stream.Client) {
	p, stop := start(t, c, true)
	defer stop()
	jobs := p.flows.Jobs()
	p.enqueue("limited", stream.NotAfter(time.Now().Add(deadline)))
	for _, id := range []string{"reader", "saga", "stuck", "tree", "done"} {
		p.enqueue(id)
	}
	for _, id := range []string{"limited", "saga", "stuck", "tree", "child"} {
		p.awaitJob(id, stream.JobScheduled, "await never waiting")
	}
	p.awaitJob("done", stream.JobFinished, "step")

	p.send("", "read")
	p.send("key", "unread")
	p.send("", "last")
	kit.Check(t, jobs.Rewind(t.Context(), p.awaitJob("reader", stream.JobScheduled, "await go waiting"), "step"))
	p.wantEffects("step", "step")
	p.awaitJob("reader", stream.JobScheduled, "await go waiting")

	kit.Must(flow.Enqueue(t.Context(), p.flows, "replacement", stream.JobID("stuck"), stream.Replace(0)))(t)
	p.awaitJob("stuck 2", stream.JobDead, "parent")

	for range 2 {
		kit.Must(call.Enqueue(t.Context(), p.calls, "tenant"))(t)
	}
	p.wantEffects("call of tenant")
}

// Check runs what Fill has left. Both need virtual time, in which Check begins one or two minutes after Fill.
func Check(t *testing.T, c stream.Client) {
	p, stop := start(t, c, false)
	defer stop()
	jobs := p.flows.Jobs()
	kit.Must(call.Enqueue(t.Context(), p.calls, "other"))(t)
	p.wantEffects("call of other")
	kit.Eq(t, "kept timeline", p.timeline("done"), `step step succeeded "value"`)

	p.send("key", "repeated")
	p.send("", "new")
	kit.Contains(t, p.timeline("reader"), "step step dropped", "change step rewound", `message unread "unread"`)
	kit.Check(t, job.Signal(t.Context(), p.flows, "reader", "go", ""))
	p.awaitJob("reader", stream.JobFinished, "")
	messages := kit.Must(job.ResultOf[[]string](t.Context(), p.flows, "reader"))(t)
	kit.Eq(t, "messages", messages, []string{"same token: true", "read", "unread", "last", "new"})

	kit.Must(jobs.Cancel(t.Context(), stream.JobFilter{ID: "saga"}))(t)
	p.wantEffects("saga 2", "saga 1")
	kit.Must(jobs.RunNow(t.Context(), stream.JobFilter{ID: "stuck 2"}))(t)
	p.wantEffects("stuck 2", "stuck 1", "replacement")
	kit.Eq(t, "jobs of the tree", kit.Must(jobs.CancelTree(t.Context(), stream.JobFilter{ID: "tree"}))(t), 2)

	p.awaitJob("limited", stream.JobScheduled, "await never waiting")
	kit.Advance(deadline)
	p.awaitJob("limited", stream.JobFinished, "change cancelled its deadline has passed")
	p.wantEffects()
}
