package status

import (
	"cmp"
	"context"
	"fmt"

	"github.com/runnelmq/runnel/internal/base/chans"
	"github.com/runnelmq/runnel/internal/processor/fault"
	"github.com/runnelmq/runnel/internal/processor/follower"
	"github.com/runnelmq/runnel/internal/processor/poll"
)

// Await waits until Run runs and isReady returns true. isReady is called with the lock held, and must not change or keep its argument.
// Errors: those of Run and of ctx.
func (m *Monitor) Await(ctx context.Context, isReady func(s *Status) bool) error {
	for {
		m.mu.Lock()
		s := &m.mu.status
		ended, isRunning := s.Ended, s.Program != nil
		if ended != nil || (isRunning && isReady(s)) {
			m.mu.Unlock()
			return ended
		}
		changed := m.mu.changed.Next()
		m.mu.Unlock()
		if err := chans.Await(ctx, changed); err != nil && !isRunning {
			return fmt.Errorf("processor %s is waiting for a call of Run: %w", m.name, err)
		} else if err != nil {
			return err
		}
	}
}

// AwaitLoaded is Await for a caller that needs the caches. If one of the monitor's obstacles keeps them from loading, that is the
// error, since Run waits for an operator then.
func (m *Monitor) AwaitLoaded(ctx context.Context, isReady func(s *Status) bool) error {
	var obstacle error
	err := m.Await(ctx, func(s *Status) bool {
		if isReady(s) {
			return true
		}
		for _, failure := range []error{s.Failure, s.LookupsFailure, s.GroupFailure} {
			if s.IsLoading() && fault.IsAny(failure, m.obstacles...) {
				obstacle = fault.WithoutEffect(failure)
			}
		}
		return obstacle != nil
	})
	return cmp.Or(err, obstacle)
}

// AwaitProgram returns the program, once Run runs.
func (m *Monitor) AwaitProgram(ctx context.Context) (running *Program, _ error) {
	err := m.Await(ctx, func(s *Status) bool {
		running = s.Program
		return true
	})
	return running, err
}

// AwaitLookups returns when the lookups, if there are any, have all that was committed before the call. With shards, only the parent
// follows them.
func (m *Monitor) AwaitLookups(ctx context.Context) error {
	var asked *follower.Lookups
	var number int64
	return m.Await(ctx, func(s *Status) bool {
		if s.lookups == nil {
			return !s.Program.HasLookups()
		}
		if s.lookups != asked {
			asked = s.lookups
			number = asked.Ask()
		}
		return s.LookupsServed >= number
	})
}

// AwaitState returns a status that has a State, or that of a shard which has left the instance.
func (m *Monitor) AwaitState(ctx context.Context) (loaded Status, _ error) {
	err := m.AwaitLoaded(ctx, func(s *Status) bool {
		loaded = *s
		return s.State != nil || s.IsElsewhere()
	})
	return loaded, err
}

// AwaitRole returns a role that has not ended.
func (m *Monitor) AwaitRole(ctx context.Context) (r *Role, _ error) {
	err := m.AwaitLoaded(ctx, func(s *Status) bool {
		r = s.Role
		return r != nil && !r.HasEnded()
	})
	return r, err
}

// InRole calls fn with the present role, and a context that ends with it. If fn fails and the role has ended, it runs again in the next.
func (m *Monitor) InRole(outer context.Context, fn func(context.Context, *Role) error) error {
	for {
		r, err := m.AwaitRole(outer)
		if err != nil {
			return err
		}
		ctx, stop := poll.EndingWith(outer, r.ctx)
		err = fn(ctx, r)
		stop()
		if err == nil || outer.Err() != nil || !r.HasEnded() {
			return err
		}
	}
}
