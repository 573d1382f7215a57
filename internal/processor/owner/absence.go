package owner

import (
	"context"
	"errors"

	"github.com/runnelmq/runnel/internal/processor/poll"
	"github.com/runnelmq/runnel/stream"
)

// expectedOutputs has the topics that should exist, each with the time for which it has been unknown.
type expectedOutputs map[string]*poll.Absence

// noteWritten notes that the topics of a committed batch exist.
func (e expectedOutputs) noteWritten(topics []string) {
	for _, topic := range topics {
		e[topic] = new(poll.Absence)
	}
}

// expect notes that topics have existed, or are created if they are missing.
func (e expectedOutputs) expect(topics ...string) {
	for _, topic := range topics {
		if e[topic] == nil {
			e[topic] = new(poll.Absence)
		}
	}
}

// outputCallback returns the callback for the output of a batch, which lacksOutput needs only for a single call.
func (b *batch) outputCallback() func(stream.Receipt, error) {
	if b.calls > 1 {
		return nil
	}
	return func(_ stream.Receipt, err error) {
		if errors.Is(err, stream.ErrUnknownTopic) {
			b.hasUnknownOutput.Store(true)
		}
	}
}

// lacksOutput reports whether a call may be to blame for a batch's stream.ErrUnknownTopic. The error may as well be about an input, the
// state topic, or an output that is unknown for a moment.
func (c *committer) lacksOutput(ctx context.Context, b *batch) bool {
	switch {
	case len(b.output) == 0:
		return false
	case b.calls > 1 || b.hasUpdates: // neither a split nor an Update's error makes a dead letter
		return true
	}
	if _, err := c.host.Source.End(ctx); err != nil { // the failure of a record there also fails the output
		return false
	}
	for _, topic := range b.outputTopics {
		used := c.outputs[topic]
		if used == nil {
			continue
		}
		if _, err := c.host.Admin.EndOffsets(ctx, stream.TopicPartition{Topic: topic}); errors.Is(err, stream.ErrUnknownTopic) {
			return used.IsFinal()
		}
	}
	_ = c.producer.Flush(ctx) // it waits for the callbacks
	return b.hasUnknownOutput.Load()
}
