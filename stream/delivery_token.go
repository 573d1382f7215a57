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
	first  identity.FirstRound
}

// Bind attaches a new delivery to its queue and its attempt, and records the job's identity. It also removes a derived token
// and the header that a move has added, so that interceptors and handlers get the record as the program made it. Call it before any
// other use of the delivery.
func (in *deliveryInside) Bind(d *Delivery, queue string, a attempt) {
	in.Attempt = a
	in.origin = deliveryOrigin{queue, d.Record.cutOrigin(), d.Offset, identity.FirstRoundOf(d.Headers)}
	d.Headers = identity.HideDerivedToken(d.Headers)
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
// A job also keeps its token if a restore has lost it, and its source enqueues it again. That holds for
//
//   - the records of Finish, in whichever round it is called, and of the first Save of a name, which include the children and undos
//     of package job;
//   - the jobs that a handler of package state produces;
//   - a tick of package cron, and the job that a stored message of job.SendOrStart starts.
//
// For the first two, the record must have the same topic, kind, id, key and value again, so keep the time and random numbers out of them.
// Such a token is in the header runnel.outbox, which consumers and Jobs.List see, but a Delivery does not have. If you produce such a
// record to its topic again, it has the same token. For a new token, remove the header, as job.Kind.Record does.
//
// Every other job has a different token. That includes:
//
//   - another job with the same ID;
//   - the same record in another queue;
//   - a job that Enqueue or a producer sends a second time, even from a handler;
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

// Identity returns the identity of the delivery's record by its present fields, and by the headers that Bind has removed. Its
// Checksum leaves out the key and the value.
func (in *deliveryInside) Identity(d *Delivery) identity.Record {
	first, _ := identity.CutOrigin(d.Headers, d.Offset)
	record := identity.Of(TopicPartition{Topic: d.Topic, Partition: d.Partition}, first, d.Timestamp.UnixMilli(), nil, nil, d.Headers)
	if in.origin.queue != "" && d.Offset == in.origin.offset {
		record.Offset = in.origin.record.Offset
		record.Row = in.origin.record.Row
	}
	return record
}
