package state

import (
	"context"
	"iter"
	"time"

	"github.com/runnelmq/runnel/internal/processor/form"
	"github.com/runnelmq/runnel/internal/processor/owner"
	"github.com/runnelmq/runnel/internal/processor/tables"
	"github.com/runnelmq/runnel/stream"
)

// Window holds a value for each key and span of time. A window closes once, when the processor's clock reaches its end plus Grace. Its
// handler then gets the final value, and it is deleted. Set Size, or Months, or Gap with Merge. All durations are whole
// milliseconds.
//
// Size, Step, Months, Gap and Location cannot change while windows of the name are open, and nor can the zone that time.Local stands
// for. Grace can change, and time.Local can be replaced by the same zone under its name.
type Window[V any] struct {
	// Name has 1 to 255 bytes.
	Name string
	// Size is the length of each window (Kafka's TimeWindows). They begin at multiples of Step since 1970, in UTC.
	Size time.Duration
	// Step is the time between the starts of two windows, which overlap if it is below Size (advanceBy); 0: Size. It is at least a
	// ten-thousandth of Size.
	Step time.Duration
	// Months makes each window so many calendar months, counted from January 1970: 3 gives quarters, and 12 years. It is at most 1200.
	Months int
	// Location makes the windows follow the calendar and the clock of that zone; nil: UTC, with Size and Step as plain durations.
	// 24 hours stand for one calendar day, and weeks begin on Mondays. A Step below a day must divide both a day and Size. A window
	// then begins whenever the local clock shows a multiple of Step, or jumps forward over one.
	Location *time.Location

	// Gap makes the windows sessions (Kafka's SessionWindows). A session begins at its first record, and ends Gap after its last.
	Gap time.Duration
	// Merge joins the values of two sessions when a record falls between them.
	Merge func(earlier, later V) V

	// Grace is how long after its end a window still takes records; negative: none; 0: 5 s, or the lowest Grace that another window of
	// the processor sets, if that is less. So the result is in time for each window to which the handler adds it. Another processor that reads
	// the results has to allow for it in its Input.MaxDelay.
	Grace time.Duration
	// Codec encodes the values; nil: JSON. See Values in the package's doc.
	Codec stream.Codec[V]
}

// Windowed is one window of a key (Kafka's Windowed, with its value). It contains Start, and not End. Both are in UTC, or in the
// Window's Location.
type Windowed[V any] struct {
	Key        string
	Start, End time.Time
	Value      V
}

func (w Window[V]) store() store[V] { return stateStore(form.KindWindow, w.Name, w.Codec) }

func (w Window[V]) inner() tables.Window {
	return tables.Window{
		Name: w.Name, Size: w.Size, Step: w.Step, Gap: w.Gap, Grace: w.Grace, Months: w.Months, Location: w.Location,
		CanMerge: w.Merge != nil,
	}
}

// Add calls update with the value of each open window of a key that contains a time, and stores the result. A new window has the zero
// value. Add returns the result for the oldest of them.
//
// isLate says that a window that contains the time has closed. The record is then counted as late, and copied to the topic <Name>.late.
// Outside the handler of an Input, the call fails with ErrLate instead. For sessions, a time is late if it joins no open session, and a
// session of its own would have closed by now.
func (w Window[V]) Add(tx *Tx, key string, at time.Time, update func(value *V)) (result V, isLate bool) {
	if update == nil {
		tx.reading().Fail(errNilFunction)
		return result, false
	}
	isFirst := true
	isLate = tx.call.Add(w.inner(), key, at, func(old [][]byte) ([]byte, bool) {
		value, ok := w.merge(tx.reading(), key, old)
		if !ok {
			return nil, false
		}
		update(&value)
		if isFirst {
			result, isFirst = value, false
		}
		return w.store().encode(tx.call, value)
	})
	return result, isLate
}

func (w Window[V]) merge(r *tables.Reading, key string, all [][]byte) (merged V, ok bool) {
	for i, encoded := range all {
		value, ok := w.store().decode(r, key, encoded)
		switch {
		case !ok:
			return merged, false
		case i == 0:
			merged = value
		default:
			merged = w.Merge(merged, value)
		}
	}
	return merged, true
}

// Delete removes all open windows of a key. Their handler is not called.
func (w Window[V]) Delete(tx *Tx, key string) { tx.call.DeleteWindows(w.Name, key) }

// Get returns the oldest open window of a key that contains a time, and whether there is one.
func (w Window[V]) Get(r Reader, key string, at time.Time) (window Windowed[V], ok bool) {
	open, ok := r.reading().WindowAt(w.inner(), key, at)
	if !ok {
		return window, false
	}
	return w.decode(r.reading(), open)
}

// Scan yields the open windows of a range of keys, by key and start. For the windows of one key, pass Under with its parts.
func (w Window[V]) Scan(r Reader, keys Range) iter.Seq[Windowed[V]] {
	return func(yield func(Windowed[V]) bool) {
		r.reading().EachWindow(w.inner(), keys.span(), func(open tables.Due) bool {
			window, ok := w.decode(r.reading(), open)
			return ok && yield(window)
		})
	}
}

func (w Window[V]) decode(r *tables.Reading, due tables.Due) (Windowed[V], bool) {
	value, ok := w.store().decode(r, due.Key, due.Value)
	if !ok {
		return Windowed[V]{}, false
	}
	return Windowed[V]{due.Key, due.Start, due.End, value}, true
}

// Handle says what to do when a window closes. With a nil fn it is only deleted. Call Handle before Run, once for a name. Windows whose
// name has had no call of Handle are kept until Handle is called for it.
//
// Of the windows that close at one time, shorter ones come first, so fn can add hours to days that have at least the same Grace. Those of
// one Size come in the order of their calls of Handle.
func (w Window[V]) Handle(p *Processor, fn func(ctx context.Context, tx *Tx, closed Windowed[V]) error) {
	handled := tables.Handled{Kind: form.KindWindow, Name: w.Name, Window: w.inner(), Fields: w.store().fields()}
	p.inner.HandleDue(handled, func(ctx context.Context, c *owner.Call, due tables.Due) error {
		if fn == nil {
			return nil
		}
		closed, ok := w.decode(&c.Reading, due)
		if !ok {
			return nil // the call has failed
		}
		return fn(ctx, &Tx{c}, closed)
	})
}
