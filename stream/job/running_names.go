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
	running []*namedStep // in the order in which they began
}

type namedStep struct {
	name string
	// goroutine is not set for a step that began while no other ran. That is the usual case, and to find a goroutine's number is slow.
	goroutine usercode.Mark
}

// stepNameKey marks the context of a step's function with the name of the innermost step.
type stepNameKey struct{ of *stepNames }

// enter notes a step that the calling goroutine is about to run, and returns its context. Call leave when it has ended.
func (s *stepNames) enter(ctx context.Context, name string) (_ context.Context, leave func()) {
	step := &namedStep{name: name}
	s.mu.Lock()
	defer s.mu.Unlock()
	if len(s.running) > 0 {
		step.goroutine.TrySet()
	}
	s.running = append(s.running, step)
	return context.WithValue(ctx, stepNameKey{s}, step), func() {
		s.mu.Lock()
		defer s.mu.Unlock()
		s.running = slices.DeleteFunc(s.running, func(other *namedStep) bool { return other == step })
	}
}

// Current returns the name of the innermost step that the calling goroutine runs, or else that of the step from which ctx is derived,
// or else "".
func (s *stepNames) Current(ctx context.Context) string {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, step := range slices.Backward(s.running) {
		// Only the first step can lack a mark. If the caller is in a step, and in none of the later ones, it is in that one.
		if step.goroutine.IsCurrent() || (!step.goroutine.IsSet() && usercode.CalledBy(stepFunction)) {
			return step.name
		}
	}
	if step, ok := ctx.Value(stepNameKey{s}).(*namedStep); ok {
		return step.name
	}
	return ""
}
