package tables

import (
	"fmt"
	"time"

	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/processor/form"
)

// Due is a window that closes, or a timer that fires.
type Due struct {
	Key        string
	Start, End time.Time // of a timer, both are its time
	Value      []byte
}

func (d Due) contains(at time.Time) bool { return d.End.After(at) && !d.Start.After(at) }

// DueEntry is the entry of a window or a timer whose time has come.
type DueEntry struct {
	Due     Due
	Handled *Handled

	key         string
	end, listed int64
}

func (d *DueEntry) String() string {
	return fmt.Sprintf("%s, %s, at %s", d.Handled, kafka.PrivateKey(d.Due.Key), form.FormatTime(d.end))
}

// Take acts on a due key whose time has come. It returns the entry if that is due for its handler, whose call must then Remove it.
// Otherwise it has changed the state by itself, and returns nil.
func (s *State) Take(l DueKey) (*DueEntry, error) {
	key, listed := l.key, l.At-l.list.grace
	stored, err := s.work.peek(key)
	if err != nil {
		return nil, err
	}
	entry, _ := form.ParseEntry(stored) // the list has just checked it
	if l.list.handler == nil || entry.Due > listed {
		return nil, s.expireOrPutOff(key, entry, listed)
	}

	d := &DueEntry{Handled: l.list.handler, key: key, end: entry.Due, listed: listed}
	_, rest, _ := form.SplitKey(key)
	if d.Handled.Kind == form.KindTimer {
		d.Due = Due{Key: rest, Start: form.Time(entry.Due), End: form.Time(entry.Due), Value: entry.Value}
	} else {
		d.Due = d.Handled.Window.describeEntry(rest, entry)
	}
	return d, nil
}

// expireOrPutOff deletes a table's key whose time has come, or lists an entry for its later time.
func (s *State) expireOrPutOff(key string, entry form.Entry, at int64) error {
	var encoded []byte
	if entry.Due > at {
		entry.Listed = entry.Due
		encoded = entry.Encode()
	}
	s.work.begin()
	if err := s.work.set(key, encoded); err != nil {
		return err
	}
	s.due.noteCall(s.work.undo)
	return nil
}

// Remove deletes the entry that the call is for.
func (c *Writing) Remove(d *DueEntry) {
	c.delete(d.key)
	if d.Handled.Kind != form.KindWindow {
		return
	}

	c.closing = d

	// Close this window's name up to this time, and also the names that fire before it, even if they have no open window. A
	// window of such a name that opened now would close after this one, and could not add to it.
	closesAt := d.end + d.Handled.Grace.Milliseconds()
	for _, l := range c.state.due.handled {
		c.noteClosed(l.handler.Window, closesAt-l.handler.Grace.Milliseconds())
		if l.handler == d.Handled {
			break
		}
	}
}
