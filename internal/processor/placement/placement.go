// Package placement says which shard has a key.
//
// A partitioner takes a hash modulo the number of partitions, and that number is a multiple of the shards. So the shard of a key is its
// partition in a topic with one partition for each shard.
package placement

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/runnelmq/runnel/internal/processor/fault"
	"github.com/runnelmq/runnel/stream"
)

// known is a partitioner that clients have by default. Its name is stored.
type known struct {
	stream.Partitioner
	name, constructor, clients string
}

func wellKnown() []known {
	return []known{
		{stream.KeyPartitioner(), "murmur2", "stream.KeyPartitioner()", "Runnel, Java and franz-go"},
		{stream.CRC32Partitioner(), "crc32", "stream.CRC32Partitioner()", "librdkafka"},
		{stream.FNV1aPartitioner(), "fnv1a", "stream.FNV1aPartitioner()", "sarama"},
	}
}

// Named returns a well-known partitioner, or nil for "". Errors: stream.ErrInvalidConfig.
func Named(name string) (stream.Partitioner, error) {
	if name == "" {
		return nil, nil
	}
	var choices []string
	for _, k := range wellKnown() {
		if k.name == name {
			return k.Partitioner, nil
		}
		choices = append(choices, fmt.Sprintf("%s (%s)", k.name, k.clients))
	}
	return nil, fault.Invalid("there is no partitioner %.50q, only %s", name, strings.Join(choices, ", "))
}

// Rule places keys in a number of shards. It is safe for concurrent use.
type Rule struct {
	partitioner stream.Partitioner
	shards      int
	name        string // "" unless the partitioner is well known
	others      []known
}

// NewRule returns the rule of a partitioner, or for nil that of Kafka's.
func NewRule(partitioner stream.Partitioner, shards int) *Rule {
	r := &Rule{partitioner: partitioner, shards: shards}
	if partitioner == nil {
		r.partitioner = stream.KeyPartitioner()
	}
	for _, k := range wellKnown() {
		if r.agreesWith(k) {
			r.name = k.name
		} else {
			r.others = append(r.others, k)
		}
	}
	return r
}

// agreesWith compares by results, which also recognises a partitioner that the application has wrapped.
func (r *Rule) agreesWith(other stream.Partitioner) bool {
	const samples = 64
	for i := range samples {
		sample := &stream.Record{Key: fmt.Append(nil, "key ", i)}
		if shard, err := r.ShardOf(sample); err != nil || shard != int(other.Partition(sample, r.shards)) {
			return false
		}
	}
	return true
}

// Name returns that of a well-known partitioner, or "".
func (r *Rule) Name() string { return r.name }

// ShardOf returns the shard of a record's key, which is 0 for an empty key and after an error.
func (r *Rule) ShardOf(record *stream.Record) (_ int, err error) {
	if len(record.Key) == 0 || r.shards == 1 {
		return 0, nil
	}
	defer func() {
		if v := recover(); v != nil {
			err = fault.Invalid("the Partitioner has panicked: %v", v)
		}
	}()
	shard := int(r.partitioner.Partition(record, r.shards))
	if shard < 0 || shard >= r.shards {
		return 0, fault.Invalid("the Partitioner has chosen partition %d of %d", shard, r.shards)
	}
	return shard, nil
}

// ErrNoKey is the error of Check for a record without a key.
var ErrNoKey = errors.New("it has no key, so it belongs to no shard; give such records a key, or set Input.Keyless")

// Check returns an error unless a record is in a partition of its key's shard. partitions is the number that its topic has. The error
// names the likely cause, and not the key. It suggests no partitioner that the state has ruled out.
func (r *Rule) Check(record *stream.Record, partitions int, ruledOut func() []string) error {
	if len(record.Key) == 0 {
		return ErrNoKey
	}
	shard, err := r.ShardOf(record)
	actual := int(record.Partition) % r.shards
	if err != nil || shard == actual {
		return err
	}
	var suspects []string
	for _, k := range r.others {
		if k.Partition(record, partitions) == record.Partition && !slices.Contains(ruledOut(), k.name) {
			suspects = append(suspects, fmt.Sprintf("%s (%s, %s)", k.clients, k.name, k.constructor))
		}
	}
	cause := "its producer has chosen the partition in another way, or while the topic had another number of partitions"
	if len(suspects) > 0 {
		cause = "it is where the partitioner of " + strings.Join(suspects, " or of ") + " puts it, so if all producers have that one, " +
			"set it as the Partitioner; otherwise " + cause
	}
	return fmt.Errorf("it is in shard %d, but its key belongs to shard %d; %s", actual, shard, cause)
}

// RuleOut returns form.Checkpoint.RuledOut for a shard that gets the state of a record's key. It does not change names.
func (r *Rule) RuleOut(names []string, record *stream.Record, shard int) []string {
	if len(record.Key) == 0 {
		return names
	}
	for _, k := range r.others {
		if !slices.Contains(names, k.name) && int(k.Partition(record, r.shards)) != shard {
			names = append(slices.Clip(names), k.name)
		}
	}
	return names
}

// RuleOutOthers is RuleOut for a key that is not known.
func (r *Rule) RuleOutOthers() (names []string) {
	for _, k := range r.others {
		names = append(names, k.name)
	}
	return names
}

// Remaining names the partitioners that are not ruled out, for a message.
func Remaining(ruledOut []string) string {
	var constructors []string
	for _, k := range wellKnown() {
		if !slices.Contains(ruledOut, k.name) {
			constructors = append(constructors, k.constructor)
		}
	}
	return cmp.Or(strings.Join(constructors, " or "), "that one")
}
