package stream

import (
	"errors"
	"fmt"
	"time"

	"github.com/runnelmq/runnel/internal/kafka"
)

// Sentinel errors for errors.Is. The details are in the message and, for some, in a struct for errors.As.
var (
	// ErrClosed: the engine, producer or consumer is closed.
	ErrClosed error = kafka.ErrClosed
	// ErrLocked: another engine, in this or another process, has the directory open.
	ErrLocked error = kafka.ErrLocked
	// ErrReadOnly: the engine was opened with Options.ReadOnly.
	ErrReadOnly error = kafka.ErrReadOnly
	// ErrUnknownTopic: no such topic or partition (UNKNOWN_TOPIC_OR_PARTITION).
	ErrUnknownTopic error = kafka.ErrUnknownTopic
	// ErrTopicExists: a topic with that name exists. Names are compared case-insensitively.
	ErrTopicExists error = kafka.ErrTopicExists
	// ErrInvalidTopic: the name is not valid in Kafka or on some file system.
	ErrInvalidTopic error = kafka.ErrInvalidTopic
	// ErrInvalidPartitions: the partition count is out of range, or lower than the current one.
	ErrInvalidPartitions error = kafka.ErrInvalidPartitions
	// ErrInvalidConfig: a setting has an invalid value.
	ErrInvalidConfig error = kafka.ErrInvalidConfig
	// ErrInvalidRecord: a record that cannot be stored, such as one with a negative timestamp, or with a Sequence that its producer has
	// passed over.
	ErrInvalidRecord error = kafka.ErrInvalidRecord
	// ErrInvalidGroup: the group's name is empty.
	ErrInvalidGroup error = kafka.ErrInvalidGroup
	// ErrOffsetOutOfRange: the log does not hold the offset. Commits and Admin calls return it, and polls return it if the reset
	// policy is ResetNone.
	ErrOffsetOutOfRange error = kafka.ErrOffsetOutOfRange
	// ErrNoOffset: the group has committed nothing, and the reset policy is ResetNone.
	ErrNoOffset error = kafka.ErrNoOffset
	// ErrNotAssigned: the partition is not assigned to this consumer.
	ErrNotAssigned error = kafka.ErrNotAssigned
	// ErrNoSubscription: the consumer polled without a subscription or assignment.
	ErrNoSubscription error = kafka.ErrNoSubscription
	// ErrFenced: a newer instance with the same name has taken over.
	ErrFenced error = kafka.ErrFenced
	// ErrRebalance: the group is rebalancing.
	ErrRebalance error = kafka.ErrRebalance
	// ErrUnknownMember: the group does not know the member.
	ErrUnknownMember error = kafka.ErrUnknownMember
	// ErrIllegalGeneration: the generation is not the member's, or the partition has moved since.
	ErrIllegalGeneration error = kafka.ErrIllegalGeneration
	// ErrInconsistentProtocol: the member has no assignor that all other members support, or a name is used for both a consumer
	// group and a queue.
	ErrInconsistentProtocol error = kafka.ErrInconsistentProtocol
	// ErrGroupNotEmpty: the group has members.
	ErrGroupNotEmpty error = kafka.ErrGroupNotEmpty
	// ErrUnknownGroup: the group has neither members nor offsets, nor ever had members.
	ErrUnknownGroup error = kafka.ErrUnknownGroup
	// ErrGroupSubscribed: a member of the group subscribes to the topic.
	ErrGroupSubscribed error = kafka.ErrGroupSubscribed
	// ErrMetadataTooLarge: the metadata of an offset has more than 4096 bytes (offset.metadata.max.bytes).
	ErrMetadataTooLarge error = kafka.ErrMetadataTooLarge
	// ErrDiskFull: the append would leave less than Options.MinFree. Reads and commits still work, and appends succeed
	// again when there is space.
	ErrDiskFull error = kafka.ErrDiskFull
	// ErrFull: a topic or a queue has reached its bound; see FullError. The record was not written, and may be sent again. A call that has
	// waited for room also matches the error of its context.
	ErrFull error = kafka.ErrFull
	// ErrPartitionFailed: a storage error has taken the partition offline. The engine reopens it when the disk works
	// again; see Admin.Health. Until then:
	//
	//   - Producing, LastSequence and DeleteRecords return this error. So do reads and commits beyond the synced records,
	//     while automatic commits wait. Retention and compaction wait too.
	//   - Txn.Commit returns ErrTxnAborted if the transaction wrote to the partition, and the next transaction gets
	//     ErrConcurrentTransactions for it.
	//   - Engine.Close returns this error, and the next Open recovers.
	//   - Records that were synced only in the journal may be unreadable. If the journal fails as well, a commit that
	//     relies on them also fails the metadata store.
	//   - If it was the first sync after a crash that failed, no record can be read. The engine must then wait for all
	//     readers of the last segment, so a consumer that neither polls nor closes keeps the partition offline.
	//
	// The reopened partition may lack unsynced records. A manual commit of their offsets returns ErrOffsetOutOfRange.
	ErrPartitionFailed error = kafka.ErrPartitionFailed
	// ErrMetaFailed: a storage error has stopped the metadata store. The engine reopens it when the disk works again; see
	// Events.MetaFailed and Admin.Health. Until then queues deliver nothing, retention waits, and these return this error:
	//
	//   - commits, reading committed offsets, and joining an empty group;
	//   - changes of topics, and DeleteRecords;
	//   - new named producers, and other new producers once the ids that the engine had reserved are used up;
	//   - a partition's first use or first append since Open, and appends that need a new segment.
	//
	// A failed automatic commit does not fail the poll.
	ErrMetaFailed error = kafka.ErrMetaFailed
	// ErrStorage: the disk could not be read or written; the message says where. Other data stays readable.
	ErrStorage error = kafka.ErrStorage
	// ErrCorrupt: bytes on the disk are not what was written; see CorruptError. It is not retriable:
	// see Engine.SkipCorrupt and Engine.SkipCorruptMetadata.
	ErrCorrupt error = kafka.ErrCorrupt
	// ErrQuarantined is the reason of a CorruptError with which Engine.Verify reports a file in quarantine/ that holds
	// whole batches. The partition works without them. Removing the file ends the report.
	ErrQuarantined error = kafka.ErrQuarantined
	// ErrTimeout: a configured timeout has expired.
	ErrTimeout error = kafka.ErrTimeout
	// ErrOutcomeUnknown: the record may or may not have been stored, or the change may or may not have taken effect.
	ErrOutcomeUnknown error = kafka.ErrOutcomeUnknown
	// ErrRecordTooLarge: the record does not fit into ProducerConfig.MaxMessageBytes or the topic's max.message.bytes.
	ErrRecordTooLarge error = kafka.ErrRecordTooLarge
	// ErrBufferFull: the producer's buffer is full.
	ErrBufferFull error = kafka.ErrBufferFull
	// ErrNoTxn: a transactional producer produces inside a transaction only.
	ErrNoTxn error = kafka.ErrNoTxn
	// ErrTxnDone: the transaction has ended.
	ErrTxnDone error = kafka.ErrTxnDone
	// ErrTxnAborted: the transaction must be aborted, or already has been: one of its records failed, it timed out, or
	// another call aborted it (TRANSACTION_ABORTABLE).
	ErrTxnAborted error = kafka.ErrTxnAborted
	// ErrUnstableOffset: a transaction is about to commit an offset of the group in this partition; polls wait for it
	// (UNSTABLE_OFFSET_COMMIT).
	ErrUnstableOffset error = kafka.ErrUnstableOffset
	// ErrInvalidTxnState: the call does not fit the state of the transaction. For example, none is open, it is being
	// ended, or Abort is called after it has committed (INVALID_TXN_STATE).
	ErrInvalidTxnState error = kafka.ErrInvalidTxnState
	// ErrConcurrentTransactions: the marker of the id's previous transaction has not reached this partition, which was
	// offline. Retry later in a new transaction (CONCURRENT_TRANSACTIONS).
	ErrConcurrentTransactions error = kafka.ErrConcurrentTxns
	// ErrUnsupported: this version, or this kind of client, does not support the operation.
	ErrUnsupported error = kafka.ErrUnsupported
)

// CorruptError says which offsets of a partition cannot be read, and where their bytes are. It matches ErrCorrupt.
// Damage to the metadata has no partition, and From and To are -1. Its fields and methods are:
//
//	type CorruptError struct {
//		TopicPartition
//		From, To int64  // offsets [From, To) are affected; To is -1 if unknown
//		File     string // path of the damaged file
//		Pos      int64  // byte position in File
//		Reason   error
//	}
//
//	func (e *CorruptError) Error() string
//	func (e *CorruptError) Unwrap() []error // ErrCorrupt and Reason
type CorruptError = kafka.CorruptError

// PartitionError is returned by Poll when one partition cannot be read. The position has not moved, and the partition is paused.
// Other partitions are not affected.
//
// After a retriable error, such as ErrPartitionFailed, the consumer tries the partition again each second, and resumes it when a read
// works. It reports the outage only once. After other errors, and after ErrUnknownTopic and ErrLocked, the partition stays paused until
// Seek, Resume or, if it is damaged, Engine.SkipCorrupt.
type PartitionError struct {
	TopicPartition
	Offset int64 // the consumer's position
	Err    error
}

func (e *PartitionError) Error() string {
	return fmt.Sprintf("%s at offset %d: %v", e.TopicPartition, e.Offset, e.Err)
}

// Unwrap returns the reason.
func (e *PartitionError) Unwrap() error { return e.Err }

// PollTimeoutError reports that a member was removed from its group because it did not poll within
// ConsumerConfig.MaxPollInterval. Poll returns it once, and the next Poll rejoins. It matches ErrTimeout.
type PollTimeoutError struct {
	Member         string
	TopicPartition       // of the last delivered record
	Offset         int64 // its offset, -1 if there was none
	Elapsed, Limit time.Duration
}

func (e *PollTimeoutError) Error() string {
	at := "with no record delivered"
	if e.Offset >= 0 {
		at = fmt.Sprintf("last at %s offset %d", e.TopicPartition, e.Offset)
	}
	return fmt.Sprintf("member %s has not polled for %v (limit %v), %s",
		kafka.Printable(e.Member), e.Elapsed, e.Limit, at)
}

// Unwrap makes the error match ErrTimeout.
func (e *PollTimeoutError) Unwrap() error { return kafka.ErrTimeout }

// IsRetriable reports whether the same call may succeed later without any other change. An error whose outcome is unknown is not
// retriable: the record may already be kept. An error for which NeedsAbort is true is not retriable either.
func IsRetriable(err error) bool { return kafka.IsRetriable(err) }

// IsFatal reports whether the producer, consumer or engine that returned err is unusable and must be replaced.
func IsFatal(err error) bool { return kafka.IsFatal(err) }

// NeedsAbort reports whether the open transaction must be aborted after err.
func NeedsAbort(err error) bool { return kafka.NeedsAbort(err) }

// KindOf returns the first of this package's Err values that err wraps, or nil. There are few such values, so their text is
// suitable as the label of a metric.
func KindOf(err error) error {
	if kind, ok := errors.AsType[*kafka.Error](err); ok {
		return kind
	}
	return nil
}

// recordTooLarge returns an ErrRecordTooLarge that names each limit that size exceeds.
func recordTooLarge(size, producerLimit, topicLimit int, topic string) error {
	var limits string
	if size > producerLimit {
		limits += fmt.Sprintf("; ProducerConfig.MaxMessageBytes is %d", producerLimit)
	}
	if size > topicLimit {
		limits += fmt.Sprintf("; max.message.bytes of topic %s is %d", topic, topicLimit)
	}
	return fmt.Errorf("%w: %d bytes in a batch of its own%s", kafka.ErrRecordTooLarge, size, limits)
}
