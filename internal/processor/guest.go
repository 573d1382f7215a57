package processor

import (
	"context"
	"time"

	"github.com/runnelmq/runnel/internal/processor/watermark"
)

// guestInterval is how often a guest looks again at inputs that have had unread records.
const guestInterval = 10 * time.Second

// guest is the part of the loop for an instance without handlers, such as a script, whose state has inputs. Only keys fall due there.
// They expire while nothing is unread, since the handler of an unread record may still need them.
type guest struct {
	retryAt int64 // by the wall clock
}

// checkInputs does for a guest what fetching the ends does for an instance with inputs. It returns how long to wait then.
func (g *guest) checkInputs(ctx context.Context, t *term) watermark.Step {
	h := t.host
	if wall := h.wall(); wall >= g.retryAt {
		if err := h.checkAllRead(ctx); err == nil {
			t.inputs.foreign.Checked = watermark.Stamp{Round: t.inputs.merge.Round, Wall: wall}
			t.inputs.merge.Recount()
			t.waker.Interrupt()
		} else if ctx.Err() == nil {
			g.retryAt = wall + guestInterval.Milliseconds()
			h.warnOnce("guest", "this instance has no handlers, so no key expires until the state's inputs have been read; if the "+
				"program has dropped its inputs for good, give it the handler of any Timer", "cause", err)
		}
	}
	return watermark.Step{Action: watermark.Wait, WakeAt: g.retryAt}
}
