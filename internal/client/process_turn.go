package client

import (
	"context"
	"maps"
	"slices"
	"time"

	"github.com/runnelmq/runnel/internal/kafka"
)

// Turns is a *bound.Turns, whose package imports this one.
type Turns interface {
	Refused() []string
	NewlyRefused() []string
	Await(ctx context.Context, limit time.Duration, topics ...string) bool
	Done(topics ...string)
}

// While Process waits for its turn, it polls again after longestTurnWait, or after 1/turnWaitsPerPoll of MaxPollInterval. That keeps it in
// its group, and lets other partitions go on, whose output may have room.
const (
	longestTurnWait  = 5 * time.Second
	turnWaitsPerPoll = 20
)

// refusedInput is the records whose output a bound has refused. It is zero if there are none.
type refusedInput struct {
	partitions map[kafka.TopicPartition]refusedRecords
	turnIn     []string // the outputs in which the current transaction has its turn
}

// refusedRecords are the records at which a partition stands.
type refusedRecords struct {
	first   int64
	outputs []string
	// wasAlone says that the transaction had no other partition. Otherwise the refused output may have been another's.
	wasAlone bool
}

// of returns the outputs that have refused records of an input. isRepeat reports whether they would refuse it again.
func (r *refusedInput) of(input Spans) (outputs []string, isRepeat bool) {
	count := 0
	for tp, span := range input {
		if refused, ok := r.partitions[tp]; ok && refused.first == span.First {
			count++
			outputs = union(outputs, refused.outputs)
			isRepeat = isRepeat || refused.wasAlone
		}
	}
	return outputs, isRepeat || (count > 1 && count == len(input))
}

func union(a, b []string) []string {
	return slices.Compact(slices.Sorted(slices.Values(slices.Concat(a, b))))
}

// noteRefusal notes the current input, and takes a place in the line.
func (p *Process) noteRefusal(ctx context.Context) {
	r := &p.refused
	if r.partitions == nil {
		r.partitions = map[kafka.TopicPartition]refusedRecords{}
	}
	outputs := union(p.Turns.NewlyRefused(), r.turnIn)
	input := p.Driver.Input()
	for tp, span := range input {
		r.partitions[tp] = refusedRecords{first: span.First, outputs: outputs, wasAlone: len(input) == 1}
	}
	p.Turns.Await(ctx, 0, outputs...)
}

// awaitTurn reports whether the current input should get a transaction. If that would only be refused again, it first waits for a while.
func (p *Process) awaitTurn(ctx context.Context) bool {
	r := &p.refused
	if r.partitions == nil {
		return true
	}
	assignment := p.Driver.Assignment()
	hasLeft := func(tp kafka.TopicPartition) bool { return !slices.Contains(assignment, tp) }
	if slices.ContainsFunc(slices.Collect(maps.Keys(r.partitions)), hasLeft) { // the records that need the room may be another member's now
		p.forgetRefusals()
		return true
	}

	outputs, isRepeat := r.of(p.Driver.Input())
	var limit time.Duration // other input only keeps the place from lapsing
	if isRepeat {
		limit = min(longestTurnWait, p.MaxPollInterval/turnWaitsPerPoll)
	}
	r.turnIn = nil
	if !p.Turns.Await(ctx, limit, outputs...) {
		return !isRepeat
	}
	r.turnIn = outputs
	return true
}

// endTurn follows a commit. A turn lasts for one.
func (p *Process) endTurn() {
	r := &p.refused
	if r.partitions == nil {
		return
	}
	p.Turns.Done(r.turnIn...)
	for tp := range p.Driver.Input() {
		delete(r.partitions, tp)
	}
	if len(r.partitions) == 0 {
		p.forgetRefusals()
	}
}

func (p *Process) forgetRefusals() {
	p.refused = refusedInput{}
	p.Turns.Done(p.Turns.Refused()...)
}
