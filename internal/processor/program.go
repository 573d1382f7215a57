package processor

import (
	"context"
	"maps"
	"slices"
	"time"

	"github.com/runnelmq/runnel/internal/processor/form"
	"github.com/runnelmq/runnel/internal/processor/status"
	"github.com/runnelmq/runnel/internal/processor/tables"
	"github.com/runnelmq/runnel/stream"
)

// Input says how to read a topic.
type Input struct {
	// Prepare does the part of Decode that runs no code of the application, on any goroutine. It may be nil, and may return nil.
	Prepare func(r *stream.Record) Decoded
	// Decode decodes a record, given the result of Prepare or nil. It also returns the result of state.Input.Time, or zero.
	Decode    func(r *stream.Record, prepared Decoded) (Decoded, time.Time, error)
	HasTime   bool // state.Input.Time is set
	MaxDelay  time.Duration
	Misplaced Misplaced
	Keyless   bool

	rank int // in the order of registration
}

// Decoded is a record together with its handler.
type Decoded interface {
	Handle(ctx context.Context, c *Call) error
}

// DueHandler handles the windows or the timers of one name.
type DueHandler func(ctx context.Context, c *Call, due tables.Due) error

// program is what the application has registered. The copy that a call of Run has never changes.
type program struct {
	schema tables.Schema
	inputs map[string]*Input // by topic
	due    map[dueName]DueHandler
}

type dueName struct {
	kind form.Kind
	name string
}

func newProgram(h *host) *program {
	return &program{
		schema: tables.Schema{
			StateTopic: h.Config.StateTopic(), Advice: h.Source.Advice(), Logger: h.Logger, Wall: h.Wall, Lookups: map[string]bool{},
			Audit: h.Audit(),
		},
		inputs: map[string]*Input{}, due: map[dueName]DueHandler{},
	}
}

func (p *program) clone() *program {
	schema := p.schema
	schema.Lookups = maps.Clone(schema.Lookups)
	schema.Handled = slices.Clone(schema.Handled)
	return &program{schema, maps.Clone(p.inputs), maps.Clone(p.due)}
}

// readsSameAs reports whether two programs have the same inputs and lookups.
func (p *program) readsSameAs(other *program) bool {
	hasSameInputs := maps.EqualFunc(p.inputs, other.inputs, func(_, _ *Input) bool { return true })
	return hasSameInputs && maps.Equal(p.schema.Lookups, other.schema.Lookups)
}

// outline returns what the status shows of the program.
func (p *program) outline() *status.Program {
	outline := &status.Program{Inputs: slices.Sorted(maps.Keys(p.inputs)), Schema: &p.schema}
	for _, topic := range outline.Inputs {
		if p.inputs[topic].Misplaced == HandleMisplaced {
			outline.Unplaced = append(outline.Unplaced, topic)
		}
	}
	return outline
}

func (p *program) hasLookups() bool  { return len(p.schema.Lookups) > 0 }
func (p *program) hasHandlers() bool { return len(p.inputs) > 0 || len(p.due) > 0 }
