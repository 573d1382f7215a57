package task

import (
	"context"
	"errors"
	"fmt"

	"github.com/runnelmq/runnel/internal/base/chans"
	"github.com/runnelmq/runnel/internal/processor/fault"
	"github.com/runnelmq/runnel/internal/processor/follower"
	"github.com/runnelmq/runnel/internal/processor/form"
	"github.com/runnelmq/runnel/internal/processor/instance"
	"github.com/runnelmq/runnel/internal/processor/status"
	"github.com/runnelmq/runnel/stream"
)

// Send produces a record to an input, once Run has created the topics. It refuses that after a drain.
func (t *Task) Send(ctx context.Context, r *stream.Record) (stream.Receipt, error) {
	if err := t.Host.CheckCaller(ctx, "Send"); err != nil {
		return stream.Receipt{}, err
	}
	var sender stream.Producer
	isDrained := false
	if err := t.Host.Monitor.Await(ctx, func(s *status.Status) bool {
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

// Wait returns when views see the effect of a record of an input or a lookup.
func (t *Task) Wait(ctx context.Context, receipt stream.Receipt) error {
	if err := t.CheckWait(ctx, receipt); err != nil {
		return err
	}
	return t.AwaitReceipt(ctx, receipt, t.AwaitRecord)
}

// CheckWait returns the error with which Wait refuses a call at once.
func (t *Task) CheckWait(ctx context.Context, receipt stream.Receipt) error {
	if err := t.Host.CheckCaller(ctx, "Wait"); err != nil {
		return err
	}
	if receipt.Offset < 0 {
		return fault.Invalid("the receipt has no offset, as after AcksNone")
	}
	return nil
}

// AwaitReceipt waits for the lookups if the receipt's topic is one, and then calls awaitRecord if it is an input. It may be both.
func (t *Task) AwaitReceipt(ctx context.Context, receipt stream.Receipt, awaitRecord func(context.Context, stream.Receipt) error) error {
	program, err := t.Host.Monitor.AwaitProgram(ctx)
	if err != nil {
		return err
	}
	isInput, isLookup := program.HasInput(receipt.Topic), program.Schema.Lookups[receipt.Topic]
	if !isInput && !isLookup {
		return t.NotRead(receipt.Topic)
	}
	if isLookup {
		if err := t.Host.Shared.Monitor.AwaitLookups(ctx); err != nil || !isInput {
			return err
		}
	}
	return awaitRecord(ctx, receipt)
}

// AwaitRecord waits until the state's position is past a record of an input. Errors: fault.ErrDrained; those of Run and of ctx.
func (t *Task) AwaitRecord(ctx context.Context, receipt stream.Receipt) error {
	t.Writer.BeginWait()
	defer t.Writer.EndWait()
	tp := stream.TopicPartition{Topic: receipt.Topic, Partition: receipt.Partition}
	isPresent := false // the state is known to be one that the log has
	for failures := 1; ; failures++ {
		var shown follower.Status
		isHandled := false
		err := t.Host.Monitor.Await(ctx, func(s *status.Status) bool {
			shown = s.Status
			offset, isKnown := s.Position(tp)
			isHandled = isKnown && offset > receipt.Offset
			return isHandled || s.IsDrained()
		})
		switch {
		case err != nil:
			return err
		case !isHandled:
			return fault.ErrDrained
		case isPresent, form.Millis(receipt.Timestamp) <= shown.ShownAt:
			return nil
		}

		// The state seems to be older than the record that it has. Either a clock is fast, or a restore has given the offset out again.
		isLatest, err := t.awaitPresentHistory(ctx, shown.Checkpoint)
		if isLatest || (err != nil && !fault.IsOutage(err)) {
			return err
		}
		isPresent = err == nil // a busy processor would be a checkpoint further at each look
		if err != nil && !chans.Sleep(ctx, instance.RetryBackoff.After(failures)) {
			return fmt.Errorf("%w: %v", ctx.Err(), err)
		}
	}
}

// awaitPresentHistory reports whether a checkpoint that views see is the log's latest, and otherwise waits until they see another. A
// server can be restored while the instance runs, which then shows a state that the log has lost, until it notices that.
func (t *Task) awaitPresentHistory(ctx context.Context, shown form.Checkpoint) (isLatest bool, _ error) {
	if !t.Host.IsRemote {
		return true, nil
	}
	last, err := t.Host.Source.Last(ctx)
	if err != nil || last.Checkpoint.ID == shown.ID {
		return err == nil, err
	}
	return false, t.Host.Monitor.Await(ctx, func(s *status.Status) bool { return s.State == nil || s.Checkpoint.ID != shown.ID })
}

// NotRead returns the error for a receipt of a topic that the processor does not read.
func (t *Task) NotRead(topic string) error {
	return fault.Invalid("topic %.255q is neither an input nor a lookup of processor %s", topic, t.Host.Config.Name)
}
