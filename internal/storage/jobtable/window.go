package jobtable

import "math"

// Window is a period in which a key may start a limited number of jobs, in a queue that limits the rate for each key.
type Window struct {
	End    int64 // in ms of the wall clock; not negative
	Starts int64 // so far
}

// Window returns the window of a key, or the zero value if it has none.
func (t *Table) Window(key int64) (w Window, err error) {
	if _, hasAny, err := t.firstListed(windowEndList); !hasAny {
		return Window{}, err
	}
	_, err = t.buffered.get(noteKey(tableNotes, windowNote, numberName(key)), func(value []byte) (err error) {
		w, err = decodeWindow(value)
		return err
	})
	return w, err
}

// SetWindow stores the window of a key. The window's End must not change until RemoveWindow.
func (t *Table) SetWindow(key int64, w Window) {
	t.setKey(noteKey(tableNotes, windowNote, numberName(key)), appendVarints(nil, w.End, w.Starts))
	t.addToList(windowEndList, Timer{w.End, key}.name(), nil)
}

// FirstWindow returns the end and the key of the window that ends first.
func (t *Table) FirstWindow() (_ Timer, ok bool, _ error) { return t.firstTimer(windowEndList) }

// RemoveWindow removes a result of FirstWindow.
func (t *Table) RemoveWindow(end Timer) {
	t.deleteKey(noteKey(tableNotes, windowNote, numberName(end.Of)))
	t.removeFromList(windowEndList, end.name())
}

func decodeWindow(v []byte) (Window, error) {
	r := reader{rest: v}
	w := Window{End: r.upTo(math.MaxInt64), Starts: r.number()}
	if r.failed {
		return Window{}, corrupt("rate of a key", v)
	}
	return w, nil
}
