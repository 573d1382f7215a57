package tables

import (
	"cmp"
	"time"

	"github.com/runnelmq/runnel/internal/processor/form"
)

// This file finds the windows that go by a calendar, or by the local clock of a zone.

// monthsAround returns the window of Months that contains a time. Months are counted from January 1970.
func (w Window) monthsAround(at int64) (start, end int64) {
	w.Location = cmp.Or(w.Location, time.UTC)
	year, month, _ := form.Time((w.dayOf(at) + firstMonday - 1) * day.Milliseconds()).Date()
	first := floorTo(int64(year-1970)*12+int64(month-time.January), int64(w.Months))
	return w.startOfMonth(first), w.startOfMonth(first + int64(w.Months))
}

func (w Window) startOfMonth(number int64) int64 {
	inUTC := time.Date(1970, time.January+time.Month(number), 1, 0, 0, 0, 0, time.UTC)
	return w.startOfDay(inUTC.UnixMilli()/day.Milliseconds() - (firstMonday - 1))
}

// firstMonday is the day of January 1970 from which calendar days are counted, so that weeks begin on Mondays.
const firstMonday = 5

// dayOf returns the number of the calendar day that contains a time.
func (w Window) dayOf(at int64) int64 {
	_, offset := time.UnixMilli(at).In(w.Location).Zone()
	local := at + int64(offset)*time.Second.Milliseconds()
	number := floorTo(local, day.Milliseconds())/day.Milliseconds() - (firstMonday - 1)
	// Where the clocks are set back across midnight, an hour shows a date that is not its day's.
	switch {
	case at < w.startOfDay(number):
		return number - 1
	case at >= w.startOfDay(number+1):
		return number + 1
	}
	return number
}

func (w Window) startOfDay(number int64) int64 {
	start := time.Date(1970, time.January, firstMonday+int(number), 0, 0, 0, 0, w.Location)
	if start.Hour() >= 12 { // the clocks have skipped midnight, and Date has chosen the evening before
		_, start = start.ZoneBounds()
	}
	return start.UnixMilli()
}

// localSteps cuts time wherever the local clock shows a multiple of a step, or jumps forward over one. The step divides a day, so
// each day consists of whole pieces, also when the clocks change.
type localSteps struct {
	location *time.Location
	step     int64 // ms
}

// containing yields the windows of count pieces that contain a time, from the oldest on.
func (l localSteps) containing(at, count int64, yield func(start, end int64) bool) {
	start, end := l.floor(at), l.next(at)
	for range count - 1 {
		start = l.floor(start - 1)
	}
	for left := count; yield(start, end) && left > 1; left-- {
		start, end = l.next(start), l.next(end)
	}
}

// floor returns the last cut that is not after a time.
func (l localSteps) floor(at int64) int64 {
	for {
		z := l.zoneAt(at)
		cut := floorTo(at+z.offset, l.step) - z.offset
		if cut >= z.start {
			return cut
		}
		at = z.start - 1
		if cut+z.offset > at+l.zoneAt(at).offset { // the clocks have jumped over it
			return z.start
		}
	}
}

// next returns the first cut after a time.
func (l localSteps) next(at int64) int64 {
	for {
		z := l.zoneAt(at)
		cut := floorTo(at+z.offset, l.step) + l.step - z.offset
		if cut < z.end {
			return cut
		}
		if at = z.end; l.floor(at) == at {
			return at
		}
	}
}

// zone is a span of time with one offset from UTC.
type zone struct{ start, end, offset int64 }

func (l localSteps) zoneAt(at int64) zone {
	t := time.UnixMilli(at).In(l.location)
	_, seconds := t.Zone()
	z := zone{form.None, form.Never, int64(seconds) * time.Second.Milliseconds()}
	start, end := t.ZoneBounds()
	if !start.IsZero() {
		z.start = start.UnixMilli()
	}
	if !end.IsZero() && end.After(t) { // on the last day of a leap year, ZoneBounds can return an end that has passed
		z.end = end.UnixMilli()
	}
	return z
}
