package client

import (
	"context"
	"slices"
	"sync"
)

// Processor is an instance of a processor of package state, as its client sees it. M is stream.ProcessorMetrics, which this package
// cannot import.
type Processor[M any] interface {
	// Metrics may send a request, which ctx limits.
	Metrics(ctx context.Context) M
	// Settle waits until the instance has committed what it has done so far. It returns an error if the instance is loading, or if
	// something is due.
	Settle(ctx context.Context) (Settlement, error)
	IsOwner() bool
	// HasEnded reports whether Run has returned.
	HasEnded() bool
}

// Settlement says how far an instance of a processor has come.
type Settlement struct {
	Checkpoint int64 // the number of the last one that its views see
	Fired      int64 // windows that it has closed, and timers that it has fired
}

// Processors holds the processors that run with a client, and those that have ended with an error. The zero value is empty. It is safe
// for concurrent use.
type Processors[M any] struct {
	mu     sync.Mutex
	byName map[string][]Processor[M]
}

// Add notes an instance, in place of those of its name that have ended.
func (ps *Processors[M]) Add(name string, p Processor[M]) {
	ps.mu.Lock()
	defer ps.mu.Unlock()
	if ps.byName == nil {
		ps.byName = map[string][]Processor[M]{}
	}
	others := slices.DeleteFunc(ps.byName[name], func(other Processor[M]) bool { return other == p || other.HasEnded() })
	ps.byName[name] = append(others, p)
}

// Remove undoes Add.
func (ps *Processors[M]) Remove(name string, p Processor[M]) {
	ps.mu.Lock()
	defer ps.mu.Unlock()
	ps.byName[name] = slices.DeleteFunc(ps.byName[name], func(other Processor[M]) bool { return other == p })
	if len(ps.byName[name]) == 0 {
		delete(ps.byName, name)
	}
}

// Named returns the instances of a name.
func (ps *Processors[M]) Named(name string) []Processor[M] {
	ps.mu.Lock()
	defer ps.mu.Unlock()
	return slices.Clone(ps.byName[name])
}

// Metrics returns the figures by name, or nil if there are none. Of several instances with one name, the owner's count.
func (ps *Processors[M]) Metrics(ctx context.Context) map[string]M {
	chosen := map[string]Processor[M]{}
	ps.mu.Lock()
	for name, instances := range ps.byName {
		chosen[name] = instances[max(slices.IndexFunc(instances, Processor[M].IsOwner), 0)]
	}
	ps.mu.Unlock()

	if len(chosen) == 0 {
		return nil
	}
	all := make(map[string]M, len(chosen))
	for name, p := range chosen {
		all[name] = p.Metrics(ctx)
	}
	return all
}
