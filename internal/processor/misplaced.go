package processor

import (
	"cmp"
	"fmt"
	"slices"
	"time"

	"github.com/runnelmq/runnel/internal/processor/fault"
	"github.com/runnelmq/runnel/internal/processor/form"
	"github.com/runnelmq/runnel/internal/processor/placement"
	"github.com/runnelmq/runnel/stream"
)

// This file keeps a key from counting in two shards.

// Misplaced is state.Misplaced.
type Misplaced int

const (
	WaitIfMisplaced Misplaced = iota
	RejectMisplaced
	HandleMisplaced
)

// misplacedPause is long, since only another program or an operator can end the wait.
const misplacedPause = time.Minute

// isChecked reports whether the record must be in the shard of its key.
func (r *record) isChecked(h *host) bool {
	input := r.partition.input
	return h.shard.IsOfMany() && input.Misplaced != HandleMisplaced && (len(r.Key) > 0 || !input.Keyless)
}

// checkPlace returns the flaw of a record that is in the wrong shard, or nil.
func (r *record) checkPlace(h *host) error {
	if !r.isChecked(h) {
		return nil
	}
	err := h.family.rule.Check(r.Record, r.partition.siblings, h.whole.monitor.RuledOut)
	if err == nil || r.partition.input.Misplaced == RejectMisplaced {
		return err
	}
	err = fmt.Errorf("%w; to make dead letters of such records, set Input.Misplaced to RejectMisplaced", err)
	return &fault.Postponed{Cause: err, Pause: misplacedPause}
}

// notePlaced notes that the shard may now have state for a record's key. It needs mu.
func (t *term) notePlaced(r *record) {
	if r.isChecked(t.host) {
		t.checkpoint.RuledOut = t.host.family.rule.RuleOut(t.checkpoint.RuledOut, r.Record, t.host.shard.Index)
	}
}

// checkState refuses a state whose keys were placed by another number of shards, or by another partitioner.
func (h *host) checkState(c form.Checkpoint) error {
	if err := h.source.CheckCount(c.Shards); err != nil || h.family == nil || h.family.isMerged {
		return err
	}
	name := h.family.rule.Name()
	if !slices.Contains(c.RuledOut, name) {
		return nil
	}
	return fault.Invalid("Config.Partitioner is %s, but another one has placed the keys of the state; set %s, or to move the keys, "+
		"although closed windows can then open again, %s",
		name, placement.Remaining(c.RuledOut), h.source.Advice().Split(h.shard.Count, "--partitioner", name, "--reset-clock"))
}

// shardPartitioner keeps a shard's state in its partition, and sends a record for an input to the shard of its key.
type shardPartitioner struct {
	state   stream.TopicPartition
	byTopic map[string]stream.Partitioner
	others  stream.Partitioner
}

func (p *shardPartitioner) Partition(r *stream.Record, partitions int) int32 {
	if r.Topic == p.state.Topic {
		return p.state.Partition
	}
	return cmp.Or(p.byTopic[r.Topic], p.others).Partition(r, partitions)
}

// partitioner returns that of the owner's producer, or with isForSend that of the producer to which each topic is an input.
func (h *host) partitioner(p *program, isForSend bool) stream.Partitioner {
	if h.family == nil && h.config.Partitioner == nil {
		return h.config.Producer.Partitioner
	}
	ofInputs := cmp.Or(h.config.Partitioner, stream.KeyPartitioner())
	ofOutputs := cmp.Or(h.config.Producer.Partitioner, stream.KeyPartitioner())
	byTopic := map[string]stream.Partitioner{}
	for topic, input := range p.inputs {
		byTopic[topic] = ofInputs
		if input.Misplaced == HandleMisplaced {
			byTopic[topic] = cmp.Or(h.config.Partitioner, ofOutputs)
		}
	}
	if isForSend {
		return &shardPartitioner{byTopic: byTopic, others: ofInputs}
	}
	return &shardPartitioner{h.source.Partition(), byTopic, ofOutputs}
}
