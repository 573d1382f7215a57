package client

import (
	"log/slog"
	"sync/atomic"
	"time"

	"github.com/runnelmq/runnel/internal/kafka"
)

// IgnoresPartition reports whether a partitioner has overruled a Record.Partition. 0 is the value of a field that was
// left out, and a negative number means "any" in other Kafka clients.
func IgnoresPartition(requested, chosen int32) bool { return requested > 0 && requested != chosen }

// Rerouted is a record for which IgnoresPartition is true.
type Rerouted struct {
	Topic             string
	Requested, Chosen int32
	// These fields of the record tell whether a consumer has delivered it.
	Offset      int64
	LeaderEpoch int32
	Timestamp   time.Time
}

// wasDelivered reports whether the record seems to be forwarded from a consumer, in which case its Partition only says where it
// came from. For the first record of a partition, the only sign may be a timestamp in whole milliseconds, as the log stores it.
func (r Rerouted) wasDelivered() bool {
	stored := !r.Timestamp.IsZero() && r.Timestamp.Nanosecond()%int(time.Millisecond) == 0
	return r.Offset != 0 || r.LeaderEpoch != 0 || stored
}

// PartitionWarning warns a program, once for each producer, that the Record.Partition it sets is ignored. This is not an error,
// because such a program works if it does not mind where records go. The zero value is ready to use.
type PartitionWarning struct{ given atomic.Bool }

// Consider logs the warning, unless it has been given or the record is forwarded.
func (w *PartitionWarning) Consider(logger *slog.Logger, r Rerouted) {
	if w.given.Load() || r.wasDelivered() {
		return
	}
	if first := w.given.CompareAndSwap(false, true); first {
		logger.Warn("Record.Partition is ignored; to use it, set ProducerConfig.Partitioner to stream.ManualPartitioner()",
			"requested", kafka.TopicPartition{Topic: r.Topic, Partition: r.Requested}, "chosen", r.Chosen)
	}
}
