package replica

import (
	"context"
	"sync"
	"sync/atomic"

	"github.com/runnelmq/runnel/internal/chans"
	"github.com/runnelmq/runnel/internal/kafka"
)

// Ticket stands for all that was written before it was taken. It is the serial of the first capture that is sure to see
// those writes. The zero Ticket stands for nothing.
type Ticket int64

// Progress says which writes are in the store. It is safe for concurrent use.
type Progress struct {
	begun  atomic.Int64  // the serial of the last capture that has begun
	stored atomic.Int64  // the serial of the last capture that the store has
	wanted chan struct{} // signals that a caller waits

	mu struct {
		sync.Mutex
		changed chans.Change // of stored or ended
		ended   error        // why the store gets nothing more
	}
}

func newProgress() *Progress {
	p := &Progress{wanted: make(chan struct{}, 1)}
	return p
}

// Ticket returns the ticket for the appends and metadata writes that are visible now, whether they are synced or not.
func (p *Progress) Ticket() Ticket { return Ticket(p.begun.Load() + 1) }

// Covers reports whether the store has the writes of a ticket.
func (p *Progress) Covers(t Ticket) bool { return p.stored.Load() >= int64(t) }

// Wait waits until the store has the writes of a ticket. Errors: ctx's; kafka.ErrClosed if the engine has closed or
// another has taken over.
func (p *Progress) Wait(ctx context.Context, t Ticket) error {
	for !p.Covers(t) {
		p.mu.Lock()
		changed, ended := p.mu.changed.Next(), p.mu.ended
		p.mu.Unlock()
		if p.Covers(t) {
			break
		}
		if ended != nil {
			return ended
		}
		if int64(t) > p.begun.Load() {
			chans.Signal(p.wanted)
		}
		select {
		case <-changed:
		case <-ctx.Done():
			return kafka.ContextError(ctx)
		}
	}
	return nil
}

// begin returns the ticket that a capture covers if it looks at the engine from now on.
func (p *Progress) begin() Ticket { return Ticket(p.begun.Add(1)) }

// advance notes that the store has the writes of a ticket.
func (p *Progress) advance(t Ticket) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.stored.Store(max(p.stored.Load(), int64(t)))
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
