package stream

import (
	"github.com/runnelmq/runnel/internal/base/hidden"
	"github.com/runnelmq/runnel/internal/queue/identity"
)

// deliveryOrigin identifies the job of a delivery, even if the application changes the delivery's fields.
type deliveryOrigin struct {
	queue  string
	record identity.Record
	offset int64 // the record's current offset
}

// Bind attaches a new delivery to its queue and its attempt, and records the job's identity. It also removes the header that a
// move has added, so that interceptors and handlers get the record as it was before the move. Call it before any other use of the
// delivery.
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

// Token returns the job's idempotency key, which you can pass to a service that drops repeated requests. It has 32 letters and
// digits. The token is the same in each attempt, after a restore, after a move, and for an outbox row that is sent again. Do not
// use Offset as such a key, since a restore or a move gives the offset to another job.
//
// Every other job has a different token. That includes:
//
//   - another job with the same ID;
//   - the same record in another queue;
//   - a job that is enqueued again after a restore, even by Finish or by a parent;
//   - each round of job.Job.Continue, which outbox.Once also treats as another job.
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

// Queue returns the name of the delivery's queue, or "" if the application has made the delivery.
func (in *deliveryInside) Queue() string { return in.origin.queue }

// FirstOffset returns the offset that the record had before any move.
func (in *deliveryInside) FirstOffset(d *Delivery) int64 {
	if in.origin.queue != "" && d.Offset == in.origin.offset {
		return in.origin.record.Offset
	}
	first, _ := identity.CutOrigin(d.Headers, d.Offset)
	return first
}
