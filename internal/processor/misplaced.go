package processor

import (
	"fmt"
	"slices"
	"time"

	"github.com/runnelmq/runnel/internal/processor/fault"
	"github.com/runnelmq/runnel/internal/processor/form"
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
	err := h.family.rule.Check(r.Record, r.partition.siblings)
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
	return fault.Invalid("Config.Partitioner is %s, but another one has placed the keys of the state; set that one, or to move the keys, %s",
		name, h.source.Advice().Split(h.shard.Count, "--partitioner", name, "--reset-clock"))
}

// shardPartitioner keeps a shard's state in its partition, and sends what a handler produces to an input to the shard of its key.
type shardPartitioner struct {
	state    stream.TopicPartition
	inputs   map[string]*Input
	ofInputs stream.Partitioner // nil: others
	others   stream.Partitioner
}

func (p *shardPartitioner) Partition(r *stream.Record, partitions int) int32 {
	switch {
	case r.Topic == p.state.Topic:
		return p.state.Partition
	case p.ofInputs != nil && p.inputs[r.Topic] != nil:
		return p.ofInputs.Partition(r, partitions)
	}
	return p.others.Partition(r, partitions)
}

// partitioner returns that of the owner's producer.
func (o *owner) partitioner() stream.Partitioner {
	config := &o.host.config
	if !o.host.shard.IsOfMany() && config.Partitioner == nil {
		return config.Producer.Partitioner
	}
	p := &shardPartitioner{o.host.source.Partition(), o.program.inputs, config.Partitioner, config.Producer.Partitioner}
	if p.others == nil {
		p.others = stream.KeyPartitioner()
	}
	return p
}
