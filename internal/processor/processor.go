package processor

import (
	"context"
	"errors"
	"sync"

	"github.com/runnelmq/runnel/internal/client"
	"github.com/runnelmq/runnel/internal/internals"
	"github.com/runnelmq/runnel/internal/processor/fault"
	"github.com/runnelmq/runnel/internal/processor/instance"
	"github.com/runnelmq/runnel/internal/processor/owner"
	"github.com/runnelmq/runnel/stream"
)

// Processor is state.Processor.
type Processor struct {
	host   *host
	writer *owner.Writer
	mu     struct {
		sync.Mutex
		program   *owner.Program // for the next call of Run
		mistakes  []error
		isRunning bool
	}
}

// Config has the fields of state.Config, which is valid and has its defaults.
type Config = instance.Config

// Instance returns what the processor shares with its other shards.
func (p *Processor) Instance() *instance.Instance { return p.host.Instance }

// New returns a processor that does nothing before Run.
func New(c stream.Client, config Config) *Processor {
	return newProcessor(newHost(instance.New(c, config).Shared))
}

func newProcessor(h *host) *Processor {
	p := &Processor{host: h, writer: owner.NewWriter(h.Host)}
	p.mu.program = owner.NewProgram(h.Host)
	return p
}

// Run is state.Processor.Run.
func (p *Processor) Run(ctx context.Context) error {
	if p.host.Shard.IsOfMany() {
		return fault.Invalid("a shard does not run by itself; call Run of its Shards")
	}
	if p.host.Config.ReadOnly {
		return p.runAs(ctx, p, func(r *run) error { return p.serveReader(ctx, r) })
	}
	return p.runAs(ctx, p, func(r *run) error { return r.serve(ctx) })
}

// runAs calls serve, and shows an instance to the client meanwhile. One that has failed stays there.
func (p *Processor) runAs(ctx context.Context, shown client.Processor, serve func(*run) error) (err error) {
	r, err := p.beginRun()
	if err != nil {
		p.host.Logger.Error("processor does not run", "error", err) // go p.Run(ctx) drops the error
		return err
	}
	instances := internals.ProcessorsOf(p.host.Client)
	instances.Add(p.host.Config.Name, shown)

	err = fault.ErrExited
	defer func() {
		if ctx.Err() != nil || errors.Is(err, stream.ErrClosed) {
			instances.Remove(p.host.Config.Name, shown)
		} else {
			p.host.Logger.Error("processor has stopped", "error", err)
		}
		p.endRun(err)
	}()
	return serve(r)
}

func (p *Processor) beginRun() (*run, error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.mu.isRunning {
		return nil, fault.Invalid("processor %s is running already; each instance needs a call of New", p.host.Config.Name)
	}
	if err := errors.Join(p.mu.mistakes...); err != nil {
		p.host.Monitor.RefuseRun(err)
		return nil, err
	}
	p.mu.isRunning = true
	r := &run{host: p.host, program: p.mu.program.Clone(), writer: p.writer}
	p.host.Monitor.BeginRun(r.program.Outline())
	return r, nil
}

func (p *Processor) endRun(err error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.mu.isRunning = false
	p.host.Monitor.EndRun(err)
}

// Update is state.Processor.Update.
func (p *Processor) Update(ctx context.Context, fn func(context.Context, *owner.Call) error) error {
	if err := p.host.checkWriter(ctx, "Update"); err != nil {
		return err
	}
	return p.writer.Update(ctx, fn)
}
