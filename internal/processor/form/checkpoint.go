package form

import (
	"encoding/hex"
	"encoding/json"
	"fmt"
	"math/rand/v2"
	"strings"
	"time"

	"github.com/cespare/xxhash/v2"

	"github.com/runnelmq/runnel/internal/kafka"
)

// The versions of the stored form. Add one for a change that an earlier release would misread. A state keeps the lowest that it can.
const (
	FirstFormat = 1
	// TimeFormat is that of a state that has had a key which expires by the wall clock, or a Drain.
	TimeFormat = 2
	// ShardFormat is that of a shard's state.
	ShardFormat = 3
	// Format is the highest that this release reads.
	Format = ShardFormat
)

// Checkpoint is the last record of each transaction, in JSON.
type Checkpoint struct {
	Format int `json:"format"`
	// Number counts the transactions, from 1.
	Number int64 `json:"number"`
	// ID is random, and Previous is the ID of the checkpoint before. So a history that has branched, as after a restore, has other ids.
	ID       uint64 `json:"id"`
	Previous uint64 `json:"previous"`
	// History is random, and stays the same until the state starts empty, or is imported from anything but the export of the
	// topic's last checkpoint. A stored checkpoint may lack it.
	History uint64 `json:"history,omitzero"`
	// Parent is the export whose import has begun History, if that was the processor's own and the topic had no state.
	Parent Parent `json:"parent,omitzero"`
	// StartedAt is the wall time in ms at which History has begun with an empty state, or 0.
	StartedAt int64 `json:"started_at,omitzero"`
	// Records counts the other records of the transaction in this topic. A reader that gets fewer knows that compaction was faster.
	Records int `json:"records"`

	Digest Digest `json:"digest"`
	Clock  Clock  `json:"clock"`
	// Owner is the address of the instance that wrote the checkpoint, if it has one.
	Owner string `json:"owner,omitzero"`
	// Late, Dead and Erasures count late records, dead letters and calls of Erase, since the processor began.
	Late     int64 `json:"late,omitzero"`
	Dead     int64 `json:"dead,omitzero"`
	Erasures int64 `json:"erasures,omitzero"`
	// ErasedAt is the wall time in ms of the last call of Erase, and rises with each. A stored checkpoint may lack it.
	ErasedAt int64 `json:"erased_at,omitzero"`
	// Outputs has the topics that were last written to, the latest first. An embedded processor leaves it empty.
	Outputs []string `json:"outputs,omitempty"`
	// Unconfirmed has the output of this transaction, and that of earlier ones whose markers Kafka may have skipped. It is nil except
	// on Kafka, and a stored checkpoint may lack it there too.
	Unconfirmed Starts `json:"unconfirmed,omitzero"`

	// Fields may be missing, as after an import. Each collection then adopts the first type that it meets.
	Fields Fields `json:"fields,omitempty"`

	// Shards is the number of the processor's shards, or 0 if it has none.
	Shards int `json:"shards,omitzero"`
	// RuledOut names the well-known partitioners that would look for some of this shard's keys in another shard.
	RuledOut []string `json:"ruled_out,omitempty"`
	// Erased has the ErasureTag of a shard's latest erasures, by which other instances tell that it has done its part.
	Erased []uint16 `json:"erased,omitempty"`

	// IsImporting says that an import has begun, so there is no state until the next checkpoint.
	IsImporting bool `json:"importing,omitzero"`
	// Imported is set only in the checkpoint that ends an import. It is the ID of the exported checkpoint, or 1 for a plain file.
	Imported uint64 `json:"imported,omitzero"`
	// Origin is the ID of the checkpoint whose export was last imported without leaving anything out, or 0.
	Origin uint64 `json:"origin,omitzero"`
}

// Starts has the offsets at which transactions begin, by topic and partition.
type Starts map[string]map[int32]int64

// StartsOf is the reverse of ByPartition.
func StartsOf(offsets map[kafka.TopicPartition]int64) Starts {
	starts := Starts{}
	for tp, offset := range offsets {
		if starts[tp.Topic] == nil {
			starts[tp.Topic] = map[int32]int64{}
		}
		starts[tp.Topic][tp.Partition] = offset
	}
	return starts
}

// ByPartition returns the offsets in a new map, or nil for nil.
func (s Starts) ByPartition() map[kafka.TopicPartition]int64 {
	if s == nil {
		return nil
	}
	offsets := map[kafka.TopicPartition]int64{}
	for topic, partitions := range s {
		for partition, offset := range partitions {
			offsets[kafka.TopicPartition{Topic: topic, Partition: partition}] = offset
		}
	}
	return offsets
}

// Parent has the History and the Number of an exported checkpoint.
type Parent struct {
	History uint64 `json:"history"`
	Number  int64  `json:"number"`
}

// Supersedes reports whether the state at c is the one at another checkpoint, or has grown from it. A state that was restored and has
// since passed the other's Number counts too.
func (c Checkpoint) Supersedes(other Checkpoint) bool {
	isSameHistory := c.History == other.History || c.History == 0 // a stored checkpoint may lack it
	isLater := isSameHistory && c.Number > other.Number
	isDescendant := c.Parent.History == other.History && c.Parent.Number >= other.Number
	return c.Digest == other.Digest || ((isLater || isDescendant) && !c.IsImporting)
}

// HasErasedSince reports whether the state at c may have had an erasure that another state lacks. It compares times, since a restore
// or a deletion takes the count back.
func (c Checkpoint) HasErasedSince(other Checkpoint, wall int64) bool {
	if c.ErasedAt == 0 {
		return c.Erasures > other.Erasures
	}
	cleanUpTo := max(other.ErasedAt, other.StartedAt)
	if cleanUpTo > wall+time.Minute.Milliseconds() { // a wrong clock has set it, so it proves nothing
		return c.ErasedAt != other.ErasedAt
	}
	return c.ErasedAt > cleanUpTo
}

// NextErasedAt returns the ErasedAt of an erasure at a wall time.
func (c Checkpoint) NextErasedAt(wall int64) int64 { return max(wall, c.ErasedAt+1, c.StartedAt+1) }

// CountErasure notes an erasure with a result of NextErasedAt.
func (c *Checkpoint) CountErasure(erasedAt int64) {
	c.Erasures++
	c.ErasedAt = erasedAt
}

// ErasureTag stands for the keys of an erasure, in any order. It is too short to give a key away.
func ErasureTag(keys []string) (tag uint16) {
	for _, key := range keys {
		tag += uint16(xxhash.Sum64String(key))
	}
	return tag
}

// TagErasure adds to Erased, in a slice of its own.
func (c *Checkpoint) TagErasure(tag uint16) {
	const most = 32
	c.Erased = append([]uint16{tag}, c.Erased[:min(len(c.Erased), most-1)]...)
}

// SetShards notes the number of shards, which is 0 or 1 for a processor without them.
func (c *Checkpoint) SetShards(count int) {
	if count > 1 {
		c.Shards = count
		c.Format = max(c.Format, ShardFormat)
	}
}

// NewID returns an ID for a checkpoint, which is never 0.
func NewID() uint64 { return rand.Uint64() | 1 }

// Empty returns what stands for the checkpoint of a processor that has written none.
func Empty() Checkpoint {
	return Checkpoint{Format: FirstFormat, Clock: Clock{Now: None, Closed: None, Newest: None, LastRecord: None, NowAtLastRecord: None}}
}

// Clock is a processor's time. A field that has no value yet is None.
type Clock struct {
	// Now is the clock that the application sees.
	Now int64 `json:"now"`
	// Closed is the time up to which all that was due has fired. It stays behind Now while a partition holds it.
	Closed int64 `json:"closed"`
	// Newest is the latest time at which a record has counted. LastRecord is the wall time at which the last record with that time was
	// handled, and NowAtLastRecord what Now was then.
	Newest          int64 `json:"newest"`
	LastRecord      int64 `json:"last_record"`
	NowAtLastRecord int64 `json:"now_at_last_record"`
	// LastTimestamp is the Timestamp of that record. It is 0 if the record had none, and a stored checkpoint may lack it.
	LastTimestamp int64 `json:"last_timestamp,omitzero"`
	// LastTimer is the wall time at which an Update has last set a timer. It is 0 once no timer is left.
	LastTimer int64 `json:"last_timer,omitzero"`
	// SetBy is the record that has last moved Now, or zero if that is not known. HasIdled says that Now has advanced by itself since.
	SetBy    Place `json:"set_by,omitzero"`
	HasIdled bool  `json:"has_idled,omitzero"`
	Drain    Drain `json:"drain,omitzero"`
}

// Drain says how far a call of Drain has come. It is "" until the input has ended.
type Drain string

const (
	DrainBegun Drain = "begun"
	DrainDone  Drain = "done"
	// DrainEndless is DrainDone with windows left open, because their handlers kept opening later ones.
	DrainEndless Drain = "endless"
)

// IsOver reports whether the state is final.
func (d Drain) IsOver() bool { return d != "" && d != DrainBegun }

// Place says where a record is.
type Place struct {
	Topic     string `json:"topic"`
	Partition int32  `json:"partition"`
	Offset    int64  `json:"offset"`
}

// Digest sums up all keys and values apart from the checkpoint, whatever their order. A cache with the same digest has the same state.
type Digest struct {
	Keys int64  `json:"keys"`
	Sum  uint64 `json:"sum"`
}

// Add counts a key with its value.
func (d *Digest) Add(key string, value []byte) {
	d.Keys++
	d.Sum += hash(key, value)
}

// Remove undoes Add.
func (d *Digest) Remove(key string, value []byte) {
	d.Keys--
	d.Sum -= hash(key, value)
}

// hash multiplies odd numbers, so that the sum changes if two keys swap their values.
func hash(key string, value []byte) uint64 {
	return (xxhash.Sum64String(key) | 1) * (xxhash.Sum64(value) | 1)
}

// Encode returns the checkpoint's record.
func (c Checkpoint) Encode() []byte {
	encoded, _ := json.Marshal(c) // it has only numbers and strings
	return encoded
}

// ParseCheckpoint undoes Encode. Errors: kafka.ErrCorrupt; kafka.ErrUnsupported for a later format.
func ParseCheckpoint(encoded []byte) (c Checkpoint, _ error) {
	err := json.Unmarshal(encoded, &c)
	switch {
	case c.Format > Format:
		return c, fmt.Errorf("%w: the state has format %d, and this release of Runnel reads up to %d", kafka.ErrUnsupported, c.Format, Format)
	case err != nil || c.Format < FirstFormat || c.Shards < 0 || c.Shards > MaxShards:
		return c, fmt.Errorf("%w: %s is no checkpoint", kafka.ErrCorrupt, kafka.Private(fmt.Sprintf("%.100q", encoded)))
	}
	return c, nil
}

// Position says how far a partition has been read. It is stored in JSON.
type Position struct {
	// Offset is the offset of the next record to read.
	Offset int64 `json:"offset"`
	// TopicID says which topic the offset is about. A move changes both.
	TopicID string `json:"topic_id"`
	// Newest is the latest time of a record that was handled, or 0 if none is known.
	Newest int64 `json:"newest,omitzero"`
	// HasTimes says that a record whose Input.Time was not zero has been handled, or without an Input.Time, a record with a value. A
	// stored position may lack it.
	HasTimes bool `json:"has_times,omitzero"`
}

// TopicID returns the text of a topic's id.
func TopicID(id [16]byte) string { return hex.EncodeToString(id[:]) }

// Encode returns the position's record.
func (p Position) Encode() []byte {
	encoded, _ := json.Marshal(p) // it has only plain values
	return encoded
}

// ParsePosition undoes Encode. Errors: kafka.ErrCorrupt.
func ParsePosition(encoded []byte) (p Position, _ error) {
	if err := json.Unmarshal(encoded, &p); err != nil {
		return p, fmt.Errorf("%w: %s is no position", kafka.ErrCorrupt, kafka.Private(fmt.Sprintf("%.100q", encoded)))
	}
	return p, nil
}

// MetadataPrefix begins the metadata of each offset that a processor commits.
const MetadataPrefix = "runnel.state "

// Metadata returns the text that the group's offset gets. A move keeps that text and translates the offset, and an operator changes only
// the offset or drops the text. So the next owner can tell what has happened.
func (p Position) Metadata() string {
	return fmt.Sprintf("%s%s %d", MetadataPrefix, p.TopicID, p.Offset)
}

// IsMetadataOf reports whether a text is the Metadata of a position with an offset.
func IsMetadataOf(metadata string, offset int64) bool {
	return strings.HasPrefix(metadata, MetadataPrefix) && strings.HasSuffix(metadata, fmt.Sprint(" ", offset))
}
