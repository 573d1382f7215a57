package processor

import (
	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/processor/fault"
	"github.com/runnelmq/runnel/internal/processor/tables"
)

// HandleInput registers the handler of a topic.
func (p *Processor) HandleInput(topic string, input Input) {
	p.register(func(next *program) error {
		if err := p.checkSource(topic); err != nil {
			return err
		}
		if next.inputs[topic] != nil {
			return fault.Invalid("input %s has a handler already", topic)
		}
		if input.MaxDelay < 0 {
			return fault.Invalid("MaxDelay of input %s is %v", topic, input.MaxDelay)
		}
		if input.Misplaced < WaitIfMisplaced || input.Misplaced > HandleMisplaced {
			return fault.Invalid("Misplaced of input %s is %d", topic, input.Misplaced)
		}
		input.rank = len(next.inputs)
		next.inputs[topic] = &input
		return nil
	})
}

// Follow registers the topic of a lookup.
func (p *Processor) Follow(topic string) {
	p.register(func(next *program) error {
		if err := p.checkSource(topic); err != nil {
			return err
		}
		next.schema.Lookups[topic] = true
		return nil
	})
}

func (p *Processor) checkSource(topic string) error {
	if err := kafka.CheckTopicName(topic); err != nil {
		return fault.Invalid("the topic of an input or a lookup: %v", err)
	}
	if topic == p.host.Config.StateTopic() {
		return fault.Invalid("processor %s cannot read its own state topic", p.host.Config.Name)
	}
	return nil
}

// HandleDue registers the handler of the windows or the timers of a name.
func (p *Processor) HandleDue(handled tables.Handled, handle DueHandler) {
	p.register(func(next *program) error {
		if err := handled.Validate(); err != nil {
			return err
		}
		name := dueName{handled.Kind, handled.Name}
		if next.due[name] != nil {
			return fault.Invalid("%s has a handler already", &handled)
		}
		next.due[name] = handle
		next.schema.Handled = append(next.schema.Handled, handled)
		return nil
	})
}

// Refuse notes a mistake in a registration, which Run returns. It ignores nil.
func (p *Processor) Refuse(mistake error) {
	if mistake != nil {
		p.register(func(*program) error { return mistake })
	}
}

func (p *Processor) register(add func(*program) error) {
	p.mu.Lock()
	if err := add(p.mu.program); err != nil {
		p.mu.mistakes = append(p.mu.mistakes, err)
	}
	isTooLate := p.mu.isRunning
	p.mu.Unlock()
	if isTooLate {
		p.host.Logger.Error("Handle or Follow was called while the processor runs, and takes effect only at the next call of Run")
	}
}
