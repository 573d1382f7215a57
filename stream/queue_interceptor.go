package stream

import (
	"context"

	"github.com/runnelmq/runnel/internal/client"
	"github.com/runnelmq/runnel/internal/queue/lease"
)

// HandlerInterceptor is an interceptor in QueueConfig.Interceptors that also wraps each call of the handler of Queue.Run, for
// example in a span of a trace. A panic in it is recovered and logged.
type HandlerInterceptor interface {
	ConsumerInterceptor
	// OnHandle is called on the handler's goroutine, after OnConsume. It returns the handler's context, which it derives from
	// ctx, and a function that is called with the handler's result. A panic of the handler reaches that function as an error.
	// Either return value may be nil. The returned functions are called in the reverse order of the interceptors.
	OnHandle(ctx context.Context, d *Delivery) (context.Context, func(err error))
}

// interceptConsume calls OnConsume, which may change the records of the deliveries.
func (q *queueClient) interceptConsume(deliveries ...*Delivery) {
	recordOf := func(d *Delivery) *Record { return &d.Record }
	client.InterceptDeliveries(q.logger, q.config.Interceptors, deliveries, recordOf, locate)
}

// interceptAccept calls OnCommit for an accept that is durable. Each interceptor gets a map of its own.
func (q *queueClient) interceptAccept(lease *lease.Lease) {
	if lease.Cancelled() {
		return
	}
	for _, interceptor := range q.config.Interceptors {
		after := Offsets{lease.TopicPartition: {Offset: lease.Offset + 1, LeaderEpoch: lease.LeaderEpoch}}
		client.CallRecovering(q.logger, func() { interceptor.OnCommit(after) })
	}
}
