package cluster

import (
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/workers/keeper"
)

// ErrAccessDenied means that the cluster refused the credentials, or that its ACLs forbid the operation.
var ErrAccessDenied = keeper.ErrAccessDenied

// ErrForgottenTxn means that a transaction of the producer hangs in a partition, and Kafka no longer knows whether it was committed.
// A transactional or named producer returns it when it writes to that partition, and so does Process. The outbox and cron log it,
// and keep trying. Its text says what an operator must do.
var ErrForgottenTxn = kafka.ErrForgottenTxn

var (
	errConnect    = errors.New("cannot connect")
	errNoResponse = errors.New("no response from the broker")
	errNotYet     = errors.New("the cluster has not applied the change yet")
	errNoGroup    = fmt.Errorf("%w: the group's name is empty", kafka.ErrInvalidGroup)
)

// kinds maps Kafka's errors to those of package stream. A stale producer epoch is missing: see transaction.explain.
var kinds = map[*kerr.Error]error{
	kerr.UnknownTopicOrPartition:            kafka.ErrUnknownTopic,
	kerr.UnknownTopicID:                     kafka.ErrUnknownTopic,
	kerr.TopicAlreadyExists:                 kafka.ErrTopicExists,
	kerr.InvalidTopicException:              kafka.ErrInvalidTopic,
	kerr.InvalidPartitions:                  kafka.ErrInvalidPartitions,
	kerr.InvalidConfig:                      kafka.ErrInvalidConfig,
	kerr.InvalidReplicationFactor:           kafka.ErrInvalidConfig,
	kerr.InvalidTransactionTimeout:          kafka.ErrInvalidConfig,
	kerr.InvalidSessionTimeout:              kafka.ErrInvalidConfig,
	kerr.InvalidRecord:                      kafka.ErrInvalidRecord,
	kerr.InvalidTimestamp:                   kafka.ErrInvalidRecord,
	kerr.MessageTooLarge:                    kafka.ErrRecordTooLarge,
	kerr.RecordListTooLarge:                 kafka.ErrRecordTooLarge,
	kerr.OffsetOutOfRange:                   kafka.ErrOffsetOutOfRange,
	kerr.OffsetMetadataTooLarge:             kafka.ErrMetadataTooLarge,
	kerr.InvalidGroupID:                     kafka.ErrInvalidGroup,
	kerr.GroupIDNotFound:                    kafka.ErrUnknownGroup,
	kerr.NonEmptyGroup:                      kafka.ErrGroupNotEmpty,
	kerr.GroupSubscribedToTopic:             kafka.ErrGroupSubscribed,
	kerr.InconsistentGroupProtocol:          kafka.ErrInconsistentProtocol,
	kerr.FencedInstanceID:                   kafka.ErrFenced,
	kerr.RebalanceInProgress:                kafka.ErrRebalance,
	kerr.IllegalGeneration:                  kafka.ErrIllegalGeneration,
	kerr.StaleMemberEpoch:                   kafka.ErrIllegalGeneration,
	kerr.UnknownMemberID:                    kafka.ErrUnknownMember,
	kerr.TransactionAbortable:               kafka.ErrTxnAborted,
	kerr.KafkaStorageError:                  kafka.ErrPartitionFailed,
	kerr.CorruptMessage:                     kafka.ErrCorrupt,
	kerr.UnsupportedVersion:                 kafka.ErrUnsupported,
	kerr.PolicyViolation:                    kafka.ErrUnsupported,
	kerr.TopicDeletionDisabled:              kafka.ErrUnsupported,
	kerr.SaslAuthenticationFailed:           ErrAccessDenied,
	kerr.UnsupportedSaslMechanism:           ErrAccessDenied,
	kerr.TopicAuthorizationFailed:           ErrAccessDenied,
	kerr.GroupAuthorizationFailed:           ErrAccessDenied,
	kerr.ClusterAuthorizationFailed:         ErrAccessDenied,
	kerr.TransactionalIDAuthorizationFailed: ErrAccessDenied,
}

// codeError converts a response's error code. subject is what it refers to, and message the broker's text or nil.
func codeError(code int16, subject any, message *string) error {
	if code == 0 {
		return nil
	}
	err := fmt.Errorf("%s: %w", kafka.Printable(fmt.Sprint(subject)), kerr.ErrorForCode(code))
	if message != nil && *message != "" {
		err = fmt.Errorf("%w (%s)", err, kafka.Printable(*message))
	}
	return requestError(err)
}

// diskFullError returns ErrDiskFull if a Runnel's message says that it has refused a batch for that reason, and otherwise nil.
// Kafka's protocol has one code for all storage errors.
func diskFullError(code int16, tp kafka.TopicPartition, message *string) error {
	if code != kerr.KafkaStorageError.Code || message == nil {
		return nil
	}
	cause, isFull := strings.CutPrefix(*message, fmt.Sprintf("%s: %v: ", tp, kafka.ErrDiskFull))
	if !isFull || strings.Contains(cause, kafka.ErrOutcomeUnknown.Error()) {
		return nil
	}
	return fmt.Errorf("%s: %w: %s: %w", tp, kafka.ErrDiskFull, kafka.Printable(cause), kerr.KafkaStorageError)
}

// requestError wraps an error of franz-go, so that it also matches the corresponding error of package stream or of this package.
func requestError(err error) error {
	code, hasCode := errors.AsType[*kerr.Error](err)
	switch {
	case kinds[code] != nil:
		return fmt.Errorf("%w: %w", kinds[code], err)
	case err == nil, hasCode, errors.Is(err, errConnect):
		return err
	case errors.Is(err, kgo.ErrClientClosed):
		return kafka.ErrClosed
	case strings.Contains(err.Error(), "broker is too old"): // franz-go does not export this error
		return fmt.Errorf("%w: %w", kafka.ErrUnsupported, err)
	}
	return fmt.Errorf("%w: %w", errNoResponse, err)
}

// isTransient reports whether the same request should be sent again.
func isTransient(err error) bool {
	return isAny(err, errConnect, errNoResponse, errNotYet, kerr.ConcurrentTransactions, kerr.BrokerNotAvailable) ||
		(kerr.IsRetriable(err) && !isAny(err, kafka.ErrUnknownTopic, kafka.ErrCorrupt))
}

// isUnwritable reports whether a record can never be written.
func isUnwritable(err error) bool { return isAny(err, kafka.ErrRecordTooLarge, kafka.ErrInvalidRecord) }

// isAny reports whether err matches one of the targets.
func isAny(err error, targets ...error) bool {
	return err != nil && slices.ContainsFunc(targets, func(target error) bool { return errors.Is(err, target) })
}
