package tables

import (
	"cmp"
	"fmt"
	"iter"
	"time"

	"github.com/runnelmq/runnel/internal/base/sabotage"
	"github.com/runnelmq/runnel/internal/client"
	"github.com/runnelmq/runnel/internal/processor/fault"
	"github.com/runnelmq/runnel/internal/processor/form"
)

// Window has the fields of state.Window that say where windows lie. For the meaning of its Grace, see Schema.graceOf.
type Window struct {
	Name                   string
	Size, Step, Gap, Grace time.Duration
	Months                 int
	Location               *time.Location
	CanMerge               bool
}

const (
	day = 24 * time.Hour
	// maxOverlap is how many hopping windows may contain one time.
	maxOverlap = 10_000
	maxMonths  = 1200
)

// Validate returns an error that matches stream.ErrInvalidConfig.
func (w Window) Validate() error {
	if err := checkName(form.KindWindow, w.Name); err != nil {
		return err
	}
	if err := client.CheckLocalZone(w.Location); err != nil {
		return fault.Invalid("%s: %v", describe(form.KindWindow, w.Name), err)
	}
	var mistake string
	switch {
	case min(w.Size, w.Step, w.Gap) < 0:
		mistake = "a negative Size, Step or Gap"
	case w.Size%time.Millisecond != 0, w.Step%time.Millisecond != 0, w.Gap%time.Millisecond != 0, max(w.Grace, 0)%time.Millisecond != 0:
		mistake = "a Size, Step, Gap or Grace that is not whole milliseconds"
	case w.Months < 0 || w.Months > maxMonths:
		mistake = fmt.Sprintf("Months below 0 or above %d", maxMonths)
	case w.Months > 0 && max(w.Size, w.Step, w.Gap) > 0:
		mistake = "Months together with a Size, a Step or a Gap"
	case w.length() == 0:
		mistake = "neither a Size nor a Gap nor Months"
	case w.Gap > 0 && (w.Size > 0 || w.Step > 0 || w.Location != nil):
		mistake = "a Gap together with a Size, a Step or a Location"
	case w.Gap > 0 && !w.CanMerge:
		mistake = "a Gap and no Merge"
	case w.Step > w.Size:
		mistake = "a Step above its Size, so that some times would be in no window"
	case w.Step > 0 && w.Size/w.Step > maxOverlap:
		mistake = fmt.Sprintf("a Size of over %d times its Step", maxOverlap)
	case w.Location != nil && !w.isWholeDays() && !w.dividesDays():
		mistake = "a Location, so its Size and Step must be whole days, or its Step must divide both a day and its Size"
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
	text := fmt.Sprintf("Size %d ms, Step %d ms", w.Size.Milliseconds(), w.step().Milliseconds())
	if w.Months > 0 {
		text = fmt.Sprintf("Months %d", w.Months)
	}
	if w.Location != nil {
		text += ", Location " + w.Location.String()
	}
	return text
}

// containing yields the starts and ends of the windows that contain a time, from the oldest on. It is not for sessions.
func (w Window) containing(at int64) iter.Seq2[int64, int64] {
	return func(yield func(start, end int64) bool) {
		switch {
		case w.Months > 0:
			yield(w.monthsAround(at))
		case w.Location == nil, sabotage.On(sabotage.LocalHoursInUTC) && !w.isWholeDays():
			w.countIn(time.Millisecond, at, yield)
		case w.isWholeDays():
			w.countIn(day, w.dayOf(at), func(start, end int64) bool { return yield(w.startOfDay(start), w.startOfDay(end)) })
		default:
			localSteps{w.Location, w.step().Milliseconds()}.containing(at, int64(w.Size/w.step()), yield)
		}
	}
}

// countIn is containing for times that are counted in a unit.
func (w Window) countIn(unit time.Duration, point int64, yield func(start, end int64) bool) {
	size, step := int64(w.Size/unit), int64(w.step()/unit)
	for start := floorTo(point-size+step, step); start <= point; start += step {
		if !yield(start, start+size) {
			return
		}
	}
}

// oldestContaining returns the first window that containing yields.
func (w Window) oldestContaining(at int64) (start, end int64) {
	for start, end := range w.containing(at) {
		return start, end
	}
	return at, at + 1
}

// endAfter returns the first end of a window that is after a time. A session can end at any time.
func (w Window) endAfter(at int64) int64 {
	if w.Gap > 0 {
		return at + 1
	}
	_, end := w.oldestContaining(at)
	return end
}

func (w Window) step() time.Duration { return cmp.Or(w.Step, w.Size) }
func (w Window) isWholeDays() bool   { return w.Size%day == 0 && w.Step%day == 0 }
func (w Window) dividesDays() bool   { return day%w.step() == 0 && w.Size%w.step() == 0 }

// length orders the windows that close at one time.
func (w Window) length() time.Duration { return cmp.Or(w.Size, w.Gap, time.Duration(w.Months)*31*day) }

// floorTo rounds down to a multiple of step, also below zero.
func floorTo(n, step int64) int64 { return n - ((n%step)+step)%step }
