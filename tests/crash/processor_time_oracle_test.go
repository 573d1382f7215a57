package crash

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"time"
)

// This file computes the results of a timePlan from its whole input. It knows no clock, no partitions and no Grace, and imports nothing
// of the product.

func timeLine(key string, parts ...any) string {
	return key + " " + strings.TrimSpace(fmt.Sprintln(parts...))
}

func timeSpan(start, end time.Time) string {
	return start.UTC().Format(time.RFC3339Nano) + "/" + end.UTC().Format(time.RFC3339Nano)
}

// A timeOracle computes the results of one key.
type timeOracle struct {
	*timePlan
	key     string
	events  []timeRow // by time
	windows map[string]timeIDs
	lines   []string
}

// plainResults returns the results of all keys in any order, with a line for each dead letter.
func plainResults(plan *timePlan, rows []timeRow) (lines []string) {
	byKey := map[string][]timeRow{}
	for _, row := range rows {
		switch {
		case row.kind == timeIsTombstone:
			lines = append(lines, timeLine(row.key, "tombstone"))
		case row.kind == timeIsEmpty && plan.isStrict:
			lines = append(lines, timeLine(row.key, "dead", "{}"))
		case row.kind == timeIsEmpty:
			lines = append(lines, timeLine(row.key, "no time"))
		default:
			byKey[row.key] = append(byKey[row.key], row)
		}
	}
	for key, events := range byKey {
		slices.SortFunc(events, func(a, b timeRow) int { return a.At.Compare(b.At) })
		o := &timeOracle{timePlan: plan, key: key, events: events, windows: map[string]timeIDs{}}
		for _, part := range plan.parts {
			for _, e := range events {
				o.compute(part, e)
			}
		}
		for window, ids := range o.windows {
			o.report(window, ids)
		}
		lines = append(lines, o.lines...)
	}
	return lines
}

func (o *timeOracle) report(parts ...any) { o.lines = append(o.lines, timeLine(o.key, parts...)) }

func (o *timeOracle) count(e timeRow, name, span string) {
	window := name + " " + span
	o.windows[window] = append(o.windows[window], e.ID)
}

func (o *timeOracle) compute(part timePart, e timeRow) {
	switch part {
	case timeTumbling:
		o.countInFixed(e, "tumbling", o.size, o.size)
	case timeHopping:
		o.countInFixed(e, "hopping", o.size, o.step)
	case timeChain:
		o.countInFixed(e, "chained", timeChainFactor*o.step, timeChainFactor*o.step)
	case timeSessions:
		o.count(e, "session", o.sessionAround(e.At))
	case timeCalendar:
		local := e.At.In(o.zone)
		o.count(e, "hour", localHourAround(local))
		o.count(e, "day", local.Format(time.DateOnly))
		o.count(e, "month", local.Format("2006-01")+"-01")
	case timeJoin:
		o.pair(e)
	case timeDeadlines:
		deadline := e.At.Add(o.within)
		settles := func(other timeRow) bool {
			return other.Input == timePayments && other.Order == e.ID && other.At.Before(deadline)
		}
		if e.Input == timeOrders && !slices.ContainsFunc(o.events, settles) {
			o.report("unpaid", e.ID, deadline)
		}
	case timeTies:
		// The handler of the orders is registered first, so they win a full tie.
		precedes := func(other timeRow) bool {
			return other.ID == e.Order && cmp.Or(other.At.Compare(e.At), other.timestamp.Compare(e.timestamp)) <= 0
		}
		if e.Input == timePayments {
			o.report("follows", e.Order, slices.ContainsFunc(o.events, precedes))
		}
	}
}

func (o *timeOracle) countInFixed(e timeRow, name string, size, step time.Duration) {
	latest := e.At.Add(-(e.At.Sub(time.Unix(0, 0)) % step))
	for start := latest; start.Add(size).After(e.At); start = start.Add(-step) {
		o.count(e, name, timeSpan(start, start.Add(size)))
	}
}

func (o *timeOracle) sessionAround(at time.Time) string {
	var start, end time.Time
	for _, e := range o.events {
		if !e.At.Before(end) {
			if e.At.After(at) {
				break
			}
			start = e.At
		}
		end = e.At.Add(o.gap)
	}
	return timeSpan(start, end)
}

// localHourAround reads the local clock every quarter of an hour, which divides the offsets of all zones.
func localHourAround(local time.Time) string {
	const quarter, layout = 15 * time.Minute, "2006-01-02 15"
	beginsHour := func(t time.Time) bool { return t.Minute() == 0 || t.Format(layout) > t.Add(-quarter).Format(layout) }
	start := local.Truncate(quarter)
	end := start.Add(quarter)
	for !beginsHour(start) {
		start = start.Add(-quarter)
	}
	for !beginsHour(end) {
		end = end.Add(quarter)
	}
	return timeSpan(start, end)
}

func (o *timeOracle) pair(e timeRow) {
	hasPartner := false
	for _, other := range o.events {
		if other.Input == e.Input || other.At.Sub(e.At).Abs() > o.within {
			continue
		}
		hasPartner = true
		if e.Input == timeOrders {
			o.report("pair", e.ID, other.ID)
		}
	}
	if !hasPartner && o.inputs[e.Input].reportsUnpaired {
		o.countInFixed(e, "unpaired", o.size, o.size)
	}
}

// differingLines returns the lines that are not as often in got as in want, sorted.
func differingLines(got, want []string) (differences []string) {
	surplus := map[string]int{}
	for _, line := range got {
		surplus[line]++
	}
	for _, line := range want {
		surplus[line]--
	}
	for line, n := range surplus {
		if n != 0 {
			differences = append(differences, fmt.Sprintf("%s (%+d)", line, n))
		}
	}
	slices.Sort(differences)
	return differences
}
