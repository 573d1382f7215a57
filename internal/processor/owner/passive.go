package owner

import (
	"context"
	"errors"
	"time"

	"github.com/runnelmq/runnel/internal/processor/instance"
	"github.com/runnelmq/runnel/internal/processor/unread"
	"github.com/runnelmq/runnel/internal/processor/watermark"
)

// passiveInterval is how often a passive owner looks again at inputs that have had unread records.
const passiveInterval = 10 * time.Second

var errStrictPassive = errors.New("with Config.Strict, only an instance with inputs does that")

// passive is the part of the loop for an instance without handlers whose state has inputs. Only keys fall due there, which the handlers
// of another instance may still need. So with Strict, a passive owner leaves them alone.
//
// Without Strict, it may also be a program that has dropped its inputs, and relies on Keep. So it deletes the keys by the wall clock
// while no record is unread, and otherwise only hides them from its own reads.
type passive struct {
	retryAt int64 // by the wall clock
}

// checkInputs does for a passive owner what fetching the ends does for an instance with inputs. It returns how long to wait then.
func (g *passive) checkInputs(ctx context.Context, t *term) watermark.Step {
	h := t.host
	wall := h.Wall()
	if wall < g.retryAt {
		return watermark.Step{Action: watermark.Wait, WakeAt: g.retryAt}
	}
	err := errStrictPassive
	if !h.Config.Strict {
		err = unread.CheckAllRead(ctx, h.Host)
	}
	if err == nil {
		t.inputs.foreign.Checked = watermark.Stamp{Round: t.inputs.merge.Round, Wall: wall}
		t.inputs.merge.Recount()
		t.waker.Interrupt()
	} else if ctx.Err() == nil {
		g.retryAt = wall + passiveInterval.Milliseconds()
		h.WarnOnce("passive", "this instance has no handlers, and deletes no expired keys; if the program has dropped its inputs for "+
			"good, set Table.WallClock", "cause", err)
	}
	return watermark.Step{Action: watermark.Wait, WakeAt: g.retryAt}
}

// HidesExpired reports whether an owner's reads must not find the keys that are due by the wall clock. See passive.
func HidesExpired(h *instance.Host, hasHandlers bool) bool { return !hasHandlers && !h.Config.Strict }
