package task

import (
	"context"
	"errors"
	"sync"

	"github.com/runnelmq/runnel/internal/client"
	"github.com/runnelmq/runnel/internal/internals"
	"github.com/runnelmq/runnel/internal/processor/fault"
	"github.com/runnelmq/runnel/internal/processor/instance"
	"github.com/runnelmq/runnel/internal/processor/owner"
	"github.com/runnelmq/runnel/internal/processor/tables"
	"github.com/runnelmq/runnel/stream"
)

// Registry has what the application has registered, and lets one call of Run use it at a time. It is safe for concurrent use.
type Registry struct {
	host *instance.Host
	mu   struct {
		sync.Mutex
		program   *owner.Program // for the next call of Run
		mistakes  []error
		isRunning bool
	}
}

// NewRegistry returns an empty registry, whose runs show on the host's monitor.
func NewRegistry(h *instance.Host) *Registry {
	r := &Registry{host: h}
	r.mu.program = owner.NewProgram(h)
	return r
}

// Instance returns the instance for which the program is registered.
func (r *Registry) Instance() *instance.Instance { return r.host.Instance }

// HandleInput registers the handler of a topic.
func (r *Registry) HandleInput(topic string, input owner.Input) {
	r.register(func(next *owner.Program) error { return next.AddInput(topic, input) })
}

// Follow registers the topic of a lookup.
func (r *Registry) Follow(topic string) {
	r.register(func(next *owner.Program) error { return next.AddLookup(topic) })
}

// HandleDue registers the handler of the windows or the timers of a name.
func (r *Registry) HandleDue(handled tables.Handled, handle owner.DueHandler) {
	r.register(func(next *owner.Program) error { return next.AddDue(handled, handle) })
}

// Refuse notes a mistake in a registration, which Run returns. It ignores nil.
func (r *Registry) Refuse(mistake error) {
	if mistake != nil {
		r.register(func(*owner.Program) error { return mistake })
	}
}

// Adopt replaces what is registered by a program that no longer changes.
func (r *Registry) Adopt(program *owner.Program) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.mu.program = program
}

func (r *Registry) register(add func(*owner.Program) error) {
	r.mu.Lock()
	if err := add(r.mu.program); err != nil {
		r.mu.mistakes = append(r.mu.mistakes, err)
	}
	isTooLate := r.mu.isRunning
	r.mu.Unlock()
	if isTooLate {
		r.host.Logger.Error("Handle or Follow was called while the processor runs, and takes effect only at the next call of Run")
	}
}

// RunAs calls serve between BeginRun and EndRun, and lists shown among the client's processors meanwhile. One that has failed stays
// there, so that the metrics tell why.
func (r *Registry) RunAs(ctx context.Context, shown client.Processor, serve func(*owner.Program) error) (err error) {
	program, err := r.BeginRun()
	if err != nil {
		r.host.Logger.Error("processor does not run", "error", err) // go p.Run(ctx) drops the error
		return err
	}
	instances := internals.ProcessorsOf(r.host.Client)
	instances.Add(r.host.Config.Name, shown)

	err = fault.ErrExited // unless serve returns
	defer func() {
		if ctx.Err() != nil || errors.Is(err, stream.ErrClosed) {
			instances.Remove(r.host.Config.Name, shown)
		} else {
			r.host.Logger.Error("processor has stopped", "error", err)
		}
		r.EndRun(err)
	}()
	return serve(program)
}

// BeginRun returns a copy of the program. It fails if a run is under way, or a registration had a mistake.
func (r *Registry) BeginRun() (*owner.Program, error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.mu.isRunning {
		return nil, fault.Invalid("processor %s is running already; each instance needs a call of New", r.host.Config.Name)
	}
	if err := errors.Join(r.mu.mistakes...); err != nil {
		r.host.Monitor.RefuseRun(err)
		return nil, err
	}
	r.mu.isRunning = true
	program := r.mu.program.Clone()
	r.host.Monitor.BeginRun(program.Outline())
	return program, nil
}

// EndRun gives the error of a run to all callers, and allows the next run.
func (r *Registry) EndRun(err error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.mu.isRunning = false
	r.host.Monitor.EndRun(err)
}
