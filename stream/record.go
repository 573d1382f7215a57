package stream

import (
	"fmt"
	"slices"
	"time"

	"github.com/runnelmq/runnel/internal/kafka"
)

// TopicPartition names one partition of one topic. Its fields and methods are:
//
//	type TopicPartition struct {
//		Topic     string
//		Partition int32
//	}
//
//	func (tp TopicPartition) String() string                   // "topic-partition"
//	func (tp TopicPartition) Compare(other TopicPartition) int // by topic, then partition
type TopicPartition = kafka.TopicPartition

// Header is a record header. Its fields are:
//
//	type Header struct {
//		Key   string
//		Value []byte // nil is Kafka's null
//	}
type Header = kafka.Header

// Acks says how durable a record is when it is acknowledged (acks).
type Acks int8

const (
	// AcksDefault uses ProducerConfig.Acks, which is AcksSynced unless configured.
	AcksDefault Acks = iota
	// AcksNone guarantees nothing: the receipt has offset -1 (acks=0).
	AcksNone
	// AcksWritten survives a crash or kill -9 of the process (acks=1).
	AcksWritten
	// AcksSynced survives a power cut (acks=all). On a cluster it means replicated, not synced.
	AcksSynced
)

// String returns "default", "none", "written" or "synced".
func (a Acks) String() string {
	if a < AcksDefault || a > AcksSynced {
		return fmt.Sprintf("Acks(%d)", int8(a))
	}
	return [...]string{"default", "none", "written", "synced"}[a]
}

// Record is what is produced and consumed.
type Record struct {
	Topic string
	// Partition is the partition that a delivered record is from. A producer ignores it, unless ProducerConfig.Partitioner is
	// ManualPartitioner: by default the Key chooses the partition. A producer logs a warning the first time that it ignores a Partition
	// above 0. It does not warn if the record seems to come from a consumer, because it has an Offset, a LeaderEpoch, or a Timestamp in
	// whole milliseconds.
	Partition  int32
	Key, Value []byte // nil and empty are different; a nil Value is a tombstone
	Headers    []Header
	// Timestamp is the record's time, which is stored in milliseconds. If it is zero, the producer uses the time at which it
	// opened the record's batch. In an engine, TopicConfig.Retention counts from the later of the timestamp and the write. Kafka
	// counts from the timestamp alone, and can delete an old record within seconds. A topic with
	// message.timestamp.type=LogAppendTime replaces the timestamp with the time of the write.
	Timestamp time.Time
	Acks      Acks // producing only; AcksDefault uses ProducerConfig.Acks
	// Sequence is the record's number in its source, for named producers; 0 means that it has none. The record is appended only
	// if Sequence is above the last one written to the partition under the producer's name. Otherwise it is a duplicate. But if this
	// producer has skipped that number in the partition, as when it gets 6 before 5, the record fails with ErrInvalidRecord. A producer
	// remembers the last 65536 gaps in a topic's sequences, divided among the partitions, and at least 128 in each. Producing only.
	Sequence    int64
	Offset      int64 // delivery only
	LeaderEpoch int32 // delivery only: Kafka's leader epoch when the record was written
}

// header returns the value of the record's last header with that key, and whether it has one.
func (r *Record) header(key string) (value []byte, ok bool) {
	for _, h := range slices.Backward(r.Headers) {
		if h.Key == key {
			return h.Value, true
		}
	}
	return nil, false
}

func (r *Record) hasHeader(key string) bool {
	_, ok := r.header(key)
	return ok
}

// jobID returns the value of HeaderJobID, or "".
func (r *Record) jobID() string {
	id, _ := r.header(HeaderJobID)
	return string(id)
}

// Receipt says where a record went. On a cluster, LeaderEpoch is -1.
type Receipt struct {
	Topic                  string
	Partition, LeaderEpoch int32
	Offset                 int64 // -1 for AcksNone and for duplicates
	Timestamp              time.Time
	Acks                   Acks // what was waited for
	// Duplicate says that nothing was written, because this producer's name has already written this Sequence, or a later one, to the
	// partition.
	Duplicate bool
}

// Result is a record's Receipt or its error.
type Result struct {
	Receipt Receipt
	Err     error
}

// OffsetMetadata is a position: Offset is the offset of the next record to be read.
type OffsetMetadata struct {
	Offset int64
	// LeaderEpoch is the leader epoch of the record before Offset, or -1 if it is not known. You may leave it at 0 in a commit:
	// Kafka clients and a cluster then see -1.
	LeaderEpoch int32
	Metadata    string // free text kept with a commit, at most 4096 bytes
}

// Offsets are positions in partitions.
type Offsets map[TopicPartition]OffsetMetadata

// GroupMetadata identifies a consumer in its group.
type GroupMetadata struct {
	Group, MemberID, InstanceID string
	Generation                  int32 // Kafka's member epoch; a busy member may be behind the group
}

// Lag is how far a position is behind the log's end.
type Lag struct {
	Records int64
	Time    time.Duration
}

// locate returns where a record is, in the form that client.SpansOf takes.
func locate(r *Record) (topic string, partition int32, offset int64) {
	return r.Topic, r.Partition, r.Offset
}
