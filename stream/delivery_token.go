package stream

import (
	"github.com/runnelmq/runnel/internal/base/hidden"
	"github.com/runnelmq/runnel/internal/queue/identity"
)

// deliveryOrigin is what a delivery stands for, whatever becomes of its fields.
type deliveryOrigin struct {
	queue  string
	record identity.Record
	offset int64 // the record's present one
}

// Bind is the first call for a delivery of a queue. Interceptors and handlers get the record as it was before any move.
func (in *deliveryInside) Bind(d *Delivery, queue string, a attempt) {
	in.Attempt = a
	in.origin = deliveryOrigin{queue, d.Record.cutOrigin(), d.Offset}
}

// cutOrigin removes the header that a move has added, and returns the record's identity.
func (r *Record) cutOrigin() identity.Record {
	var first int64
	first, r.Headers = identity.CutOrigin(r.Headers, r.Offset)
	tp := TopicPartition{Topic: r.Topic, Partition: r.Partition}
	return identity.Of(tp, first, r.Timestamp.UnixMilli(), r.Key, r.Value, r.Headers)
}

// Token returns the job's idempotency key, for a service that drops repeated requests: 32 letters and digits. It is the same in
// each attempt, after a restore and after a move, and for an outbox row that is sent again. Each other job has another, also one
// with the same ID, and so has the same record in another queue. Offset is no such key, since a restore or a move gives it to
// other jobs. A job that is enqueued anew after a restore is another job, even if Finish or a parent enqueues it.
// Each round of job.Job.Continue has a token of its own, and is another job to outbox.Once.
func (d *Delivery) Token() string {
	if d == nil {
		return ""
	}
	origin := &hidden.Of(d).origin
	if origin.queue == "" {
		made := d.Record
		return new(made.cutOrigin()).Token("")
	}
	return origin.record.Token(origin.queue)
}

// FirstOffset returns the offset that the record had before any move.
func (in *deliveryInside) FirstOffset(d *Delivery) int64 {
	if in.origin.queue != "" && d.Offset == in.origin.offset {
		return in.origin.record.Offset
	}
	first, _ := identity.CutOrigin(d.Headers, d.Offset)
	return first
}
