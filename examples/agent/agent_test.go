package main

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/streamtest"
)

func check(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// threeDays is what a user does, with twelve hours after each action.
var threeDays = []func(context.Context, *Agent) error{
	func(ctx context.Context, a *Agent) error { return a.Say(ctx, "acme", "chat", "request-1", "tabs") },
	func(ctx context.Context, a *Agent) error { return a.Say(ctx, "acme", "chat", "request-2", "spaces") },
	func(ctx context.Context, a *Agent) error { return a.Approve(ctx, "chat", 1) },
	func(ctx context.Context, a *Agent) error { return a.Approve(ctx, "chat", 2) },
	func(ctx context.Context, a *Agent) error { return a.Say(ctx, "acme", "chat", "request-3", "both") },
	func(ctx context.Context, a *Agent) error { return a.Cancel(ctx, "chat") },
}

// world outlives a crash.
type world struct {
	books
	actions int // of threeDays that are done
}

func liveThreeDays(t *streamtest.Trial[world], c stream.Client) error {
	t.SetIdleTimeout(13 * time.Hour)
	ctx := t.Context()
	agent, err := Open(ctx, c, &mock{update: func(fn func(*books)) error { return t.Do(func(w *world) { fn(&w.books) }) }})
	if err != nil {
		return err
	}
	t.Go(func() error { return agent.Run(ctx) })

	var done int
	if err := t.View(func(w *world) { done = w.actions }); err != nil {
		return err
	}
	for _, act := range threeDays[done:] {
		if err := act(ctx, agent); err != nil && !errors.Is(err, stream.ErrUnknownJob) { // a fault may have ended the chat
			return err
		}
		if err := t.Do(func(w *world) { w.actions++ }); err != nil {
			return err
		}
		select {
		case <-time.After(12 * time.Hour):
		case <-ctx.Done():
			return ctx.Err()
		}
	}
	return nil
}

// Whatever fails, the tenant pays for the answers that are published, and for nothing else.
func TestThreeDaysWithEveryFault(t *testing.T) {
	first := true
	streamtest.Torture(t, 10, liveThreeDays, func(t *streamtest.Trial[world], _ stream.Client, w *world) {
		t.Resume()
		charged, refunded, posts := w.account("acme")
		if charged-refunded != 4*posts || posts > 2 {
			t.Errorf("%d credits charged and %d refunded for %d posts", charged, refunded, posts)
		}
		if first && (charged != 12 || posts != 2) {
			t.Errorf("without a fault, %d credits charged for %d posts", charged, posts)
		}
		first = false
	}, streamtest.WithStepFaults())
}

func start(t *testing.T, eng *stream.Engine, s Services) *Agent {
	agent, err := Open(t.Context(), eng, s)
	check(t, err)
	streamtest.Go(t, agent.Run)
	return agent
}

func TestAnswerWithoutApprovalIsRefunded(t *testing.T) {
	streamtest.Run(t, func(t *testing.T, eng *stream.Engine) {
		services := newMock()
		check(t, start(t, eng, services).Say(t.Context(), "acme", "chat", "request-1", "tabs"))
		time.Sleep(patience + time.Minute)
		check(t, services.update(func(b *books) {
			if charged, refunded, posts := b.account("acme"); charged != 4 || refunded != 4 || posts != 0 {
				t.Errorf("%d credits charged and %d refunded for %d posts", charged, refunded, posts)
			}
		}))
	})
}

// A question comes while no worker runs, and after its chat has run out of patience. A new chat answers it.
func TestQuestionToAChatThatHasTimedOut(t *testing.T) {
	streamtest.Run(t, func(t *testing.T, eng *stream.Engine) {
		ctx, services := t.Context(), newMock()
		agent, err := Open(ctx, eng, services)
		check(t, err)
		stop := streamtest.Go(t, agent.Run)
		check(t, agent.Say(ctx, "acme", "chat", "request-1", "tabs"))
		check(t, agent.Approve(ctx, "chat", 1))
		time.Sleep(time.Minute)
		stop()

		time.Sleep(patience)
		check(t, agent.Say(ctx, "acme", "chat", "request-2", "spaces"))
		streamtest.Go(t, agent.Run)
		time.Sleep(time.Minute)
		if draft, _, err := agent.Draft(ctx, "chat"); !strings.Contains(draft, "spaces") {
			t.Errorf("the draft is %q: %v", draft, err)
		}
	})
}

// timedModel notes when the model is called about the topic "busy".
type timedModel struct {
	*mock
	mu    sync.Mutex
	times []time.Time
}

func (m *timedModel) Complete(ctx context.Context, prompt string) (string, error) {
	if strings.Contains(prompt, "busy") {
		m.mu.Lock()
		m.times = append(m.times, time.Now())
		m.mu.Unlock()
	}
	return m.mock.Complete(ctx, prompt)
}

func TestBusyTenantKeepsItsRateAndDelaysNoOther(t *testing.T) {
	streamtest.Run(t, func(t *testing.T, eng *stream.Engine) {
		ctx, model := t.Context(), &timedModel{mock: newMock()}
		agent := start(t, eng, model)
		for i := range 50 {
			check(t, agent.Say(ctx, "acme", fmt.Sprint("chat-", i), "request-1", "busy"))
		}
		check(t, agent.Say(ctx, "globex", "quiet", "request-1", "tabs"))
		time.Sleep(5 * time.Second)
		if _, ok, err := agent.Draft(ctx, "quiet"); !ok {
			t.Errorf("the quiet tenant has no draft: %v", err)
		}

		time.Sleep(time.Hour)
		model.mu.Lock()
		defer model.mu.Unlock()
		if len(model.times) < 4*50 {
			t.Errorf("only %d calls", len(model.times))
		}
		for i := 1; i < len(model.times); i++ {
			if gap := model.times[i].Sub(model.times[i-1]); gap < time.Second/callsPerSecond {
				t.Fatalf("call %d came %v after the one before", i, gap)
			}
		}
	})
}
