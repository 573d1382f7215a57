package processor

import (
	"context"

	"github.com/runnelmq/runnel/internal/processor/form"
	"github.com/runnelmq/runnel/internal/processor/tables"
	"github.com/runnelmq/runnel/stream"
)

// dueEntry is the subject for a window that closes, or a timer that fires.
type dueEntry struct {
	*tables.DueEntry
	handler DueHandler
}

func (d *dueEntry) remove(c *Call) { c.Remove(d.DueEntry) }

func (d *dueEntry) handle(ctx context.Context, c *Call) error { return d.handler(ctx, c, d.Due) }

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
