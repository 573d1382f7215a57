package stream

import (
	"context"
	"slices"

	"github.com/runnelmq/runnel/internal/queue"
)

// HandlerInterceptor is an interceptor in QueueConfig.Interceptors that also surrounds the handler of Queue.Run, as a
// span of a trace does. A panic in it is recovered and logged.
type HandlerInterceptor interface {
	ConsumerInterceptor
	// OnHandle is called on the handler's goroutine, after OnConsume. It returns the handler's context, which it
	// derives from ctx, and a function that gets the handler's result; a panic is an error. Either may be nil. These
	// functions are called in the reverse order of the interceptors.
	OnHandle(ctx context.Context, d *Delivery) (context.Context, func(err error))
}

func (q *queueClient) interceptConsume(ds ...*Delivery) {
	if len(q.c.Interceptors) == 0 {
		return
	}
	rs := make([]Record, len(ds))
	for i, d := range ds {
		rs[i] = d.Record
	}
	for _, i := range q.c.Interceptors {
		q.e.callRecovering(func() { i.OnConsume(rs) })
	}
	for i, d := range ds {
		d.Record = rs[i]
	}
}

func (q *queueClient) interceptHandle(ctx context.Context, d *Delivery) (_ context.Context, ends []func(error)) {
	for _, i := range q.handlerInterceptors {
		q.e.callRecovering(func() {
			derived, end := i.OnHandle(ctx, d)
			if derived != nil {
				ctx = derived
			}
			if end != nil {
				ends = append(ends, end)
			}
		})
	}
	return ctx, ends
}

func (q *queueClient) interceptEnd(ends []func(error), err error) {
	for _, end := range slices.Backward(ends) {
		q.e.callRecovering(func() { end(err) })
	}
}

func (q *queueClient) interceptAccept(l *queue.Lease) {
	for _, i := range q.c.Interceptors {
		o := Offsets{l.TopicPartition: {Offset: l.Offset + 1, LeaderEpoch: l.LeaderEpoch}}
		q.e.callRecovering(func() { i.OnCommit(o) })
	}
}
