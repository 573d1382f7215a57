package processor

import (
	"context"
	"errors"
	"fmt"

	"github.com/runnelmq/runnel/internal/processor/fault"
	"github.com/runnelmq/runnel/internal/processor/status"
	"github.com/runnelmq/runnel/internal/processor/unread"
	"github.com/runnelmq/runnel/stream"
)

// Send is state.Input.Send for a record that is encoded.
func (p *Processor) Send(ctx context.Context, r *stream.Record) (stream.Receipt, error) {
	if err := p.host.checkWriter(ctx, "Send"); err != nil {
		return stream.Receipt{}, err
	}
	if family := p.host.family; family != nil {
		p = family.shards[family.IndexOf(string(r.Key))]
	}
	var sender stream.Producer
	isDrained := false
	if err := p.host.Monitor.Await(ctx, func(s *status.Status) bool {
		sender = s.Sender
		isDrained = s.IsDrained()
		return sender != nil
	}); err != nil {
		return stream.Receipt{}, err
	}
	if isDrained {
		return stream.Receipt{}, fault.ErrDrained
	}
	receipt, err := sender.ProduceSync(ctx, r)
	if errors.Is(err, stream.ErrUnknownTopic) {
		err = fmt.Errorf("%w; Run creates only the topics of inputs that have a call of Handle", err)
	}
	return receipt, err
}

// Wait is state.Processor.Wait.
func (p *Processor) Wait(ctx context.Context, receipt stream.Receipt) error {
	if err := p.host.CheckCaller(ctx, "Wait"); err != nil {
		return err
	}
	if receipt.Offset < 0 {
		return fault.Invalid("the receipt has no offset, as after AcksNone")
	}
	if family := p.host.family; family != nil {
		p = family.ofPartition(receipt.Partition)
	}
	return p.host.inRole(ctx, func(ctx context.Context, r *role) error {
		if r.parts != nil {
			return r.parts.whole.Wait(ctx, receipt)
		}
		return p.wait(ctx, receipt, r)
	})
}

func (p *Processor) wait(ctx context.Context, receipt stream.Receipt, as *role) error {
	running, err := p.host.Monitor.AwaitProgram(ctx)
	if err != nil {
		return err
	}

	isInput, isLookup := running.HasInput(receipt.Topic), running.Schema.Lookups[receipt.Topic]
	if !isInput && !isLookup && !p.host.Config.ReadOnly {
		return p.host.errNotRead(receipt.Topic)
	}
	if isLookup {
		if err := p.host.Shared.Monitor.AwaitLookups(ctx); err != nil || !isInput {
			return err
		}
	}
	tp := stream.TopicPartition{Topic: receipt.Topic, Partition: receipt.Partition}
	if as.duty == status.None {
		return p.host.awaitGroup(ctx, []unread.Range{{In: tp, From: receipt.Offset, End: receipt.Offset + 1}})
	}
	if p.host.Config.ReadOnly {
		if err := p.host.learnInput(ctx, receipt.Topic); err != nil {
			return p.explainToReader(ctx, err)
		}
	}
	p.writer.BeginWait()
	defer p.writer.EndWait()
	isHandled := false
	err = p.host.Monitor.Await(ctx, func(s *status.Status) bool {
		offset, isKnown := s.Position(tp)
		isHandled = isKnown && offset > receipt.Offset
		return isHandled || s.IsDrained()
	})
	if err == nil && !isHandled {
		return fault.ErrDrained
	}
	return err
}

func (h *host) errNotRead(topic string) error {
	return fault.Invalid("topic %.255q is neither an input nor a lookup of processor %s", topic, h.Config.Name)
}
