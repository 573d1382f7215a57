package processor

import (
	"context"
	"errors"
	"time"

	"github.com/runnelmq/runnel/internal/processor/watermark"
)

// guestInterval is how often a guest looks again at inputs that have had unread records.
const guestInterval = 10 * time.Second

var errStrictGuest = errors.New("with Config.Strict, only an instance with inputs does that")

// guest is the part of the loop for an instance without handlers whose state has inputs. Only keys fall due there, which the handlers
// of another instance may still need. So with Strict, a guest leaves them alone.
//
// Without Strict, it may also be a program that has dropped its inputs, and relies on Keep. So it deletes the keys by the wall clock
// while no record is unread, and otherwise only hides them from its own reads.
type guest struct {
	retryAt int64 // by the wall clock
}

// checkInputs does for a guest what fetching the ends does for an instance with inputs. It returns how long to wait then.
func (g *guest) checkInputs(ctx context.Context, t *term) watermark.Step {
	h := t.host
	wall := h.wall()
	if wall < g.retryAt {
		return watermark.Step{Action: watermark.Wait, WakeAt: g.retryAt}
	}
	err := errStrictGuest
	if !h.config.Strict {
		err = h.checkAllRead(ctx)
	}
	if err == nil {
		t.inputs.foreign.Checked = watermark.Stamp{Round: t.inputs.merge.Round, Wall: wall}
		t.inputs.merge.Recount()
		t.waker.Interrupt()
	} else if ctx.Err() == nil {
		g.retryAt = wall + guestInterval.Milliseconds()
		h.warnOnce("guest", "this instance has no handlers, and deletes no expired keys; if the program has dropped its inputs for "+
			"good, set Table.WallClock", "cause", err)
	}
	return watermark.Step{Action: watermark.Wait, WakeAt: g.retryAt}
}

// hidesExpired reports whether an owner's reads must not find the keys that are due by the wall clock. See guest.
func (h *host) hidesExpired(p *program) bool { return !p.hasHandlers() && !h.config.Strict }
