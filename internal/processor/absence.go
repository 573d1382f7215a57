package processor

import (
	"context"
	"errors"
	"time"

	"github.com/runnelmq/runnel/stream"
)

// absencePatience is how long a topic that the processor has used must be unknown before it counts as deleted. A broker that has
// just started may not know all topics yet.
const absencePatience = 30 * time.Second

// absence is the time for which a topic has been unknown. The zero value means that it is known.
type absence struct{ since time.Time }

// isFinal notes that the topic is unknown, and reports whether that has lasted for absencePatience.
func (a *absence) isFinal() bool {
	if a.since.IsZero() {
		a.since = time.Now()
	}
	return time.Since(a.since) >= absencePatience
}

// noteOutputs notes that the topics of a committed batch exist.
func (t *term) noteOutputs(b *batch) {
	for _, topic := range b.outputTopics {
		t.outputs[topic] = new(absence)
	}
}

// expectOutputs notes that topics have existed, or are created if they are missing.
func (r *run) expectOutputs(topics ...string) {
	for _, topic := range topics {
		if r.outputs[topic] == nil {
			r.outputs[topic] = new(absence)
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
func (t *term) lacksOutput(ctx context.Context, b *batch) bool {
	switch {
	case len(b.output) == 0:
		return false
	case b.calls > 1 || b.hasUpdates: // neither a split nor an Update's error makes a dead letter
		return true
	}
	if _, err := t.stateEnd(ctx); err != nil { // the failure of a record there also fails the output
		return false
	}
	for _, topic := range b.outputTopics {
		used := t.outputs[topic]
		if used == nil {
			continue
		}
		if _, err := t.admin.EndOffsets(ctx, stream.TopicPartition{Topic: topic}); errors.Is(err, stream.ErrUnknownTopic) {
			return used.isFinal()
		}
	}
	_ = t.producer.Flush(ctx) // it waits for the callbacks
	return b.hasUnknownOutput.Load()
}
