package instance

import (
	"cmp"
	"slices"

	"github.com/runnelmq/runnel/internal/processor/fault"
	"github.com/runnelmq/runnel/internal/processor/form"
	"github.com/runnelmq/runnel/internal/processor/placement"
	"github.com/runnelmq/runnel/internal/processor/status"
	"github.com/runnelmq/runnel/stream"
)

// CheckState refuses a state whose keys were placed by another number of shards, or by another partitioner.
func (h *Host) CheckState(c form.Checkpoint) error {
	if err := h.Source.CheckCount(c.Shards); err != nil || h.Rule == nil {
		return err
	}
	name := h.Rule.Name()
	if !slices.Contains(c.RuledOut, name) {
		return nil
	}
	return fault.Invalid("Config.Partitioner is %s, but another one has placed the keys of the state; set %s, or to move the keys, "+
		"although closed windows can then open again, %s",
		name, placement.Remaining(c.RuledOut), h.Source.Advice().Split(h.Shard.Count, "--partitioner", name, "--reset-clock"))
}

// CheckPlace returns an error unless a record is in the shard of its key. partitions is the number that its topic has. It needs a Rule.
func (in *Instance) CheckPlace(r *stream.Record, partitions int) error {
	return in.Rule.Check(r, partitions, in.Shared.Monitor.RuledOut)
}

// topicPartitioner keeps a shard's state in its partition, and sends a record for an input to the shard of its key.
type topicPartitioner struct {
	state   stream.TopicPartition
	byTopic map[string]stream.Partitioner
	others  stream.Partitioner
}

func (p *topicPartitioner) Partition(r *stream.Record, partitions int) int32 {
	if r.Topic == p.state.Topic {
		return p.state.Partition
	}
	return cmp.Or(p.byTopic[r.Topic], p.others).Partition(r, partitions)
}

// OwnerPartitioner returns the partitioner for the transactions of the host's state.
func (h *Host) OwnerPartitioner(p *status.Program) stream.Partitioner {
	if !h.placesInputs() {
		return h.Config.Producer.Partitioner
	}
	byTopic, _, ofOutputs := h.partitioners(p)
	return &topicPartitioner{state: h.Source.Partition(), byTopic: byTopic, others: ofOutputs}
}

// senderPartitioner returns the partitioner of Send, to which each topic is an input.
func (in *Instance) senderPartitioner(p *status.Program) stream.Partitioner {
	if !in.placesInputs() {
		return in.Config.Producer.Partitioner
	}
	byTopic, ofInputs, _ := in.partitioners(p)
	return &topicPartitioner{byTopic: byTopic, others: ofInputs}
}

// placesInputs reports whether records for the inputs may need another partitioner than the output.
func (in *Instance) placesInputs() bool { return in.hasShards() || in.Config.Partitioner != nil }

// partitioners returns the partitioner of each input, and the two from which those are chosen.
func (in *Instance) partitioners(p *status.Program) (byTopic map[string]stream.Partitioner, ofInputs, ofOutputs stream.Partitioner) {
	ofInputs = cmp.Or(in.Config.Partitioner, stream.KeyPartitioner())
	ofOutputs = cmp.Or(in.Config.Producer.Partitioner, stream.KeyPartitioner())
	byTopic = map[string]stream.Partitioner{}
	for _, topic := range p.Inputs {
		byTopic[topic] = ofInputs
	}
	for _, topic := range p.Unplaced {
		byTopic[topic] = cmp.Or(in.Config.Partitioner, ofOutputs)
	}
	return byTopic, ofInputs, ofOutputs
}
