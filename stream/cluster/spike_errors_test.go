package cluster_test

import (
	"context"
	"errors"
	"fmt"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/runnelmq/runnel/internal/kafka"
)

// kinds maps cluster and kgo errors to the errors that callers see.
var kinds = []struct {
	from error
	kind error
}{
	{kerr.UnknownTopicOrPartition, kafka.ErrUnknownTopic},
	{kerr.UnknownTopicID, kafka.ErrUnknownTopic},
	{kerr.TopicAlreadyExists, kafka.ErrTopicExists},
	{kerr.InvalidTopicException, kafka.ErrInvalidTopic},
	{kerr.InvalidPartitions, kafka.ErrInvalidPartitions},
	{kerr.InvalidConfig, kafka.ErrInvalidConfig},
	{kerr.InvalidReplicationFactor, kafka.ErrInvalidConfig},
	{kerr.InvalidTransactionTimeout, kafka.ErrInvalidConfig},
	{kerr.InvalidRecord, kafka.ErrInvalidRecord},
	{kerr.InvalidTimestamp, kafka.ErrInvalidRecord},
	{kerr.InvalidGroupID, kafka.ErrInvalidGroup},
	{kerr.OffsetOutOfRange, kafka.ErrOffsetOutOfRange},
	{kerr.ProducerFenced, kafka.ErrFenced},
	{kerr.InvalidProducerEpoch, kafka.ErrFenced},
	{kerr.FencedInstanceID, kafka.ErrFenced},
	{kerr.OutOfOrderSequenceNumber, kafka.ErrOutOfOrderSequence},
	{kerr.RebalanceInProgress, kafka.ErrRebalance},
	{kerr.IllegalGeneration, kafka.ErrRebalance},
	{kerr.StaleMemberEpoch, kafka.ErrRebalance},
	{kerr.UnknownMemberID, kafka.ErrUnknownMember},
	{kerr.KafkaStorageError, kafka.ErrPartitionFailed},
	{kerr.CorruptMessage, kafka.ErrCorrupt},
	{kerr.RequestTimedOut, kafka.ErrTimeout},
	{kerr.MessageTooLarge, kafka.ErrRecordTooLarge},
	{kerr.RecordListTooLarge, kafka.ErrRecordTooLarge},
	{kerr.InvalidTxnState, kafka.ErrNoTxn},
	{kerr.UnsupportedVersion, kafka.ErrUnsupported},
	{kgo.ErrClientClosed, kafka.ErrClosed},
	{kgo.ErrMaxBuffered, kafka.ErrBufferFull},
	{kgo.ErrRecordTimeout, kafka.ErrTimeout},
	{kgo.ErrRecordRetries, kafka.ErrTimeout},
	{kgo.ErrAborting, kafka.ErrTxnDone},
}

// fault wraps a cluster error with its kind. errors.Is matches both.
func fault(err error) error {
	for _, k := range kinds {
		if errors.Is(err, k.from) {
			return fmt.Errorf("%w: %w", k.kind, err)
		}
	}
	return err
}

// produceFault is fault for a record passed to kgo. An idempotent kgo producer fails a record only if it is sure that
// no broker stored it. Records pending when the client closes may still be in flight.
func produceFault(err error) error {
	if err == nil {
		return nil
	}
	if errors.Is(err, kgo.ErrClientClosed) {
		return kafka.OutcomeUnknown(fault(err))
	}
	return fault(err)
}

// cut is the error of a call that ends before its record's outcome is known.
func cut(ctx context.Context) error { return kafka.OutcomeUnknown(kafka.ContextError(ctx)) }
