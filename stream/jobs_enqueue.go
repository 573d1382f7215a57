package stream

import (
	"context"
	"fmt"
	"time"

	"github.com/runnelmq/runnel/internal/backend"
	"github.com/runnelmq/runnel/internal/base/usercode"
	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/queue/identity"
	"github.com/runnelmq/runnel/internal/queue/ledger"
)

// Ticket names the job that stands for an enqueued record, for ever. Store all its fields, for example as JSON. After a restore or a
// move, or in a new topic of the same name, it gives that job's outcome or ErrUnknownJob.
type Ticket struct {
	Topic     string
	Partition int32
	Offset    int64
	ID        string // "": none

	// Duplicate says that the record will not run, because another job had its id. The ticket names that job.
	Duplicate bool

	// Kind is the HeaderKind of the job that the ticket names. That of a duplicate may differ from the one that was enqueued.
	Kind string
	// UnixMilli and Checksum describe the job's record, since another can get its place. Like Kind, they are zero if they are
	// not known: in the ticket of a duplicate whose job has lost its record, and in one that a program has made.
	UnixMilli int64
	Checksum  uint32
}

func (t *Ticket) place() ledger.Place { return placeOf(t.Topic, t.Partition, t.Offset) }

func placeOf(topic string, partition int32, offset int64) ledger.Place {
	return ledger.Place{TopicPartition: TopicPartition{Topic: topic, Partition: partition}, Offset: offset}
}

// literalProducer is a Producer that knows whether it stores keys and values as it gets them. A wrapper may encrypt them.
type literalProducer interface{ IsLiteral() bool }

// IsLiteral implements literalProducer.
func (p *producer) IsLiteral() bool { return len(p.c.Interceptors) == 0 }

// TicketOf lets package job spare the call of the backend for a record without an id.
func (*jobsInside) TicketOf(p Producer, r *Record, receipt Receipt) Ticket {
	return ticketOf(p, r, receipt)
}

func ticketOf(p Producer, r *Record, receipt Receipt) Ticket {
	kind, _ := r.header(HeaderKind)
	t := Ticket{Topic: receipt.Topic, Partition: receipt.Partition, Offset: receipt.Offset, ID: r.jobID(), Kind: string(kind)}
	if !receipt.Timestamp.IsZero() {
		t.UnixMilli = receipt.Timestamp.UnixMilli()
	}
	if p, ok := p.(literalProducer); ok && p.IsLiteral() {
		t.Checksum = identity.Checksum(r.Key, r.Value)
	}
	return t
}

// Enqueue is ProduceSync for a record in one of the queue's topics, and returns a ticket for WaitFor.
//
// For a record with a JobID and without Replace, it also waits until the queue has read the record, to tell whether it is a
// duplicate. For one with both, it waits until no earlier record of the id can start, but for no open transaction. A queue that
// cannot be reached starts no job, so that wait ends after a few seconds, with a warning.
//
// Errors: ErrInvalidConfig for another topic, for AcksNone, and for a record that a named producer has sent before; those of
// ProduceSync. If the record is stored and the queue cannot say whether it is a duplicate, the error matches ErrOutcomeUnknown.
func (j *Jobs) Enqueue(ctx context.Context, p Producer, r *Record) (Ticket, error) {
	ctx = usercode.OrBackground(ctx)
	if r == nil {
		return Ticket{}, fmt.Errorf("%w: it is nil", kafka.ErrInvalidRecord)
	}
	if err := j.check(); err != nil {
		return Ticket{}, err
	}
	in, err := j.backend().OpenIntake(ctx, j.queue, r.Topic)
	if err == nil && r.hasHeader(HeaderDeadline) {
		err = in.CheckDeadlines(ctx)
	}
	switch {
	case err != nil:
		return Ticket{}, err
	case r.jobID() == "":
		return produceJob(ctx, p, r)
	case r.hasHeader(HeaderReplace):
		return enqueueReplacement(ctx, in, p, r)
	}
	return enqueueUnique(ctx, in, p, r)
}

func produceJob(ctx context.Context, p Producer, r *Record) (Ticket, error) {
	receipt, err := p.ProduceSync(ctx, r)
	if err != nil {
		return Ticket{}, err
	}
	if receipt.Offset < 0 {
		return Ticket{}, fmt.Errorf("%w: the producer has sent the record, but does not know its offset", kafka.ErrInvalidConfig)
	}
	return ticketOf(p, r, receipt), nil
}

func enqueueUnique(ctx context.Context, in backend.Intake, p Producer, r *Record) (Ticket, error) {
	jobOf, stop := in.Watch(r.jobID())
	defer stop()
	t, err := produceJob(ctx, p, r)
	if err != nil {
		return t, err
	}
	job, err := jobOf(ctx, t.place())
	if err != nil {
		return t, kafka.OutcomeUnknown(fmt.Errorf("the record is stored, and may be a duplicate: %w", kafka.Certain(err)))
	}
	if job == t.place() {
		return t, nil
	}

	other, _ := in.TicketAt(ctx, job) // the place and the id are a valid ticket too
	return Ticket{
		Topic: job.Topic, Partition: job.Partition, Offset: job.Offset, ID: t.ID, Duplicate: true,
		Kind: other.Kind, UnixMilli: other.Timestamp, Checksum: other.Checksum,
	}, nil
}

// maxSuccessionWait limits each of the two calls around a replacement. Kafka takes records while the queue has no keeper, and
// released programs count on that.
const maxSuccessionWait = 3 * time.Second

func enqueueReplacement(ctx context.Context, in backend.Intake, p Producer, r *Record) (Ticket, error) {
	limit := maxSuccessionWait
	if deadline, ok := ctx.Deadline(); ok {
		limit = min(limit, time.Until(deadline)/4)
	}
	before, cancel := context.WithTimeout(ctx, limit)
	defer cancel()
	_ = in.ReadReplacements(before) // the announcement orders the records of Enqueue without it

	t, err := produceJob(ctx, p, r)
	if err == nil {
		after, cancel := context.WithTimeout(ctx, maxSuccessionWait)
		defer cancel()
		in.Announce(after, t.ID, t.place())
	}
	return t, err
}
