package client

import (
	"context"
	"slices"
	"sync"

	"github.com/runnelmq/runnel/internal/kafka"
)

// Processor is an instance of a processor of package state, as its client sees it. See also ProcessorMetrics.
type Processor interface {
	// Settle waits until the instance has committed what it has done so far. It returns an error if the instance is loading, or if
	// something is due.
	Settle(ctx context.Context) (Settlement, error)
	// Explain returns why the instance is not processing a partition's records, or "". Each clause begins with a semicolon.
	Explain(tp kafka.TopicPartition) string
	IsOwner() bool
	// HasEnded reports whether Run has returned.
	HasEnded() bool
}

// Settlement says how far an instance of a processor has come.
type Settlement struct {
	Checkpoints map[int]int64 // by shard, the number of the last checkpoint that its views see
	Fired       int64         // windows that it has closed, and timers that it has fired
}

// Processors holds the processors that run with a client, and those that have ended with an error. The zero value is empty. It is safe
// for concurrent use.
type Processors struct {
	mu     sync.Mutex
	byName map[string][]Processor

	copies   StateCopies // nil until they are needed
	isClosed bool
}

// StateCopies are the temporary copies of states through which the command and the page look at processors that run elsewhere.
type StateCopies interface{ Close() }

// Copies returns the client's copies, which the first call creates. It returns nil after CloseCopies.
func (ps *Processors) Copies(create func() StateCopies) StateCopies {
	ps.mu.Lock()
	defer ps.mu.Unlock()
	if ps.copies == nil && !ps.isClosed {
		ps.copies = create()
	}
	return ps.copies
}

// CloseCopies removes the copies. The client calls it when it closes.
func (ps *Processors) CloseCopies() {
	ps.mu.Lock()
	copies := ps.copies
	ps.copies, ps.isClosed = nil, true
	ps.mu.Unlock()
	if copies != nil {
		copies.Close()
	}
}

// Add registers an instance, and drops the instances of the same name that have ended.
func (ps *Processors) Add(name string, p Processor) {
	ps.mu.Lock()
	defer ps.mu.Unlock()
	if ps.byName == nil {
		ps.byName = map[string][]Processor{}
	}
	others := slices.DeleteFunc(ps.byName[name], func(other Processor) bool { return other == p || other.HasEnded() })
	ps.byName[name] = append(others, p)
}

// Remove undoes Add.
func (ps *Processors) Remove(name string, p Processor) {
	ps.mu.Lock()
	defer ps.mu.Unlock()
	ps.byName[name] = slices.DeleteFunc(ps.byName[name], func(other Processor) bool { return other == p })
	if len(ps.byName[name]) == 0 {
		delete(ps.byName, name)
	}
}

// Named returns the instances of a name.
func (ps *Processors) Named(name string) []Processor {
	ps.mu.Lock()
	defer ps.mu.Unlock()
	return slices.Clone(ps.byName[name])
}

// Explain is Processor.Explain for the instances of a name. If one of them is the owner, the others do not count.
func (ps *Processors) Explain(name string, tp kafka.TopicPartition) string {
	instances := ps.Named(name)
	if len(instances) == 0 {
		return ""
	}
	return ownerOrFirst(instances).Explain(tp)
}

func ownerOrFirst(instances []Processor) Processor {
	return instances[max(slices.IndexFunc(instances, Processor.IsOwner), 0)]
}

// ExplainProcessor returns a phrase, to be printed after the owner's name, that says what the owner of a processor does with a
// partition. A processor without inputs subscribes to its topic of late records, which stays empty.
func ExplainProcessor(name string, tp kafka.TopicPartition) string {
	if tp.Topic == name+kafka.LateTopicSuffix {
		return "has it only to be the owner of a processor without inputs"
	}
	return "reads it as a processor"
}

// ProcessorMetrics returns the metrics of each processor by name, or nil if there are none. If several instances have the same
// name, the owner's metrics are used. M is stream.ProcessorMetrics, which this package cannot import. ctx limits the requests for
// the lag.
func ProcessorMetrics[M any](ctx context.Context, ps *Processors) map[string]M {
	chosen := map[string]Processor{}
	ps.mu.Lock()
	for name, instances := range ps.byName {
		chosen[name] = ownerOrFirst(instances)
	}
	ps.mu.Unlock()

	if len(chosen) == 0 {
		return nil
	}
	all := make(map[string]M, len(chosen))
	for name, p := range chosen {
		all[name] = p.(interface{ Metrics(context.Context) M }).Metrics(ctx)
	}
	return all
}

// ProcessorReader says for which processor a consumer without a group reads. The test kit's history has no other way to tell.
// On a read-only engine, such a consumer stops at a transaction that a crash has left open; see log.MarkerFilter.PresumesAborts.
type ProcessorReader struct {
	Name string // of the processor
	// Term distinguishes the readers of the inputs from each other. It is 0 for a reader of the state or of lookups.
	Term uint64
}

type processorReaderKey struct{}

// Mark returns the context with which to open the consumer, and to add its offsets to a transaction.
func (r ProcessorReader) Mark(ctx context.Context) context.Context {
	return context.WithValue(ctx, processorReaderKey{}, r)
}

// ProcessorReaderOf returns the mark of a context, or zero. ctx may be nil.
func ProcessorReaderOf(ctx context.Context) (r ProcessorReader) {
	if ctx != nil {
		r, _ = ctx.Value(processorReaderKey{}).(ProcessorReader)
	}
	return r
}
