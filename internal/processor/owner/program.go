package owner

import (
	"context"
	"maps"
	"slices"
	"time"

	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/processor/fault"
	"github.com/runnelmq/runnel/internal/processor/form"
	"github.com/runnelmq/runnel/internal/processor/instance"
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

// Program is what the application has registered. The copy that a call of Run has never changes.
type Program struct {
	name   string // of the processor
	schema tables.Schema
	inputs map[string]*Input // by topic
	due    map[dueName]DueHandler

	outline *status.Program // only in a clone
}

type dueName struct {
	kind form.Kind
	name string
}

// NewProgram returns a program in which nothing is registered.
func NewProgram(h *instance.Host) *Program {
	return &Program{
		name: h.Config.Name,
		schema: tables.Schema{
			StateTopic: h.Config.StateTopic(), Advice: h.Source.Advice(), Logger: h.Logger, Wall: h.Wall, Lookups: map[string]bool{},
			WarnOnce: h.Instance.WarnOnce,
		},
		inputs: map[string]*Input{}, due: map[dueName]DueHandler{},
	}
}

// Clone returns a copy that later registrations do not change, and that takes none itself.
func (p *Program) Clone() *Program {
	schema := p.schema
	schema.Lookups = maps.Clone(schema.Lookups)
	schema.Handled = slices.Clone(schema.Handled)
	clone := &Program{name: p.name, schema: schema, inputs: maps.Clone(p.inputs), due: maps.Clone(p.due)}
	clone.outline = clone.newOutline()
	return clone
}

// ReadsSameAs reports whether two programs have the same inputs and lookups.
func (p *Program) ReadsSameAs(other *Program) bool {
	hasSameInputs := maps.EqualFunc(p.inputs, other.inputs, func(_, _ *Input) bool { return true })
	return hasSameInputs && maps.Equal(p.schema.Lookups, other.schema.Lookups)
}

// Outline returns what the status shows of a program that Clone has returned.
func (p *Program) Outline() *status.Program { return p.outline }

func (p *Program) newOutline() *status.Program {
	outline := &status.Program{Inputs: slices.Sorted(maps.Keys(p.inputs)), Schema: &p.schema}
	for _, topic := range outline.Inputs {
		if p.inputs[topic].Misplaced == HandleMisplaced {
			outline.Unplaced = append(outline.Unplaced, topic)
		}
	}
	return outline
}

// AddInput registers the handler of a topic.
func (p *Program) AddInput(topic string, input Input) error {
	if err := p.checkSource(topic); err != nil {
		return err
	}
	if p.inputs[topic] != nil {
		return fault.Invalid("input %s has a handler already", topic)
	}
	if input.MaxDelay < 0 {
		return fault.Invalid("MaxDelay of input %s is %v", topic, input.MaxDelay)
	}
	if input.Misplaced < WaitIfMisplaced || input.Misplaced > HandleMisplaced {
		return fault.Invalid("Misplaced of input %s is %d", topic, input.Misplaced)
	}
	input.rank = len(p.inputs)
	p.inputs[topic] = &input
	return nil
}

// AddLookup registers the topic of a lookup.
func (p *Program) AddLookup(topic string) error {
	if err := p.checkSource(topic); err != nil {
		return err
	}
	p.schema.Lookups[topic] = true
	return nil
}

func (p *Program) checkSource(topic string) error {
	if err := kafka.CheckTopicName(topic); err != nil {
		return fault.Invalid("the topic of an input or a lookup: %v", err)
	}
	if topic == p.schema.StateTopic {
		return fault.Invalid("processor %s cannot read its own state topic", p.name)
	}
	return nil
}

// AddDue registers the handler of the windows or the timers of a name.
func (p *Program) AddDue(handled tables.Handled, handle DueHandler) error {
	if err := handled.Validate(); err != nil {
		return err
	}
	name := dueName{handled.Kind, handled.Name}
	if p.due[name] != nil {
		return fault.Invalid("%s has a handler already", &handled)
	}
	p.due[name] = handle
	p.schema.AddHandled(handled)
	return nil
}
