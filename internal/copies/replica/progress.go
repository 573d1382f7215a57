package replica

import (
	"context"
	"sync"
	"sync/atomic"

	"github.com/runnelmq/runnel/internal/base/chans"
)

// Barrier stands for all that was written before it was taken. It is the serial of the first capture that is sure to see
// those writes. The zero Barrier stands for nothing.
type Barrier int64

// Progress says which writes are in the object store. It is safe for concurrent use.
type Progress struct {
	begun  atomic.Int64  // the serial of the last capture that has begun
	sent   atomic.Int64  // the serial of the last capture that the object store has got
	stored atomic.Int64  // the serial of the last capture that could also be restored
	wanted chan struct{} // signals that a caller waits

	mu struct {
		sync.Mutex
		changed chans.Change // of sent, stored or ended
		isLost  bool         // the object store could restore nothing, so stored stands still
		ended   error        // why the object store gets nothing more
	}
}

func newProgress() *Progress {
	p := &Progress{wanted: make(chan struct{}, 1)}
	return p
}

// Barrier returns the barrier for the appends and metadata writes that are visible now, whether they are synced or not.
func (p *Progress) Barrier() Barrier { return Barrier(p.begun.Load() + 1) }

// Covers reports whether the object store has the writes of a barrier.
func (p *Progress) Covers(t Barrier) bool { return p.stored.Load() >= int64(t) }

// Wait waits until the object store has the writes of a barrier. Errors: ctx's; kafka.ErrClosed if the engine has closed or
// another has taken over.
func (p *Progress) Wait(ctx context.Context, t Barrier) error { return p.waitFor(ctx, &p.stored, t) }

// awaitSent is like Wait, but does not require that the copy can be restored. It is for the work that repairs a lost copy.
func (p *Progress) awaitSent(ctx context.Context, t Barrier) error { return p.waitFor(ctx, &p.sent, t) }

func (p *Progress) waitFor(ctx context.Context, serial *atomic.Int64, t Barrier) error {
	for serial.Load() < int64(t) {
		p.mu.Lock()
		changed, ended := p.mu.changed.Next(), p.mu.ended
		p.mu.Unlock()
		if serial.Load() >= int64(t) {
			break
		}
		if ended != nil {
			return ended
		}
		if int64(t) > p.begun.Load() {
			chans.Signal(p.wanted)
		}
		if err := chans.Await(ctx, changed); err != nil {
			return err
		}
	}
	return nil
}

// begin returns the barrier that a capture covers if it looks at the engine from now on.
func (p *Progress) begin() Barrier { return Barrier(p.begun.Add(1)) }

// advance notes that the object store has got the writes of a barrier, and reports whether it could restore them.
func (p *Progress) advance(t Barrier) (isStored bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.sent.Store(max(p.sent.Load(), int64(t)))
	p.publish()
	return !p.mu.isLost
}

// setLost records whether the copy is lost. While it is, Wait blocks for all writes that are not covered yet.
func (p *Progress) setLost(isLost bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.mu.isLost = isLost
	p.publish()
}

// publish advances stored to sent, unless the copy is lost, and wakes all waits. The caller holds mu.
func (p *Progress) publish() {
	if !p.mu.isLost {
		p.stored.Store(p.sent.Load())
	}
	p.mu.changed.Broadcast()
}

// end fails all waits that are not covered. The first cause is kept.
func (p *Progress) end(cause error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.mu.ended == nil {
		p.mu.ended = cause
		p.mu.changed.Broadcast()
	}
}
