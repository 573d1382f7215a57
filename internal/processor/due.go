package processor

import (
	"context"
	"fmt"

	"github.com/runnelmq/runnel/internal/processor/form"
	"github.com/runnelmq/runnel/stream"
)

// fire acts on a listing whose time has come, and moves the clock to the listing's time. With isStandIn the clock does not move,
// because the wall clock only stands in for it.
func (t *term) fire(ctx context.Context, l listing, wall int64, isStandIn bool) error {
	now := wall
	if !isStandIn {
		t.clock.closeThrough(l.at - 1) // longer windows that close at the same time are still open
		t.clock.Now = max(t.clock.Now, l.at)
		if !t.clock.hasInputs {
			t.clock.Now = max(t.clock.Now, wall)
		}
		now = t.clock.Now
	}
	t.loop.lastFired = l

	_, listed, key, _ := form.SplitListingKey(l.key)
	stored, err := t.work.peek(key)
	if err != nil {
		return err
	}
	entry, err := form.ParseEntry(stored)
	if err != nil || entry.Listed != listed {
		return fmt.Errorf("%w: the state lists the key %.100q for %s, and has no such entry", stream.ErrCorrupt, key, formatTime(listed))
	}
	if l.list.handler == nil || entry.Due > listed {
		return t.expireOrPutOff(key, entry, listed)
	}

	// A lower Grace can make windows overdue. The handler of each then still finds the windows open that close after its own.
	closed := t.clock.Closed
	if l.list.handler.kind == form.KindWindow {
		closed = min(closed, l.at-1)
	}
	_, err = t.attempt(ctx, newDueEntry(l, key, entry), now, closed)
	return err
}

// expireOrPutOff deletes a table's key whose time has come, or lists an entry for its later time.
func (t *term) expireOrPutOff(key string, entry form.Entry, at int64) error {
	var encoded []byte
	entry.Listed = form.Never
	if entry.Due > at {
		entry.Listed = entry.Due
		encoded = entry.Encode()
	}
	t.work.begin()
	if err := t.work.set(key, encoded); err != nil {
		return err
	}
	t.dueList.relist(key, at, entry.Listed)
	t.open.calls++
	t.noteWork()
	return nil
}

// dueEntry is a window that closes, or a timer that fires.
type dueEntry struct {
	handler *dueHandler
	listing string
	key     string
	end     int64
	due     Due
}

func newDueEntry(l listing, key string, entry form.Entry) *dueEntry {
	d := &dueEntry{handler: l.list.handler, listing: l.key, key: key, end: entry.Due}
	_, rest, _ := form.SplitKey(key)
	if d.handler.kind == form.KindTimer {
		d.due = Due{Key: rest, Start: timeOf(entry.Due), End: timeOf(entry.Due), Value: entry.Value}
	} else {
		d.due = d.handler.window.describeEntry(rest, entry)
	}
	return d
}

func (d *dueEntry) String() string {
	return fmt.Sprintf("%s, key %.200q, at %s", describe(d.handler.kind, d.handler.name), d.due.Key, formatTime(millisOf(d.due.End)))
}

func (d *dueEntry) remove(c *Call) {
	c.delete(d.key)
	if d.handler.kind != form.KindWindow {
		return
	}

	c.closing = d

	// Close this window's name up to this time, and also the names that fire before it, even if they have no open window. A
	// window of such a name that opened now would close after this one, and could not add to it.
	closesAt := d.end + d.handler.window.Grace.Milliseconds()
	for _, l := range c.term.dueList.handled {
		c.noteClosed(l.handler.window, closesAt-l.handler.window.Grace.Milliseconds())
		if l.handler == d.handler {
			break
		}
	}
}

func (d *dueEntry) handle(ctx context.Context, c *Call) error { return d.handler.handle(ctx, c, d.due) }

func (d *dueEntry) content() stream.Record {
	return stream.Record{Key: []byte(d.due.Key), Value: d.due.Value}
}

func (d *dueEntry) place() []stream.Header {
	if d.handler.kind == form.KindTimer {
		return []stream.Header{errorHeader("timer", d.handler.name), errorHeader("due", formatTime(millisOf(d.due.End)))}
	}
	return []stream.Header{
		errorHeader("window", d.handler.name),
		errorHeader("start", formatTime(millisOf(d.due.Start))),
		errorHeader("end", formatTime(millisOf(d.due.End))),
	}
}
