package perf

import (
	"cmp"
	"fmt"
	"math"
	"slices"
	"strings"
	"time"

	"github.com/runnelmq/runnel/internal/tool/chart"
	"github.com/runnelmq/runnel/internal/tool/stats"
)

// leastGain is the ratio below which more of a setting is not worth having.
const leastGain = 1.1

// conclude answers the questions of the run.
func (rep *Report) conclude() {
	for i, t := range rep.Targets {
		finding := rep.findingOf(rep.rowsOf(i))
		if len(rep.Targets) > 1 {
			finding = t.Name + ": " + finding
		}
		rep.Findings = append(rep.Findings, finding)
	}
	rep.Findings = append(rep.Findings, rep.remarks(describeHotKey)...)
	rep.compareTargets()

	w := rep.Rows[0].point.workload
	if w.Rate == 0 && !w.Goal.IsSet() && w.Backlog == 0 && rep.Sweep != "rate" {
		rep.Findings = append(rep.Findings,
			"Without a rate, the latencies are those of a full system. For those of your load, add --rate, or --goal p99=10ms.")
	}
	rep.IsFailed = w.Goal.IsSet() && !slices.ContainsFunc(rep.Rows, func(r *Row) bool { return r.IsMet })
}

// findingOf sums up the rows of one target.
func (rep *Report) findingOf(rows []*Row) string {
	w := rows[len(rows)-1].point.workload
	switch {
	case len(rows) == 1:
		return describeRow(rows[0])
	case rep.Sweep == "rate":
		return describeRates(rows)
	case w.Rate == 0 || w.Backlog > 0:
		return rep.describeFigures(rows)
	case !slices.ContainsFunc(rows, func(r *Row) bool { return r.Lasts || isAboveKeyLimit(r) }): // each row then shows its limit
		return rep.describeEnough(rows) + " " + rep.describeFigures(rows)
	}
	return rep.describeEnough(rows)
}

// describeFigures says which value of a sweep is enough for the highest rate.
func (rep *Report) describeFigures(rows []*Row) string {
	// Larger records are fewer, and what rises is their bytes.
	m := measure{func(*Row) float64 { return 1 }, chart.Rate}
	if rep.Sweep == "record-size" {
		m = measure{func(r *Row) float64 { return r.RecordBytes }, formatByteRate}
	}
	best := slices.MaxFunc(rows, func(a, b *Row) int { return cmp.Compare(m.of(a), m.of(b)) })
	switch {
	case best.Figure == 0:
		return "No value of " + rep.Sweep + " works. " + describeRow(rows[len(rows)-1])
	case rep.plan.isCurve(rep.plan.points):
		return rep.describeCurve(rows, best, m)
	}
	var equal []string
	for _, r := range rows {
		if r != best && !m.isAbove(best, r, 1) {
			equal = append(equal, r.Value)
		}
	}
	finding := fmt.Sprintf("The rate is highest with %s=%s: %s.", rep.Sweep, best.Value, m.show(best))
	if len(equal) > 0 {
		finding += " The difference from " + strings.Join(equal, " and ") + " is noise."
	}
	return finding
}

// A measure turns a row's figures into those of a curve.
type measure struct {
	factor func(*Row) float64
	format func(float64) string
}

func (m measure) of(r *Row) float64  { return r.Figure * m.factor(r) }
func (m measure) show(r *Row) string { return m.format(m.of(r)) }

// isAbove reports whether a is more than a ratio above b, and each of its rounds above each of b's.
func (m measure) isAbove(a, b *Row, ratio float64) bool {
	return m.of(a) > ratio*m.of(b) && slices.Min(a.Figures)*m.factor(a) > slices.Max(b.Figures)*m.factor(b)
}

func formatByteRate(perSecond float64) string { return chart.Bytes(perSecond) + "/s" }

// describeCurve says where a curve stops rising: at the first value that no later one is clearly above.
func (rep *Report) describeCurve(rows []*Row, best *Row, m measure) string {
	knee := 0
	isAboveKnee := func(later *Row) bool {
		// Of two values that are close, the higher one cannot add a tenth. Half of what it could add is a rise too.
		proportional := rep.plan.number(later.point) / rep.plan.number(rows[knee].point)
		return m.isAbove(later, rows[knee], min(leastGain, (1+proportional)/2))
	}
	for slices.ContainsFunc(rows[knee+1:], isAboveKnee) {
		knee++
	}
	at, last := rows[knee], rows[len(rows)-1]
	if at == last {
		return fmt.Sprintf("The rate still rises at %s=%s, with %s. Try higher values.", rep.Sweep, at.Value, m.show(at))
	}
	finding := fmt.Sprintf("The rate stops rising at %s=%s, with %s: higher values add less than a tenth, or only noise.",
		rep.Sweep, at.Value, m.show(at))
	if m.isAbove(best, last, leastGain) && m.isAbove(at, last, leastGain) {
		finding += fmt.Sprintf(" At %s it has fallen to %s.", last.Value, m.show(last))
	}
	return finding
}

// describeEnough says which values of a sweep carry the workload's rate.
func (rep *Report) describeEnough(rows []*Row) string {
	var met []string
	described := rows[len(rows)-1] // in a sweep of the goal, each row has its own
	for _, r := range rows {
		if r.IsMet && met == nil {
			described = r
		}
		if r.IsMet {
			met = append(met, r.Value)
		}
	}
	if len(met) == 0 {
		return fmt.Sprintf("No value of %s carries %s.", rep.Sweep, describeLoad(described))
	}
	finding := fmt.Sprintf("%s=%s carries %s.", rep.Sweep, met[0], describeLoad(described))
	if rep.plan.isCurve(rep.plan.points) {
		finding = fmt.Sprintf("%s=%s is the lowest value that carries %s.", rep.Sweep, met[0], describeLoad(described))
	}
	if len(met) > 1 {
		finding += " These do too: " + strings.Join(met[1:], ", ") + "."
	}
	return finding
}

// describeRates sums up a sweep of the rate.
func describeRates(rows []*Row) string {
	rows = slices.DeleteFunc(slices.Clone(rows), func(r *Row) bool { return r.point.workload.Rate == 0 })
	failed := slices.IndexFunc(rows, func(r *Row) bool { return !r.IsMet })
	switch failed {
	case -1:
		return fmt.Sprintf("It carries each rate up to %s. Try higher values.", describeLoad(rows[len(rows)-1]))
	case 0:
		return describeRow(rows[0])
	}
	return describeRow(rows[failed-1]) + " " + describeRow(rows[failed])
}

func describeLoad(r *Row) string {
	w := r.point.workload
	return chart.Rate(w.Rate) + withGoal(r)
}

func withGoal(r *Row) string {
	if goal := r.point.workload.Goal; goal.IsSet() {
		return fmt.Sprintf(" with a %s of at most %v", goal.Percentile(), goal.Limit)
	}
	return ""
}

func describeRow(r *Row) string {
	w := r.point.workload
	reached := formatTime(judge(w, r.Lasts, &r.histograms).Latency)
	switch {
	case w.IsSearch() && r.IsMet:
		return fmt.Sprintf("The highest rate that lasts%s is %s.", withGoal(r), chart.Rate(r.Figure))
	case w.IsSearch():
		lowest := slices.MinFunc(r.Trials, func(a, b Trial) int { return cmp.Compare(a.Offered, b.Offered) })
		return fmt.Sprintf("No rate lasts%s. Even at %s, the %s is %s.",
			withGoal(r), chart.Rate(lowest.Offered), w.Goal.Percentile(), formatTime(lowest.Latency))
	case w.Backlog > 0 && r.Figure == 0:
		return "The readers do not catch up with the backlog."
	case w.Backlog > 0:
		finding := fmt.Sprintf("The readers catch up with %s in %s, at %s.",
			chart.Bytes(float64(w.Backlog)), chart.Nanoseconds(1e9*r.typical().CatchUp.Seconds), chart.Rate(r.Figure))
		if !r.Lasts {
			finding += fmt.Sprintf(" But it does not carry %s.", chart.Rate(w.Rate))
		} else if !r.IsMet {
			finding += fmt.Sprintf(" Meanwhile the %s is %s, above the goal of %v.", w.Goal.Percentile(), reached, w.Goal.Limit)
		}
		return finding
	case w.Rate == 0:
		return fmt.Sprintf("It carries at most %s, or %s.", chart.Rate(r.Figure), formatByteRate(r.BytesPerSecond))
	case r.Ack == nil:
		return "No record was due within the measurement. Raise --duration."
	case !r.Lasts && w.BusyWorkers(w.Rate) > w.AllWorkers():
		return fmt.Sprintf("It does not carry %s: that keeps %.0f workers busy, and there are %.0f.",
			chart.Rate(w.Rate), math.Ceil(w.BusyWorkers(w.Rate)), w.AllWorkers())
	case !r.Lasts:
		return fmt.Sprintf("It does not carry %s: it finishes %s, and the backlog grows%s. With --rate 0 it runs as fast as it can.",
			chart.Rate(w.Rate), chart.Rate(r.Figure), inSomeRounds(r))
	case !r.IsMet:
		return fmt.Sprintf("It keeps up with %s, but its %s is %s, above the goal of %v.",
			chart.Rate(w.Rate), w.Goal.Percentile(), reached, w.Goal.Limit)
	}
	return fmt.Sprintf("It carries %s.", describeLoad(r))
}

// isAboveKeyLimit reports whether a row finishes more than it could keep up, since only the jobs of its hottest key fall behind.
func isAboveKeyLimit(r *Row) bool { return r.Figure > r.point.workload.KeyLimit() }

// describeHotKey says if the jobs of one key keep a row from a higher rate, or from its goal.
func describeHotKey(r *Row) []string {
	w := r.point.workload
	if !w.LimitsKeys() || (w.Rate > 0 && w.Backlog == 0 && r.IsMet) {
		return nil
	}
	load, limit := cmp.Or(w.Rate, r.Figure), w.KeyLimit()
	if w.Backlog > 0 {
		load = max(w.Rate, r.Figure)
	}
	// Jobs begin to wait for their key well before it is busy all the time.
	isBusierThanWorkers := load > limit/2 && w.BusyWorkers(limit) < w.AllWorkers()
	waitsBesideIdleWorkers := r.typical().Signs.IsHotKeyLate && w.BusyWorkers(load) < saturated*w.AllWorkers()
	if load <= limit && !isBusierThanWorkers && !waitsBesideIdleWorkers {
		return nil
	}
	finding := fmt.Sprintf("A hot key is the limit: it has %.3g %% of the jobs, and with --per-key %d they wait for each other",
		100*w.HottestShare(), w.PerKey)
	if !math.IsInf(limit, 1) {
		finding += fmt.Sprintf(". Above %s in all they pile up, with any number of workers", chart.Rate(limit))
	}
	if load <= limit && !math.IsInf(limit, 1) {
		finding += ", and they begin to wait well below that"
	}
	return []string{finding + "."}
}

// inSomeRounds says in how many rounds the backlog grew, unless it did so in all.
func inSomeRounds(r *Row) string {
	behind := 0
	for _, result := range r.Rounds {
		if !result.Lasts {
			behind++
		}
	}
	if behind == len(r.Rounds) {
		return ""
	}
	return fmt.Sprintf(" in %d of %d rounds", behind, len(r.Rounds))
}

func formatTime(d time.Duration) string { return chart.Nanoseconds(float64(d)) }

// compareTargets compares each further target with the first, for each value of the sweep.
func (rep *Report) compareTargets() {
	first := rep.rowsOf(0)
	for i := 1; i < len(rep.Targets); i++ {
		var parts []string
		for n, row := range rep.rowsOf(i) {
			changes := changesFrom(first[n], row, 0)
			if len(changes) > 0 && rep.Sweep != "" {
				parts = append(parts, fmt.Sprintf("at %s=%s, %s", rep.Sweep, row.Value, describeChanges(changes)))
			} else if len(changes) > 0 {
				parts = append(parts, describeChanges(changes))
			}
		}
		if len(parts) > 0 {
			rep.Findings = append(rep.Findings, fmt.Sprintf("%s beside %s: %s.", rep.Targets[i].Name, rep.Targets[0].Name, strings.Join(parts, "; ")))
		}
	}
}

// spreadOf returns the ratio of a row's best round to its worst, or 0 if that says nothing.
func spreadOf(r *Row) float64 {
	if len(r.Figures) < 2 || slices.Min(r.Figures) == 0 {
		return 0
	}
	return stats.Spread(r.Figures)
}
