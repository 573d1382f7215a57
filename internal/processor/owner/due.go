package owner

import (
	"context"
	"time"

	"github.com/runnelmq/runnel/internal/processor/form"
	"github.com/runnelmq/runnel/internal/processor/tables"
	"github.com/runnelmq/runnel/stream"
)

// dueEntry is the subject for a window that closes, or a timer that fires.
type dueEntry struct {
	*tables.DueEntry
	handler DueHandler
	at      int64 // when it is due, with its Grace
	goal    int64 // the time to which the clock is moving
}

func (d *dueEntry) remove(c *Call) { c.Remove(d.DueEntry) }

func (d *dueEntry) handle(ctx context.Context, c *Call) error {
	err := d.handler(ctx, c, d.Due)
	if d.Handled.Kind == form.KindTimer && c.HasSetTimer {
		d.warnOfRepeats(c)
	}
	return err
}

// A timer that has set itself again causes a warning if the clock's move has over manyRepeats of its periods, and is over longMove.
const (
	manyRepeats = 10_000
	longMove    = 24 * time.Hour
)

func (d *dueEntry) warnOfRepeats(c *Call) {
	at := form.Millis(d.Due.End)
	if d.goal <= at+longMove.Milliseconds() {
		return
	}
	next, isSet := c.Reading.Get(form.KindTimer, d.Handled.Name, d.Due.Key)
	if repeats := (d.goal - at) / max(next.Due-at, 1); isSet && repeats > manyRepeats {
		c.term.host.WarnOnce("repeats of "+d.Handled.Name, "a timer sets itself again, and fires for each of its periods while the clock "+
			"jumps; if a record had a wrong time, let its handler reject such records, and let the timer's handler stop the old timer",
			"timer", d.String(), "clock_moves_to", form.FormatTime(d.goal), "repeats", repeats)
	}
}

func (d *dueEntry) content() stream.Record {
	return stream.Record{Key: []byte(d.Due.Key), Value: d.Due.Value}
}

func (d *dueEntry) place() []stream.Header {
	if d.Handled.Kind == form.KindTimer {
		return []stream.Header{errorHeader("timer", d.Handled.Name), errorHeader("due", form.FormatTime(form.Millis(d.Due.End)))}
	}
	return []stream.Header{
		errorHeader("window", d.Handled.Name),
		errorHeader("start", form.FormatTime(form.Millis(d.Due.Start))),
		errorHeader("end", form.FormatTime(form.Millis(d.Due.End))),
	}
}
