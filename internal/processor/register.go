package processor

import (
	"github.com/runnelmq/runnel/internal/processor/owner"
	"github.com/runnelmq/runnel/internal/processor/tables"
)

// HandleInput registers the handler of a topic.
func (p *Processor) HandleInput(topic string, input owner.Input) {
	p.register(func(next *owner.Program) error { return next.AddInput(topic, input) })
}

// Follow registers the topic of a lookup.
func (p *Processor) Follow(topic string) {
	p.register(func(next *owner.Program) error { return next.AddLookup(topic) })
}

// HandleDue registers the handler of the windows or the timers of a name.
func (p *Processor) HandleDue(handled tables.Handled, handle owner.DueHandler) {
	p.register(func(next *owner.Program) error { return next.AddDue(handled, handle) })
}

// Refuse notes a mistake in a registration, which Run returns. It ignores nil.
func (p *Processor) Refuse(mistake error) {
	if mistake != nil {
		p.register(func(*owner.Program) error { return mistake })
	}
}

func (p *Processor) register(add func(*owner.Program) error) {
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
