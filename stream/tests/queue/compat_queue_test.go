package queue_test

import (
	"context"
	"iter"
	"time"

	"github.com/runnelmq/runnel/stream"
)

// The released names of queues, with their types. Programs depend on them: add, never change.
var (
	_ error                           = stream.ErrLeaseLost
	_ func(error) error               = stream.Reject
	_ func(*stream.QueueConfig) error = (*stream.QueueConfig).Validate

	_ func(stream.Client, context.Context, stream.QueueConfig) (stream.Queue, error) = stream.Client.NewQueue

	_ interface {
		Run(context.Context, func(context.Context, *stream.Delivery) error) error
		Receive(context.Context, int) ([]*stream.Delivery, error)
		Accept(context.Context, ...*stream.Delivery) error
		Release(context.Context, time.Duration, ...*stream.Delivery) error
		Reject(context.Context, error, ...*stream.Delivery) error
		Renew(context.Context, ...*stream.Delivery) error
		Close(context.Context) error
	} = stream.Queue(nil)
	_ interface {
		DeadLetters(context.Context, string) iter.Seq2[stream.DeadLetter, error]
		Redrive(context.Context, string, func(stream.DeadLetter) bool) (int, error)
	} = stream.Admin(nil)
	_ stream.HandlerInterceptor = interface {
		stream.ConsumerInterceptor
		OnHandle(context.Context, *stream.Delivery) (context.Context, func(error))
	}(nil)
	_ func(
		stream.Codec[int], stream.Codec[bool],
		func(context.Context, *stream.Delivery, stream.TypedRecord[int, bool]) error,
	) func(context.Context, *stream.Delivery) error = stream.TypedHandler[int, bool]

	_ = stream.QueueConfig{
		Group: "", Topics: []string{}, Workers: int(0), MaxAttempts: int(0), DeadLetter: "",
		Backoff: func(int) time.Duration { return 0 }, Interceptors: []stream.ConsumerInterceptor{},
		Lease: time.Second, MaxRunTime: time.Second, DrainTimeout: time.Second,
	}
	_ = stream.Delivery{Record: stream.Record{}, Attempt: int(0), Deadline: time.Time{}}
	_ = stream.DeadLetter{Record: stream.Record{}, Reason: "", Time: time.Time{}, Attempts: int(0)}
	_ = stream.QueueStats{
		Ready: int64(0), InWork: int64(0), Waiting: int64(0), Dead: int64(0),
		WaitingUntil: time.Time{}, Oldest: time.Second,
	}
	_ = stream.GroupInfo{Queue: &stream.QueueInfo{
		QueueStats: stream.QueueStats{}, Partitions: map[stream.TopicPartition]stream.QueueStats{},
		Topics: []string{}, Open: int(0), MaxAttempts: int(0), Lease: time.Second, DeadLetter: "",
	}}
	_ = stream.Metrics{Queues: map[string]stream.QueueMetrics{"": {
		QueueStats: stream.QueueStats{}, Delivered: int64(0), Accepted: int64(0), Released: int64(0),
		Expired: int64(0), Died: int64(0), Redriven: int64(0), Removed: int64(0), Syncs: int64(0),
	}}}
	_ = stream.Events{QueueRecordsRemoved: func(queue string, tp stream.TopicPartition, records int64) {}}
	_ = stream.MetadataLoss{Queues: true}
)
