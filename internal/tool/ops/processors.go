package ops

import (
	"context"
	"fmt"
	"strings"

	"github.com/runnelmq/runnel/internal/broker"
	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/processor/advice"
	"github.com/runnelmq/runnel/internal/processor/look"
	"github.com/runnelmq/runnel/stream"
)

// This file says what a change of a topic or a group means for a processor of package state.

// isProcessor reports whether a group is known to belong to a processor, which shows by its state topic.
func isProcessor(ctx context.Context, c stream.Client, group string) bool {
	_, err := c.Admin().Topics(ctx, kafka.StateTopicPrefix+group)
	return err == nil
}

// advice returns the advice about a processor of this client.
func (b backendClient) advice(name string) advice.For {
	return advice.For{Name: name, IsRemote: b.engine == nil}
}

// countShards is for notes, so it takes a processor that cannot be read for one without shards.
func countShards(ctx context.Context, c stream.Client, name string) int {
	shards, _ := look.Shards(ctx, c, name)
	return len(shards)
}

// noteStateDeleted warns that a processor loses its state, if topic is a processor's state topic.
func noteStateDeleted(ctx context.Context, c stream.Client, o Observer, topic string) {
	if name, isState := strings.CutPrefix(topic, kafka.StateTopicPrefix); isState {
		o.Notef("processor %s loses all its tables, windows and timers; it refuses to run while its group has offsets, and without them "+
			"computes everything again from the records that its inputs still have, and repeats its output", name)
		o.Notef("a processor without inputs continues with empty tables, even if it is running now")
		processor := advice.For{Name: name, HasShards: countShards(ctx, c, name) > 1}
		o.Notef("to delete its group too, %s", processor.Delete())
		o.Notef("to get the state back after the deletion, %s", processor.FromCache(""))
	}
}

// noteStateAltered warns of the settings and partitions that a processor refuses for its state topic.
func noteStateAltered(ctx context.Context, c stream.Client, o Observer, topic string, after broker.Config, partitions int) {
	name, isState := strings.CutPrefix(topic, kafka.StateTopicPrefix)
	if isState && (after.Delete || after.DeleteFinished) {
		o.Notef("processor %s refuses to run with these settings, by which it can lose state; it needs cleanup.policy=compact alone", name)
	}
	if !isState || partitions <= 1 {
		return
	}
	shards := countShards(ctx, c, name)
	needed := "one partition"
	if shards > 1 {
		needed += fmt.Sprintf(" for each of its %d shards,", shards)
	}
	if partitions > shards {
		o.Notef("processor %s refuses to run, since its state must have %s and none can be removed; to undo this, %s",
			name, needed, advice.For{Name: name}.Recreate())
	}
}

// noteProcessorMoves is like noteMoves, for the group of a processor. A processor reads no record twice, so it warns of offsets that
// move back.
func noteProcessorMoves(o Observer, name string, moves []OffsetReset) {
	var forward []OffsetReset
	for _, m := range moves {
		if m.Old == nil || m.New >= *m.Old {
			forward = append(forward, m)
		}
	}
	noteMoves(o, name, forward)
	if len(forward) < len(moves) {
		o.Notef("processor %s refuses to run with an offset before the records that its state has counted; to compute everything again, %s",
			name, advice.For{Name: name}.Recompute())
	}
}
