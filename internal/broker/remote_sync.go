package broker

import (
	"context"
	"fmt"

	"github.com/runnelmq/runnel/internal/copies/replica"
	"github.com/runnelmq/runnel/internal/kafka"
)

// Syncs reports whether acknowledgements wait for the object store.
func (r *Remote) Syncs() bool { return r.syncs }

// Barrier returns the point that the remote copy must reach before the writes that are visible now may be acknowledged. It returns 0
// unless Syncs reports true.
func (r *Remote) Barrier() replica.Barrier {
	if !r.syncs {
		return 0
	}
	return r.writer.Barrier()
}

// Covers reports whether Wait would return nil at once.
func (r *Remote) Covers(t replica.Barrier) bool { return t == 0 || r.writer.Covers(t) }

// Wait waits until the object store has the writes of a barrier. This syncs their logs too, but a log that has failed meanwhile may
// have lost the writes, so the caller must check the log afterwards. The caller must hold no lock, and must not be between beginCall
// and endCall.
func (r *Remote) Wait(ctx context.Context, t replica.Barrier) error {
	if t == 0 {
		return nil
	}
	if err := r.writer.Wait(ctx, t); err != nil {
		return r.Explain(fmt.Errorf("wait for the object store: %w", err))
	}
	return nil
}

// Explain adds to the error of a wait the reason why the remote copy does not advance, if the reason is known.
func (r *Remote) Explain(err error) error {
	if r.writer == nil {
		return err
	}
	if cause := r.writer.Fault(); cause != nil {
		return fmt.Errorf("%w; the remote copy does not advance: %v", err, cause)
	}
	return err
}

// Await waits until the object store has the changes that are durable locally now. An error matches kafka.ErrOutcomeUnknown. All calls
// that promise durability end with Await, except the calls that send records, so this is where a test can make their deadline pass.
func (r *Remote) Await(ctx context.Context) error {
	expired, end := r.b.Injection.Expire(ctx)
	defer end()
	if expired.Err() != nil && ctx.Err() == nil {
		return kafka.OutcomeUnknown(expired.Err())
	}
	if err := r.Wait(ctx, r.Barrier()); err != nil {
		return kafka.OutcomeUnknown(err)
	}
	return nil
}

var errNotAssured = fmt.Errorf("%w: the object store has not confirmed this instance within Remote.Lease, so a standby may "+
	"take over", kafka.ErrLeaseLost)

// CheckAssurance implements ledger.Fence. It returns an error if a standby may have taken over. Without Syncs it returns nil.
func (r *Remote) CheckAssurance() error {
	if r.syncs && !r.writer.IsAssured() {
		return r.Explain(errNotAssured)
	}
	return nil
}

// ConfirmAttempts implements ledger.Fence. For a while after this writer has taken over from one that died, it waits until the object
// store has the attempts. A job that kills its machine then still uses up its attempts.
func (r *Remote) ConfirmAttempts() error {
	if r.writer.HasJustTakenOver() {
		r.assurance.Lock()
		ctx := r.assurance.ctx
		r.assurance.Unlock()
		if err := r.Await(ctx); err != nil {
			return err
		}
	}
	return r.CheckAssurance()
}

// WhileReady returns a context that ends when clients should move to a standby, because the standby may have taken over. While that is
// the case, the returned context has already ended.
func (r *Remote) WhileReady() context.Context {
	if !r.syncs {
		return context.Background()
	}
	r.assurance.Lock()
	defer r.assurance.Unlock()
	return r.assurance.ready
}

func (r *Remote) onAssuranceChange(held bool) {
	a := &r.assurance
	a.Lock()
	if held && (a.ctx == nil || a.ctx.Err() != nil) {
		a.ctx, a.end = context.WithCancelCause(context.Background())
	}
	if held && (a.ready == nil || a.ready.Err() != nil) {
		a.ready, a.unready = context.WithCancelCause(context.Background())
	}
	if !held {
		a.end(errNotAssured)
	}
	turnsAway := !held && r.writer.HasStandby() && !r.b.closed.Load() && a.ready.Err() == nil
	if turnsAway {
		a.unready(errNotAssured)
	}
	a.Unlock()
	if turnsAway && !r.writer.IsReplaced() { // the writer has logged that cause
		r.b.o.Logger.Error("turning clients away until the object store answers, since a standby may take over")
	}
	r.b.queues.FenceChanged()
}
