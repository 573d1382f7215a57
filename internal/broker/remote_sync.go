package broker

import (
	"context"
	"fmt"

	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/replica"
)

// Syncs reports whether acknowledgements wait for the store.
func (r *Remote) Syncs() bool { return r.syncs }

// Ticket returns what an acknowledgement of the writes that are visible now has to wait for. It is 0 unless Syncs.
func (r *Remote) Ticket() replica.Ticket {
	if !r.syncs {
		return 0
	}
	return r.writer.Ticket()
}

// Covers reports whether Wait would return nil at once.
func (r *Remote) Covers(t replica.Ticket) bool { return t == 0 || r.writer.Covers(t) }

// Wait waits until the store has the writes of a ticket. That syncs their logs too, but a log that has failed meanwhile may
// have lost them, so the caller asks the log afterwards. It must hold no lock, and must not be within beginCall.
func (r *Remote) Wait(ctx context.Context, t replica.Ticket) error {
	if t == 0 {
		return nil
	}
	if err := r.writer.Wait(ctx, t); err != nil {
		return r.Explain(fmt.Errorf("wait for the remote store: %w", err))
	}
	return nil
}

// Explain adds to the error of a wait why the copy does not advance, if that is known.
func (r *Remote) Explain(err error) error {
	if r.writer == nil {
		return err
	}
	if cause := r.writer.Metrics().Err; cause != nil {
		return fmt.Errorf("%w; the remote copy does not advance: %v", err, cause)
	}
	return err
}

// Await is Wait for the changes that are durable now. An error matches kafka.ErrOutcomeUnknown.
func (r *Remote) Await(ctx context.Context) error {
	if err := r.Wait(ctx, r.Ticket()); err != nil {
		return kafka.OutcomeUnknown(err)
	}
	return nil
}

var errLeaseOver = fmt.Errorf("%w: the remote store has not confirmed this instance within Remote.Lease, so a standby may "+
	"take over", kafka.ErrLeaseLost)

// CheckLease implements queue.Fence. Without Syncs it returns nil.
func (r *Remote) CheckLease() error {
	if r.syncs && !r.writer.HoldsLease() {
		return r.Explain(errLeaseOver)
	}
	return nil
}

// ConfirmAttempts implements queue.Fence. For a while after the last writer has died, attempts wait for the store, so that
// a job which kills machines uses them up.
func (r *Remote) ConfirmAttempts() error {
	if r.writer.HasJustSeized() {
		r.lease.Lock()
		ctx := r.lease.ctx
		r.lease.Unlock()
		if err := r.Await(ctx); err != nil {
			return err
		}
	}
	return r.CheckLease()
}

func (r *Remote) onLeaseChange(held bool) {
	r.lease.Lock()
	if !held {
		r.lease.end(errLeaseOver)
	} else if r.lease.ctx == nil || r.lease.ctx.Err() != nil {
		r.lease.ctx, r.lease.end = context.WithCancelCause(context.Background())
	}
	r.lease.Unlock()
	r.b.queues.FenceChanged()
}
