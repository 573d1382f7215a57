package tables

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/processor/cache"
	"github.com/runnelmq/runnel/internal/processor/fault"
	"github.com/runnelmq/runnel/internal/processor/form"
)

// windowKind is a valid Window, with what each Add needs of it.
type windowKind struct {
	Window
	shapeKey, shape string
	grace           time.Duration // see Schema.graceOf
	fitsOpen        bool          // see checkZone
	hasWarned       bool          // see canRollUp
}

// windowKind validates a window, and returns its cached windowKind. If the window is not valid, it fails the call and returns nil.
func (c *Writing) windowKind(w Window) *windowKind {
	if known := c.state.windows[w.Name]; known != nil && known.Window == w {
		return known
	}
	if err := w.Validate(); err != nil {
		c.Reading.Fail(err)
		return nil
	}
	k := &windowKind{Window: w, shapeKey: form.ShapeKey(w.Name), shape: w.shape(), grace: c.state.schema.graceOf(w)}
	if err := c.checkZone(k); err != nil {
		c.Reading.Fail(err)
		return nil
	}
	c.state.windows[w.Name] = k
	return k
}

// checkZone returns an error if an open window does not lie where its Location would put it now. The shape cannot show that, since it
// has only the zone's name, which for time.Local is the same on every machine.
//
// A zone such as Europe/Berlin changes only with the law, and no program could go back to its old rules. So it gets a warning.
func (c *Writing) checkZone(k *windowKind) error {
	if k.Location == nil {
		return nil
	}
	open, isMisplaced := c.findMisplaced(k.Window)
	k.fitsOpen = !isMisplaced
	stored, _ := c.state.work.peek(k.shapeKey) // latestClosed meets an error again
	if _, isSameShape := form.ClosedOf(stored, k.shape); !isMisplaced || (stored != nil && !isSameShape) {
		return nil // latestClosed refuses another shape
	}
	if !strings.Contains(k.Location.String(), "/") {
		return fault.Invalid("%s has an open window from %s to %s, which does not fit its Location %q; if the machine's zone has "+
			"changed, name the old one with time.LoadLocation; to delete the open windows instead, %s", describe(form.KindWindow, k.Name),
			form.FormatTime(form.Millis(open.Start)), form.FormatTime(form.Millis(open.End)), k.Location, c.state.schema.Advice.Drop(k.Name))
	}
	const message = "an open window does not fit its Location, whose rules have changed, so its period can get two results"
	c.state.schema.WarnOnce(message+k.Name, message, "window", kafka.Printable(k.Name), "location", k.Location.String(),
		"start", open.Start, "end", open.End)
	return nil
}

// findMisplaced returns the first open window of a name, and reports whether w has no window with those bounds.
func (c *Writing) findMisplaced(w Window) (open Due, isMisplaced bool) {
	key, _ := cache.First(c.state.work, cache.Prefixed(form.Key(form.KindWindow, w.Name, ""))) // the call meets an error again
	if key == "" {
		return open, false
	}
	stored, _ := c.state.work.peek(key)
	entry, err := form.ParseEntry(stored)
	if err != nil {
		return open, false
	}
	_, rest, _ := form.SplitKey(key)
	open = w.describeEntry(rest, entry)
	for start, end := range w.containing(form.Millis(open.Start)) {
		if start == form.Millis(open.Start) && end == form.Millis(open.End) {
			return open, false
		}
	}
	return open, true
}

// namesLocal reports whether k only gives a name to the zone that a stored shape calls Local.
func (k *windowKind) namesLocal(stored form.Shape) bool {
	local := k.Window
	local.Location = time.FixedZone("Local", 0)
	return k.fitsOpen && stored.Text == local.shape()
}

// checkShapes refuses a program whose handlers would get windows of another shape than they expect.
func (s *State) checkShapes() error {
	c := s.Begin(form.None, form.None)
	defer c.RollBack()
	for _, h := range s.schema.Handled {
		if h.Kind != form.KindWindow {
			continue
		}
		if k := c.windowKind(h.Window); k != nil {
			c.latestClosed(k)
		}
	}
	return c.Reading.err
}

// latestClosed returns the latest end of a closed window of this name (form.Shape.Closed). It also stores the window's shape if
// that has changed, and fails the call if windows of the old shape are still open.
func (c *Writing) latestClosed(k *windowKind) int64 {
	stored, err := c.state.work.Get(k.shapeKey)
	c.Reading.Fail(err)
	if closed, ok := form.ClosedOf(stored, k.shape); ok {
		return closed
	}
	shape := form.Shape{Closed: form.None}
	if stored != nil {
		if shape, err = form.ParseShape(stored); err != nil {
			c.Reading.FailDecoding("topic", c.state.schema.StateTopic, k.shapeKey, err)
		}
	}
	if c.Reading.err != nil {
		return shape.Closed
	}

	open, err := cache.First(c.state.work, cache.Prefixed(form.Key(form.KindWindow, k.Name, "")))
	c.Reading.Fail(err)
	if open != "" && stored != nil && !k.namesLocal(shape) { // an import may have brought windows without their shape
		c.Reading.Fail(fault.Invalid("%s has %s, but windows with %s are open; let those close first, or choose another Name for it; "+
			"to delete them instead, %s", describe(form.KindWindow, k.Name), k.shape, shape.Text, c.state.schema.Advice.Drop(k.Name)))
	}
	c.storeShape(k, shape.Closed)
	return shape.Closed
}

func (c *Writing) storeShape(k *windowKind, latestClosed int64) {
	c.Reading.Fail(c.state.work.set(k.shapeKey, form.Shape{Closed: latestClosed, Text: k.shape}.Encode()))
}

// noteClosed keeps the windows up to an end from being opened again.
func (c *Writing) noteClosed(w Window, end int64) {
	k := c.windowKind(w)
	if k != nil && end > c.latestClosed(k) {
		c.storeShape(k, end)
	}
}

// Updater returns a window's new value, or false if it has failed the call. old has no value for a new window, and several, by their
// times, for sessions that merge.
type Updater func(old [][]byte) ([]byte, bool)

// Add updates the open windows of a key that contain a time, from the oldest on. It reports whether one of them has closed.
func (c *Writing) Add(w Window, key string, at time.Time, update Updater) (isLate bool) {
	if !c.canWrite(form.KindWindow, w.Name, key) {
		return false
	}
	k := c.windowKind(w)
	if k == nil {
		return false
	}
	if c.closing != nil && form.Millis(at) < c.closing.end && !c.canRollUp(k, form.Millis(at)) {
		return false
	}

	// A window is open if its end is after this.
	latestClosed := c.latestClosed(k)
	if c.closed != form.None {
		latestClosed = max(latestClosed, c.closed-k.grace.Milliseconds())
	}

	if w.Gap > 0 {
		isLate = c.addToSession(w, key, form.Millis(at), latestClosed, update)
	} else {
		isLate = c.addToWindows(w, key, form.Millis(at), latestClosed, update)
	}
	if isLate {
		c.NoteLate(describe(form.KindWindow, w.Name), key, at)
	}
	return isLate
}

// canRollUp checks that the results of the closing window fit into the windows of k. Without the check, all would go well until the
// last window of a day, whose total would be wrong by then.
func (c *Writing) canRollUp(k *windowKind, at int64) bool {
	from := c.closing.Handled
	if k.grace < from.Grace-from.UnsetGrace() {
		c.Reading.Fail(fault.Invalid("%s gets the results of %s, so it needs at least the same Grace, %v",
			describe(form.KindWindow, k.Name), from, from.Grace))
		return false
	}
	if k.hasWarned || k.Gap > 0 {
		return true
	}
	logger, end := c.state.schema.Logger, k.endAfter(at)
	switch {
	case from.Window.endAfter(end-1) != end:
		k.hasWarned = true
		logger.Warn("a window gets the results of windows that do not end with it, so one of them will count in the wrong window, "+
			"or be late and stop the processor; give both the same Location, and sizes that fit",
			"window", k.Name, "ends_at", form.FormatTime(end), "from", from.Name)
	case from.Window.Gap > 0 && at+k.grace.Milliseconds() < c.closing.end-1+from.Grace.Milliseconds():
		k.hasWarned = true
		logger.Warn("a window gets the results of sessions, and one that outlasts it will be late and stop the processor; add them at "+
			"their End, or raise the window's Grace by the longest session", "window", k.Name, "from", from.Name)
	}
	return true
}

// HasPassed reports whether all that was due up to a time has fired.
func (c *Writing) HasPassed(at time.Time) bool {
	return !c.Reading.isEnded && form.Millis(at) <= c.closed
}

// NoteLate notes that the value for a key and a time has come too late for what, such as "window hourly". That fails the call, unless
// there is a record that can be kept.
func (c *Writing) NoteLate(what, key string, at time.Time) {
	if c.IsInput {
		c.LateFor = cmp.Or(c.LateFor, what)
		return
	}
	c.Reading.Fail(fmt.Errorf("%w: %s, %s, at %s; to continue without it, return stream.Reject(tx.Err())",
		fault.ErrLate, what, kafka.PrivateKey(key), form.FormatTime(form.Millis(at))))
}

func (c *Writing) addToWindows(w Window, key string, at, latestClosed int64, update Updater) (isLate bool) {
	var old [1][]byte
	for start, end := range w.containing(at) {
		if end <= latestClosed {
			isLate = true
			continue
		}
		stateKey := c.Reading.windowKey(w.Name, key, start)
		values := old[:0]
		if entry, ok := c.Reading.entry(stateKey); ok {
			values = append(values, entry.Value)
		}
		if !c.putWindow(stateKey, end, values, update) {
			break
		}
	}
	return isLate
}

// addToSession merges a time with the sessions that are less than Gap away from it.
func (c *Writing) addToSession(w Window, key string, at, latestClosed int64, update Updater) (isLate bool) {
	start, end := at, at+w.Gap.Milliseconds()
	keys := make([]string, 0, 2)
	var values [][]byte
	nearby := cache.Span{From: form.WindowKey(w.Name, key, form.None), To: form.WindowKey(w.Name, key, end), IsBackward: true}
	c.Reading.eachEntry(nearby, func(stateKey string, session form.Entry) bool {
		if session.Due <= at {
			return false
		}
		start = min(start, startOf(stateKey))
		end = max(end, session.Due)
		keys = append(keys, stateKey)
		values = append(values, session.Value)
		return true
	})
	if end <= latestClosed {
		return true
	}

	slices.Reverse(values)
	merged := c.Reading.windowKey(w.Name, key, start)
	for _, stateKey := range keys {
		if stateKey != merged {
			c.delete(stateKey)
		}
	}
	c.putWindow(merged, end, values, update)
	return false
}

// windowKey is form.WindowKey, for a call.
func (r *Reading) windowKey(name, key string, start int64) string {
	return r.work.intern(form.AppendWindowKey(make([]byte, 0, form.UsualKeyBytes), name, key, start))
}

func startOf(stateKey string) int64 {
	_, rest, _ := form.SplitKey(stateKey)
	_, start, _ := form.SplitWindowKey(rest)
	return start
}

// putWindow computes a window's new value with update, and stores it. It reports false if the call has failed.
func (c *Writing) putWindow(stateKey string, end int64, old [][]byte, update Updater) bool {
	if c.Reading.err != nil {
		return false
	}
	value, ok := update(old)
	if ok {
		c.put(stateKey, form.Entry{Due: end, Value: value})
	}
	return c.Reading.err == nil
}

// DeleteWindows deletes the open windows of a key.
func (c *Writing) DeleteWindows(name, key string) {
	if !c.Reading.canUse(form.KindWindow, name) {
		return
	}
	windows := cache.Prefixed(form.Key(form.KindWindow, name, form.Escape(key)+form.Separator))
	c.Reading.eachEntry(windows, func(stateKey string, _ form.Entry) bool {
		c.delete(stateKey)
		return true
	})
}

// EachWindow visits the open windows of some keys, by key and start, until visit returns false. An empty To is no bound.
func (r *Reading) EachWindow(w Window, keys cache.Span, visit func(Due) bool) {
	if !r.canUse(form.KindWindow, w.Name) {
		return
	}
	prefix := form.Key(form.KindWindow, w.Name, "")
	r.eachEntry(SpanOf(prefix, keys), func(key string, e form.Entry) bool { return visit(w.describeEntry(key[len(prefix):], e)) })
}

// WindowAt returns the oldest open window of a key that contains a time.
func (r *Reading) WindowAt(w Window, key string, at time.Time) (window Due, ok bool) {
	if !r.canUse(form.KindWindow, w.Name) {
		return window, false
	}
	if window, ok := r.oldestInMemory(w, key, form.Millis(at)); ok && window.contains(at) {
		return window, true
	}
	r.EachWindow(w, cache.Span{From: key, To: key + "\x00"}, func(open Due) bool {
		window, ok = open, open.contains(at)
		return !open.End.After(at)
	})
	return window, ok
}

// oldestInMemory spares WindowAt its scan, if the oldest window that can contain a time has a slot. That needs the start of the
// window, which is not known for a session, for another shape than the stored one, or for a zone, whose rules may have changed.
func (r *Reading) oldestInMemory(w Window, key string, at int64) (Due, bool) {
	k := r.windows[w.Name]
	if k == nil || k.Window != w || w.Gap > 0 || w.Location != nil {
		return Due{}, false
	}
	if _, isStored := form.ClosedOf(r.work.inMemory(k.shapeKey), k.shape); !isStored {
		return Due{}, false
	}
	start, _ := w.oldestContaining(at)
	stateKey := r.windowKey(w.Name, key, start)
	entry, ok := r.parse(stateKey, r.work.inMemory(stateKey))
	return Due{Key: key, Start: form.Time(start), End: form.Time(entry.Due), Value: entry.Value}, ok
}

// describeEntry converts a stored window to a Due. rest is the part of its key that form.SplitKey returns as rest.
func (w Window) describeEntry(rest string, e form.Entry) Due {
	key, start, _ := form.SplitWindowKey(rest)
	due := Due{Key: key, Start: form.Time(start), End: form.Time(e.Due), Value: e.Value}
	if w.Location != nil {
		due.Start, due.End = due.Start.In(w.Location), due.End.In(w.Location)
	}
	return due
}

// NextClosing returns the first time after closed at which a window with a handler would close, whether one is open or not.
func (s *State) NextClosing(closed int64) int64 {
	if closed < s.nextClosing {
		return s.nextClosing
	}
	s.nextClosing = form.Never
	for _, h := range s.schema.Handled {
		grace := h.Grace.Milliseconds()
		switch {
		case h.Kind != form.KindWindow:
		case closed == form.None:
			s.nextClosing = closed + 1
		default:
			s.nextClosing = min(s.nextClosing, h.Window.endAfter(closed-grace)+grace)
		}
	}
	return s.nextClosing
}
