package engine_test

import (
	"context"
	"errors"
	"fmt"
	"io"
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/internal/test/rig"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/streamtest"
)

func TestWhatMayBeDoneAfterAnError(t *testing.T) {
	unknown := kafka.OutcomeUnknown
	for _, tc := range []struct {
		err              error
		retriable, fatal bool
	}{
		{nil, false, false},
		{io.EOF, false, false},
		{context.Canceled, false, false},
		{context.DeadlineExceeded, false, false},
		{stream.ErrClosed, false, true},
		{stream.ErrLocked, true, false},
		{stream.ErrReadOnly, false, false},
		{stream.ErrUnknownTopic, true, false},
		{stream.ErrTopicExists, false, false},
		{stream.ErrInvalidTopic, false, false},
		{stream.ErrInvalidPartitions, false, false},
		{stream.ErrInvalidConfig, false, false},
		{stream.ErrInvalidRecord, false, false},
		{stream.ErrInvalidGroup, false, false},
		{stream.ErrOffsetOutOfRange, false, false},
		{stream.ErrNoOffset, false, false},
		{stream.ErrNotAssigned, false, false},
		{stream.ErrNoSubscription, false, false},
		{stream.ErrFenced, false, true},
		{kafka.ErrOutOfOrderSequence, false, true},
		{stream.ErrRebalance, true, false},
		{stream.ErrUnknownMember, false, false},
		{stream.ErrDiskFull, true, false},
		{stream.ErrPartitionFailed, true, false},
		{stream.ErrStorage, true, false},
		{stream.ErrCorrupt, false, false},
		{stream.ErrTimeout, true, false},
		{stream.ErrOutcomeUnknown, false, false},
		{stream.ErrRecordTooLarge, false, false},
		{stream.ErrBufferFull, true, false},
		{stream.ErrNoTxn, false, false},
		{stream.ErrTxnDone, false, false},
		{stream.ErrUnsupported, false, false},
		// An unknown outcome must not be retried blindly.
		{unknown(stream.ErrTimeout), false, false},
		{unknown(stream.ErrDiskFull), false, false},
		{unknown(stream.ErrClosed), false, true},
		{unknown(context.Canceled), false, false},
		// Wrapped and joined errors are classified by their parts. One fatal part makes the error fatal and not retriable.
		{fmt.Errorf("topic a: %w", stream.ErrDiskFull), true, false},
		{&stream.PartitionError{Err: stream.ErrDiskFull}, true, false},
		{&stream.PartitionError{Err: stream.ErrClosed}, false, true},
		{&stream.CorruptError{}, false, false},
		{&stream.PollTimeoutError{}, true, false},
		{errors.Join(io.EOF, stream.ErrFenced), false, true},
		{errors.Join(stream.ErrInvalidRecord, stream.ErrFenced), false, true},
		{errors.Join(stream.ErrDiskFull, stream.ErrFenced), false, true},
	} {
		if stream.IsRetriable(tc.err) != tc.retriable || stream.IsFatal(tc.err) != tc.fatal || stream.NeedsAbort(tc.err) {
			t.Errorf("%v: retriable %v, fatal %v, needs abort %v",
				tc.err, stream.IsRetriable(tc.err), stream.IsFatal(tc.err), stream.NeedsAbort(tc.err))
		}
	}
}

func TestErrorStructsMatchTheirKindAndTheirReason(t *testing.T) {
	reason := errors.New("reason")
	for _, tc := range []struct {
		err  error
		want []error
	}{
		{&stream.CorruptError{TopicPartition: rig.TP("a", 1), From: 3, To: -1, File: "f"}, []error{stream.ErrCorrupt}},
		{&stream.CorruptError{Reason: reason}, []error{stream.ErrCorrupt, reason}},
		{&stream.PartitionError{TopicPartition: rig.TP("a", 1), Err: stream.ErrCorrupt}, []error{stream.ErrCorrupt}},
		{&stream.PartitionError{Err: &stream.CorruptError{Reason: reason}}, []error{stream.ErrCorrupt, reason}},
		{&stream.PollTimeoutError{Member: "m", Limit: time.Second}, []error{stream.ErrTimeout}},
	} {
		err := fmt.Errorf("wrapped: %w", tc.err)
		for _, kind := range tc.want {
			kit.Is(t, err, kind)
		}
		if tc.err.Error() == "" {
			t.Errorf("%T says nothing", tc.err)
		}
	}
	var corrupt *stream.CorruptError
	err := error(&stream.PartitionError{Err: &stream.CorruptError{TopicPartition: rig.TP("a", 1), From: 3, To: 9}})
	if !errors.As(err, &corrupt) || corrupt.From != 3 || corrupt.To != 9 || corrupt.Topic != "a" || corrupt.Partition != 1 {
		t.Fatalf("%+v", corrupt)
	}
	// Kinds do not match each other.
	kinds := []error{
		stream.ErrClosed, stream.ErrLocked, stream.ErrDiskFull, stream.ErrPartitionFailed, stream.ErrMetaFailed,
		stream.ErrNoTxn, stream.ErrTxnDone,
	}
	for i, a := range kinds {
		for k, b := range kinds {
			if errors.Is(a, b) != (i == k) {
				t.Errorf("%q is %q: %v", a, b, i != k)
			}
		}
	}
}

func TestConfigsReportAllFaultsAtOnce(t *testing.T) {
	eng := streamtest.New(t)
	_, err := eng.NewProducer(t.Context(), stream.ProducerConfig{
		Acks: 9, BatchSize: -1, MaxInFlight: -1, Name: "n", TransactionalID: "t", Linger: -1,
	})
	kit.Is(t, err, stream.ErrInvalidConfig)
	kit.Contains(t, err.Error(), "Acks", "BatchSize", "MaxInFlight", "Linger", "TransactionalID")
	_, err = eng.NewProducer(t.Context(), stream.ProducerConfig{TransactionTimeout: time.Hour})
	kit.Is(t, err, stream.ErrInvalidConfig)
	kit.Contains(t, err.Error(), "without a TransactionalID", "15m")
	kit.Is(t, eng.Process(t.Context(), stream.ProcessConfig{MaxRecords: -1}, nil), stream.ErrInvalidConfig)
	kit.Contains(t, eng.Process(t.Context(), stream.ProcessConfig{MaxRecords: -1}, nil).Error(), "Producer.TransactionalID",
		"Consumer.Group", "MaxRecords")
	_, err = eng.NewProducer(t.Context(), stream.ProducerConfig{
		Compression: 5, BufferMemory: 1, Linger: 2, DeliveryTimeout: 1, Interceptors: []stream.ProducerInterceptor{nil},
	})
	kit.Is(t, err, stream.ErrInvalidConfig)
	kit.Contains(t, err.Error(), "Compression", "BufferMemory", "DeliveryTimeout", "interceptor")
	_, err = eng.NewConsumer(t.Context(), stream.ConsumerConfig{Reset: 9, MaxBytes: -1, CommitInterval: -1, InstanceID: "i"})
	kit.Is(t, err, stream.ErrInvalidConfig)
	kit.Contains(t, err.Error(), "Reset", "MaxBytes", "CommitInterval", "InstanceID")
	for _, c := range []stream.ConsumerConfig{{Visibility: 9}, {Visibility: -1}, {Isolation: 1}, {Isolation: 9}, {Isolation: -1}} {
		if _, err := eng.NewConsumer(t.Context(), c); !errors.Is(err, stream.ErrInvalidConfig) {
			t.Errorf("%+v: %v", c, err)
		}
	}
	_, err = eng.NewConsumer(t.Context(), stream.ConsumerConfig{Topics: []string{"a/b"}})
	kit.Is(t, err, stream.ErrInvalidTopic)
}

// KindOf and the functions for a handler's errors see through wrapping.
func TestInspectingErrors(t *testing.T) {
	type facts struct {
		kind                      error
		rejection, snooze, delays bool
		delay                     time.Duration
	}
	for err, want := range map[error]facts{
		nil:                             {},
		errors.New("mail"):              {},
		stream.Reject(stream.ErrClosed): {kind: stream.ErrClosed, rejection: true},
		fmt.Errorf("mail: %w", stream.Snooze(time.Hour)): {snooze: true, delays: true, delay: time.Hour},
		stream.RetryAfter(0, stream.ErrTimeout):          {kind: stream.ErrTimeout, delays: true},
	} {
		got := facts{kind: stream.KindOf(err), rejection: stream.IsRejection(err), snooze: stream.IsSnooze(err)}
		got.delay, got.delays = stream.DelayOf(err)
		if got != want {
			t.Errorf("%v: got %+v, want %+v", err, got, want)
		}
	}
}
