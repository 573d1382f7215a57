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
	spans   Spans
	hasTurn bool
}

// count returns how many partitions of an input begin with a refused record.
func (r *refusedInput) count(input Spans) (partitions int) {
	for tp, span := range input {
		if refused, ok := r.spans[tp]; ok && refused.First == span.First {
			partitions++
		}
	}
	return partitions
}

// noteRefusal notes the current input, and takes a place in the line.
func (p *Process) noteRefusal(ctx context.Context) {
	if p.refused.spans == nil {
		p.refused.spans = Spans{}
	}
	maps.Copy(p.refused.spans, p.Driver.Input())
	p.refused.hasTurn = p.Turns.Await(ctx, 0, p.Turns.Refused()...)
}

// awaitTurn reports whether the current input should get a transaction. If that would only be refused again, it first waits for a while.
func (p *Process) awaitTurn(ctx context.Context) bool {
	if p.refused.spans == nil {
		return true
	}
	assignment := p.Driver.Assignment()
	hasLeft := func(tp kafka.TopicPartition) bool { return !slices.Contains(assignment, tp) }
	if slices.ContainsFunc(slices.Collect(maps.Keys(p.refused.spans)), hasLeft) { // the records that need the room may be another member's now
		p.forgetRefusals()
		return true
	}

	input := p.Driver.Input()
	isRepeat := p.refused.count(input) == len(input)
	var limit time.Duration // other input only keeps the place from lapsing
	if isRepeat {
		limit = min(longestTurnWait, p.MaxPollInterval/turnWaitsPerPoll)
	}
	p.refused.hasTurn = p.Turns.Await(ctx, limit, p.Turns.Refused()...)
	return p.refused.hasTurn || !isRepeat
}

// endTurn follows a commit. A turn lasts for one.
func (p *Process) endTurn() {
	if p.refused.spans != nil && (p.refused.hasTurn || p.refused.count(p.Driver.Input()) > 0) {
		p.forgetRefusals()
	}
}

func (p *Process) forgetRefusals() {
	p.refused = refusedInput{}
	p.Turns.Done(p.Turns.Refused()...)
}
