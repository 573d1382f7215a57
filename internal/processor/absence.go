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

// lacksOutput reports whether a batch that has failed with stream.ErrUnknownTopic writes to a partition that does not exist. The error
// may as well be about an input or the state topic, for which no call is to blame.
func (t *term) lacksOutput(ctx context.Context, b *batch) bool {
	if _, err := t.stateEnd(ctx); err != nil {
		return false
	}
	asked := map[stream.TopicPartition]bool{}
	for i := range b.output {
		tp := stream.TopicPartition{Topic: b.output[i].Topic, Partition: b.output[i].Partition}
		if asked[tp] {
			continue
		}
		asked[tp] = true
		if _, err := t.admin.EndOffsets(ctx, tp); !errors.Is(err, stream.ErrUnknownTopic) {
			continue
		}
		// Only a whole topic is unknown for a moment. A wrong partition is the call's own choice.
		if used := t.outputs[tp.Topic]; used == nil || tp.Partition != 0 || used.isFinal() {
			return true
		}
	}
	return false
}
