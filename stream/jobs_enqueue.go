package stream

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/runnelmq/runnel/internal/backend"
	"github.com/runnelmq/runnel/internal/base/usercode"
	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/queue/identity"
	"github.com/runnelmq/runnel/internal/queue/ledger"
)

// Ticket permanently identifies the job of an enqueued record. To keep a ticket, store all its fields, for example as JSON. After
// a restore or a move, or in a new topic of the same name, Jobs.WaitFor returns either that job's outcome or ErrUnknownJob.
type Ticket struct {
	Topic     string
	Partition int32
	Offset    int64
	ID        string // "" if the job has no id

	// Duplicate says that the record will not run, because another job had its id. The ticket names that job.
	Duplicate bool

	// Kind is the HeaderKind of the job that the ticket names. For a duplicate, it may be a former name, or the kind of a job to
	// which the first one has handed its id.
	Kind string
	// UnixMilli and Checksum are the timestamp and the checksum of the job's record. They tell it from another record that gets the same
	// offset later. Like Kind, they are zero if they are not known.
	UnixMilli int64
	Checksum  uint32
}

func (t *Ticket) place() ledger.Place { return placeOf(t.Topic, t.Partition, t.Offset) }

func placeOf(topic string, partition int32, offset int64) ledger.Place {
	return ledger.Place{Topic: topic, Partition: partition, Offset: offset}
}

// literalProducer is a Producer that knows whether it stores keys and values as it gets them. A wrapper may encrypt them.
type literalProducer interface{ IsLiteral() bool }

// IsLiteral implements literalProducer.
func (p *producer) IsLiteral() bool { return len(p.c.Interceptors) == 0 }

// TicketOf returns the ticket of a record that p has produced. Package job uses it for a record without an id, which saves a call
// to the backend.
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

// Enqueue sends a record to one of the queue's topics with p.ProduceSync, and returns a ticket for WaitFor.
//
// If the record has a JobID and no Replace, Enqueue also waits until the queue has read the record, to tell whether it is a
// duplicate.
//
// If the record has both headers, Enqueue waits until no earlier record with the id can start, but does not wait for open
// transactions. If the queue cannot be reached, this wait ends after a few seconds with a warning, since such a queue starts no
// job.
//
// Errors: ErrInvalidRecord if the id belongs to a job of another kind, and the record then never runs; ErrInvalidConfig for another topic,
// for AcksNone, and for a record that a named producer has sent before; those of ProduceSync. If the record is stored and the queue cannot
// say whether it is a duplicate, the error matches ErrOutcomeUnknown.
func (j *Jobs) Enqueue(ctx context.Context, p Producer, r *Record) (Ticket, error) {
	ctx = usercode.OrBackground(ctx)
	if usercode.IsNil(p) {
		return Ticket{}, fmt.Errorf("%w: the producer is nil", kafka.ErrInvalidConfig)
	}
	if r == nil {
		return Ticket{}, fmt.Errorf("%w: it is nil", kafka.ErrInvalidRecord)
	}
	if err := j.check(); err != nil {
		return Ticket{}, err
	}
	in, err := j.backend().OpenIntake(ctx, j.queue, r.Topic)
	switch id, _ := r.header(HeaderJobID); {
	case err != nil:
		return Ticket{}, err
	case len(id) == 0:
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
	if errors.Is(err, ErrInvalidRecord) {
		return Ticket{}, err
	}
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

// maxSuccessionWait limits each of the two calls to the queue, before and after a replacement is produced. Kafka accepts records
// while the queue has no keeper, and existing programs rely on Enqueue working then.
const maxSuccessionWait = 3 * time.Second

func enqueueReplacement(ctx context.Context, in backend.Intake, p Producer, r *Record) (Ticket, error) {
	limit := maxSuccessionWait
	if deadline, ok := ctx.Deadline(); ok {
		limit = min(limit, time.Until(deadline)/4)
	}
	before, cancel := context.WithTimeout(ctx, limit)
	defer cancel()
	_ = in.ReadReplacements(before) // even if this fails, Announce keeps the records of Enqueue in order

	t, err := produceJob(ctx, p, r)
	if err != nil {
		return Ticket{}, err
	}
	after, cancel := context.WithTimeout(ctx, maxSuccessionWait)
	defer cancel()
	if err := in.Announce(after, t.ID, t.place(), identity.KindsOf(r.Headers)); err != nil {
		return Ticket{}, err
	}
	return t, nil
}
