package job

import (
	"context"
	"slices"
	"sync"

	"github.com/runnelmq/runnel/internal/base/usercode"
)

// stepNames knows the steps whose functions are running in an attempt, so that outbox.Once can tell which of them calls it. The context
// alone cannot tell: OnceStatement has none, and a step may use that of its handler.
type stepNames struct {
	mu      sync.Mutex
	running []*stepContext // in the order in which they began
}

// stepContext is the context of a step's function.
type stepContext struct {
	context.Context
	call *call
	// goroutine is not set for a step that began while no other ran. That is the usual case, and to find a goroutine's number is slow.
	goroutine usercode.Mark
}

// stepNameKey finds the context of the innermost step of an attempt.
type stepNameKey struct{ of *stepNames }

func (s *stepContext) Value(key any) any {
	switch key {
	case stepKey{}:
		return s.call.outermost()
	case stepNameKey{&s.call.steps}:
		return s
	}
	return s.Context.Value(key)
}

// enter notes a step that the calling goroutine is about to run. Call leave when it has ended.
func (s *stepNames) enter(step *stepContext) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if len(s.running) > 0 {
		step.goroutine.TrySet()
	}
	s.running = append(s.running, step)
}

func (s *stepNames) leave(step *stepContext) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.running = slices.DeleteFunc(s.running, func(other *stepContext) bool { return other == step })
}

// Current returns the name of the innermost step that the calling goroutine runs, or else that of the step from which ctx is derived,
// or else "".
func (r *handlerRun) Current(ctx context.Context) string {
	a := r.calls.Load()
	if a == nil {
		return ""
	}
	s := &a.steps
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, step := range slices.Backward(s.running) {
		// Only the first step can lack a mark. If the caller is in a step, and in none of the later ones, it is in that one.
		if step.goroutine.IsCurrent() || (!step.goroutine.IsSet() && usercode.CalledBy(stepFunction)) {
			return step.call.name
		}
	}
	if step, ok := ctx.Value(stepNameKey{s}).(*stepContext); ok {
		return step.call.name
	}
	return ""
}
