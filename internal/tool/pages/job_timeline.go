package pages

import (
	"cmp"
	"fmt"
	"math"
	"slices"
	"strings"
	"time"

	"github.com/runnelmq/runnel/internal/queue/callnote"
	"github.com/runnelmq/runnel/internal/storage/jobtable"
	"github.com/runnelmq/runnel/internal/tool/notation"
	"github.com/runnelmq/runnel/internal/tool/ops"
	"github.com/runnelmq/runnel/stream"
)

// eventRow is one line of the drawn timeline. Its positions are attributes of an SVG, since the page's policy allows no inline style.
type eventRow struct {
	preview
	Kind, Name string
	Status     status
	IsOfStep   bool // it is an attempt of the step above it

	Bar, Ahead *bar // what has passed, and the rest of a wait

	Began, Clock, Took string
	Detail, Error      string
	Actions            []action
}

// bar is a part of a row, in percent. Without a width it is a point.
type bar struct{ X, Width string }

// scale gives times their positions. On a linear scale, a day's sleep would leave no room for the steps around it. So each span
// between two moments of the job gets a width that grows with the logarithm of its length.
type scale struct {
	moments   []int64
	positions []float64
}

func newScale(moments []int64) scale {
	slices.Sort(moments)
	s := scale{moments: slices.Compact(moments), positions: []float64{0}}
	for i := 1; i < len(s.moments); i++ {
		width := math.Pow(math.Log1p(float64(s.moments[i])-float64(s.moments[i-1])), 2)
		s.positions = append(s.positions, s.positions[i-1]+width)
	}
	return s
}

// at returns the position of a moment in percent. moment must be one of the scale's moments.
func (s scale) at(moment int64) float64 {
	i, _ := slices.BinarySearch(s.moments, moment)
	return 100 * s.positions[i] / max(s.positions[len(s.positions)-1], 1)
}

func percent(position float64) string { return fmt.Sprintf("%.2f%%", position) }

func (s scale) bar(from, to int64) *bar {
	const narrowest = 1 // percent
	b := &bar{X: percent(s.at(from))}
	if width := s.at(to) - s.at(from); width >= narrowest {
		b.Width = percent(width)
	}
	return b
}

// extent is the times of an event as they are drawn. until is 0 unless the event still waits for that time.
type extent struct{ from, to, until int64 }

func extentOf(e *ops.Event, t *ops.Timeline) extent {
	x := extent{from: e.Time, to: max(e.End, e.Time)}
	switch {
	case e.Outcome != jobtable.OutcomeWaiting && e.Outcome != jobtable.OutcomeRunning:
	case t.Job.Ended != nil: // the job has ended in the wait
		x.to = max(*t.Job.Ended, e.Time)
	case t.Job.State != stream.JobFinished:
		x.to = max(t.Now, e.Time)
		if e.Until > x.to {
			x.until = e.Until
		}
	}
	return x
}

func extentsOf(t *ops.Timeline) (extents []extent) {
	stepBegan := map[ops.Text]int64{}
	for i := range t.Events {
		e := &t.Events[i]
		x := extentOf(e, t)
		_, step, _ := e.Caption()
		switch e.Kind {
		case callnote.Step:
			stepBegan[step] = x.from
		case jobtable.EventAttempt: // that of a step begins with the handler, which may have run other steps first
			x.from = min(max(x.from, stepBegan[step]), x.to)
		}
		extents = append(extents, x)
	}
	return extents
}

// drawTimeline returns a row for each event, and says what time they cover.
func (v *visit) drawTimeline(address string, t *ops.Timeline) (rows []eventRow, span string) {
	var moments []int64
	extents := extentsOf(t)
	for _, x := range extents {
		if x.from != 0 {
			moments = append(moments, x.from, x.to, max(x.until, x.to))
		}
	}
	if len(moments) == 0 {
		return nil, ""
	}
	s := newScale(moments)

	actions := v.eventActions(address, t)
	for i := range t.Events {
		e := &t.Events[i]
		row := v.newEventRow(e, t)
		row.Actions = actions[i]
		if extents[i].from != 0 {
			row.place(s, extents[i])
		}
		rows = append(rows, row)
	}
	return rows, "from " + formatTimestamp(s.moments[0]) + " UTC; long waits are drawn shorter"
}

func (row *eventRow) place(s scale, x extent) {
	row.Bar = s.bar(x.from, x.to)
	if x.until != 0 {
		row.Ahead = s.bar(x.to, x.until)
	}
	if x.to > x.from {
		row.Took = notation.FormatSpan(x.to - x.from)
	}

	row.Began = formatTimestamp(x.from)
	layout := time.TimeOnly
	if dayOf(x.from) != dayOf(s.moments[0]) {
		layout = "Jan 2 " + layout
	}
	row.Clock = time.UnixMilli(x.from).UTC().Format(layout)
}

func dayOf(ms int64) string { return time.UnixMilli(ms).UTC().Format(time.DateOnly) }

func (v *visit) newEventRow(e *ops.Event, t *ops.Timeline) eventRow {
	kind, name, failure := e.Caption()
	row := eventRow{Kind: kind, Name: shortName(name), Status: statusFor(t.WordFor(e)), Error: strings.TrimSpace(string(failure))}
	row.IsOfStep = e.Kind == jobtable.EventAttempt && name != ""
	row.Detail = joinParts(detailsOf(e, t)...)
	// The hook may need the whole value to find what it has to hide.
	if e.IsValueCut() && v.site.config.Hide != nil {
		return row
	}
	if value := v.hiddenValue(&t.Job, []byte(e.Value)); len(value) > 0 && !isVoid(value) {
		row.preview = newPreview(value)
	}
	return row
}

// isVoid reports whether a value is that of a step that returns nothing.
func isVoid(value []byte) bool { return string(value) == "{}" || string(value) == "null" }

func detailsOf(e *ops.Event, t *ops.Timeline) (details []string) {
	if e.Kind == callnote.Step && e.Count > 1 {
		details = append(details, formatCount(e.Count, "attempt"))
	}
	if e.Kind == callnote.Receive {
		details = append(details, "from the box "+shortName(e.Box))
	}
	if until := extentOf(e, t).until; until != 0 {
		verb := map[string]string{callnote.Step: "tries again ", callnote.Sleep: "wakes "}[e.Kind]
		details = append(details, cmp.Or(verb, "gives up ")+notation.FormatRelative(until, t.Now))
	}
	if e.Outcome == jobtable.OutcomeRescheduled {
		details = append(details, "to "+formatTimestamp(e.Until))
	}
	if e.Worker != "" {
		details = append(details, "on "+shortName(e.Worker))
	}
	return details
}
