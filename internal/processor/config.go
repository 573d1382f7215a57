package processor

import (
	"context"
	"fmt"
	"log/slog"
	"maps"
	"slices"
	"time"

	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/processor/form"
	"github.com/runnelmq/runnel/stream"
)

// Config has the fields of state.Config, which is valid and has its defaults.
type Config struct {
	Name        string
	Dir         string
	Idle        time.Duration
	MaxAttempts int
	Address     string
	Topic       stream.TopicConfig
	Producer    stream.ProducerConfig
	Logger      *slog.Logger
}

// StateTopic returns the name of the state topic, which is also the transactional id.
func (c *Config) StateTopic() string { return kafka.StateTopicPrefix + c.Name }

func (c *Config) deadTopic() string { return c.Name + kafka.DeadTopicSuffix }
func (c *Config) lateTopic() string { return c.Name + kafka.LateTopicSuffix }

// Decoder decodes a record of an input. It also returns the record's own time.
type Decoder func(r *stream.Record) (Decoded, time.Time, error)

// Decoded is a record together with its handler.
type Decoded interface {
	Handle(ctx context.Context, c *Call) error
}

// Due is a window that closes, or a timer that fires.
type Due struct {
	Key        string
	Start, End time.Time // of a timer, both are its time
	Value      []byte
}

// DueHandler handles the windows or the timers of one name.
type DueHandler func(ctx context.Context, c *Call, due Due) error

// handlers is what a program has registered.
type handlers struct {
	inputs  map[string]Decoder // by topic
	lookups map[string]bool    // by topic
	due     []dueHandler       // in the order of their registration
}

type dueHandler struct {
	kind   form.Kind
	name   string
	window Window // zero for a timer
	handle DueHandler
}

func (h handlers) clone() handlers {
	return handlers{maps.Clone(h.inputs), maps.Clone(h.lookups), slices.Clone(h.due)}
}

// Invalid returns an error that matches stream.ErrInvalidConfig.
func Invalid(format string, args ...any) error {
	return fmt.Errorf("%w: %s", stream.ErrInvalidConfig, fmt.Sprintf(format, args...))
}

// HandleInput registers the handler of a topic.
func (p *Processor) HandleInput(topic string, decode Decoder) {
	p.register(func(h *handlers) error {
		if err := p.checkSource(topic); err != nil {
			return err
		}
		if h.inputs[topic] != nil {
			return Invalid("input %s has a handler already", topic)
		}
		h.inputs[topic] = decode
		return nil
	})
}

// Follow registers the topic of a lookup.
func (p *Processor) Follow(topic string) {
	p.register(func(h *handlers) error {
		if err := p.checkSource(topic); err != nil {
			return err
		}
		h.lookups[topic] = true
		return nil
	})
}

func (p *Processor) checkSource(topic string) error {
	if err := kafka.CheckTopicName(topic); err != nil {
		return Invalid("the topic of an input or a lookup: %v", err)
	}
	if topic == p.config.StateTopic() {
		return Invalid("processor %s cannot read its own state topic", p.config.Name)
	}
	return nil
}

// HandleWindow registers the handler of the windows of a name.
func (p *Processor) HandleWindow(w Window, handle DueHandler) {
	p.register(func(h *handlers) error {
		if err := w.Validate(); err != nil {
			return err
		}
		return h.addDue(dueHandler{form.KindWindow, w.Name, w, handle})
	})
}

// HandleTimer registers the handler of the timers of a name.
func (p *Processor) HandleTimer(name string, handle DueHandler) {
	p.register(func(h *handlers) error {
		if err := checkName(form.KindTimer, name); err != nil {
			return err
		}
		return h.addDue(dueHandler{kind: form.KindTimer, name: name, handle: handle})
	})
}

func (h *handlers) addDue(added dueHandler) error {
	for _, other := range h.due {
		if other.kind == added.kind && other.name == added.name {
			return Invalid("%s has a handler already", describe(added.kind, added.name))
		}
	}
	h.due = append(h.due, added)
	return nil
}

// Refuse notes a mistake in a registration, which Run returns.
func (p *Processor) Refuse(mistake error) {
	p.register(func(*handlers) error { return mistake })
}

func (p *Processor) register(add func(*handlers) error) {
	p.mu.Lock()
	if err := add(&p.mu.handlers); err != nil {
		p.mu.mistakes = append(p.mu.mistakes, err)
	}
	isTooLate := p.mu.run != nil
	p.mu.Unlock()
	if isTooLate {
		p.logger.Error("Handle or Follow was called while the processor runs, and takes effect only at the next call of Run")
	}
}

func checkName(kind form.Kind, name string) error {
	if name == "" || len(name) > form.MaxName {
		return Invalid("the Name of a %s must have 1 to %d bytes, and has %d", nounOf(kind), form.MaxName, len(name))
	}
	return nil
}

func nounOf(kind form.Kind) string {
	switch kind {
	case form.KindWindow:
		return "window"
	case form.KindTimer:
		return "timer"
	}
	return "table"
}

// describe names a collection in messages.
func describe(kind form.Kind, name string) string { return nounOf(kind) + " " + kafka.Printable(name) }
