package keeper

import (
	"bytes"
	"context"
	"errors"
	"fmt"

	"github.com/runnelmq/runnel/internal/client"
	"github.com/runnelmq/runnel/internal/internals"
	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/queue/lease"
	"github.com/runnelmq/runnel/stream"
)

// The calls in this file are the methods of stream.Delivery.

// statusError returns the error for a call that requires a valid lease on a job that is not cancelled. It is nil for lease.Held.
func statusError(id lease.ID, status lease.Status) error {
	switch status {
	case lease.Held:
		return nil
	case lease.Unreadable:
		return fmt.Errorf("%w: the queue cannot read its jobs in %s", kafka.ErrStorage, id.TopicPartition)
	case lease.Cancelled:
		return fmt.Errorf("%w: %s offset %d: %w", kafka.ErrLeaseLost, id.TopicPartition, id.Offset, kafka.ErrJobCancelled)
	}
	return fmt.Errorf("%w: %s offset %d", kafka.ErrLeaseLost, id.TopicPartition, id.Offset)
}

// delivery returns the keeper's own delivery for a lease.
func (in *incoming) delivery(id lease.ID) (*stream.Delivery, error) {
	q, err := in.queue()
	if err != nil {
		return nil, err
	}
	lease, status, err := q.FindLease(id)
	if err != nil {
		return nil, err
	}
	if !status.Holds() {
		return nil, statusError(id, status)
	}
	return in.host.DeliveryOf(lease), nil
}

// settle waits until whatever earlier calls have begun with a lease is finished and durable. It returns the lease's status afterwards.
func (in *incoming) settle(ctx context.Context, id lease.ID) (lease.Status, error) {
	q, err := in.queue()
	if err != nil {
		return 0, err
	}
	lease, status, err := q.FindLease(id)
	if lease != nil {
		if err = lease.AwaitPins(ctx); err == nil {
			_, status, err = q.FindLease(id)
		}
	}
	if err == nil {
		err = q.Flush(ctx)
	}
	if err == nil {
		err = in.broker.Remote.Await(ctx)
	}
	return status, err
}

type finishCall struct {
	lease   lease.ID
	result  []byte
	records []stream.Record

	// wasFinished says that the call has failed because the job is durably finished, perhaps by an earlier copy of the call.
	wasFinished bool
}

func (f *finishCall) arguments(c *codec) {
	c.leaseID(&f.lease)
	c.bytes(&f.result)
	list(c, &f.records, (*codec).record)
}

func (f *finishCall) results(c *codec) { c.flag(&f.wasFinished) }

func (f *finishCall) serve(ctx context.Context, in *incoming) error {
	d, err := in.delivery(f.lease)
	if err == nil {
		in.awaitReplacements(ctx, d.ID, f.records)
		err = d.Finish(ctx, f.result, f.records...)
	}
	if !errors.Is(err, kafka.ErrLeaseLost) {
		return err
	}
	status, unsettled := in.settle(ctx, f.lease)
	if unsettled != nil {
		return unsettled
	}
	f.wasFinished = status == lease.Finished
	return err
}

type saveCall struct {
	lease   lease.ID
	note    client.Note // without IsFirst, because a call may arrive twice
	records []stream.Record
	// changesNote says that the note had another value, or none, before the first copy of this call. If it has this value
	// now, an earlier copy has produced the records.
	changesNote bool
	noResults
}

func (s *saveCall) arguments(c *codec) {
	c.leaseID(&s.lease)
	c.text(&s.note.Name)
	c.bytes(&s.note.Value)
	number(c, &s.note.Position)
	c.flag(&s.note.SettlesDoubt)
	number(c, &s.note.Build)
	number(c, &s.note.Began)
	c.flag(&s.note.IsInner)
	c.text(&s.note.Box)
	number(c, &s.note.Message)
	c.flag(&s.note.IsUndo)
	list(c, &s.records, (*codec).record)
	c.flag(&s.changesNote)
}

func (s *saveCall) serve(ctx context.Context, in *incoming) error {
	return in.exclusively(ctx, exclusiveKey{s.lease, s.note.Name}, func(ctx context.Context) error {
		d, err := in.delivery(s.lease)
		if err != nil {
			return err
		}
		if s.changesNote {
			if _, err := in.settle(ctx, s.lease); err != nil {
				return err
			}
			if value, ok, err := d.Saved(s.note.Name); err != nil || (ok && bytes.Equal(value, s.note.Value)) {
				return err
			}
		}
		return internals.SaveNote(ctx, d, s.note, s.records)
	})
}

// noteArguments names a note of the job that a lease holds.
type noteArguments struct {
	lease lease.ID
	name  string
}

func (n *noteArguments) arguments(c *codec) {
	c.leaseID(&n.lease)
	c.text(&n.name)
}

type savedCall struct {
	noteArguments

	value []byte
	ok    bool
}

func (s *savedCall) results(c *codec) {
	c.bytes(&s.value)
	c.flag(&s.ok)
}

func (s *savedCall) serve(_ context.Context, in *incoming) error {
	d, err := in.delivery(s.lease)
	if err == nil {
		s.value, s.ok, err = d.Saved(s.name)
	}
	return err
}
