package tables

import (
	"cmp"
	"fmt"
	"iter"
	"time"

	"github.com/runnelmq/runnel/internal/processor/fault"
	"github.com/runnelmq/runnel/internal/processor/form"
)

// Window has the fields of state.Window that say where windows lie.
type Window struct {
	Name                   string
	Size, Step, Gap, Grace time.Duration
	Location               *time.Location
	CanMerge               bool
}

const (
	day = 24 * time.Hour
	// maxOverlap is how many hopping windows may contain one time.
	maxOverlap = 10_000
)

// Validate returns an error that matches stream.ErrInvalidConfig.
func (w Window) Validate() error {
	if err := checkName(form.KindWindow, w.Name); err != nil {
		return err
	}
	var mistake string
	switch {
	case min(w.Size, w.Step, w.Gap, w.Grace) < 0:
		mistake = "a negative Size, Step, Gap or Grace"
	case w.Size%time.Millisecond != 0, w.Step%time.Millisecond != 0, w.Gap%time.Millisecond != 0, w.Grace%time.Millisecond != 0:
		mistake = "a Size, Step, Gap or Grace that is not whole milliseconds"
	case w.Size == 0 && w.Gap == 0:
		mistake = "neither a Size nor a Gap"
	case w.Gap > 0 && (w.Size > 0 || w.Step > 0 || w.Location != nil):
		mistake = "a Gap together with a Size, a Step or a Location"
	case w.Gap > 0 && !w.CanMerge:
		mistake = "a Gap and no Merge"
	case w.Step > w.Size:
		mistake = "a Step above its Size, so that some times would be in no window"
	case w.Step > 0 && w.Size/w.Step > maxOverlap:
		mistake = fmt.Sprintf("a Size of over %d times its Step", maxOverlap)
	case w.Location != nil && (w.Size%day != 0 || w.Step%day != 0):
		mistake = "a Location, and a Size or Step that is not whole days"
	default:
		return nil
	}
	return fault.Invalid("%s has %s", describe(form.KindWindow, w.Name), mistake)
}

// shape returns form.Shape.Text. It is stored, so it must stay the same in later releases.
func (w Window) shape() string {
	if w.Gap > 0 {
		return fmt.Sprintf("Gap %d ms", w.Gap.Milliseconds())
	}
	text := fmt.Sprintf("Size %d ms, Step %d ms", w.Size.Milliseconds(), cmp.Or(w.Step, w.Size).Milliseconds())
	if w.Location != nil {
		text += ", Location " + w.Location.String()
	}
	return text
}

// containing yields the starts and ends of the windows that contain a time, from the oldest on. It is not for sessions.
func (w Window) containing(at int64) iter.Seq2[int64, int64] {
	return func(yield func(start, end int64) bool) {
		unit, point := time.Millisecond, at
		if w.Location != nil {
			unit, point = day, w.dayOf(at)
		}
		size, step := int64(w.Size/unit), int64(cmp.Or(w.Step, w.Size)/unit)
		for first := floorTo(point-size+step, step); first <= point; first += step {
			start, end := first, first+size
			if w.Location != nil {
				start, end = w.startOfDay(start), w.startOfDay(end)
			}
			if !yield(start, end) {
				return
			}
		}
	}
}

// floorTo rounds down to a multiple of step, also below zero.
func floorTo(n, step int64) int64 { return n - ((n%step)+step)%step }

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
