package perf

import (
	"cmp"
	_ "embed"
	"fmt"
	"html/template"
	"io"
	"slices"

	"github.com/runnelmq/runnel/internal/tool/chart"
	"github.com/runnelmq/runnel/internal/tool/perf/round"
	"github.com/runnelmq/runnel/internal/tool/perf/workload"
	"github.com/runnelmq/runnel/internal/tool/stats"
)

//go:embed page.html
var pageText string

// WritePage writes the report as one HTML page that loads nothing.
func (rep *Report) WritePage(w io.Writer) error {
	page, err := template.New("").Parse(pageText)
	if err != nil {
		return err
	}
	var charts []template.HTML
	for _, panels := range [][]chart.Panel{
		{rep.latencyPanel(untilAck), rep.latencyPanel(untilDelivery)}, {rep.curvePanel()}, {rep.searchPanel()},
		{rep.percentilePanel(untilAck), rep.percentilePanel(untilDelivery)}, {rep.ratePanel()}, {rep.backlogPanel()},
	} {
		for i := range panels {
			panels[i].Lines = slices.DeleteFunc(panels[i].Lines, func(l chart.Line) bool { return len(l.Points) == 0 })
		}
		panels = slices.DeleteFunc(panels, func(p chart.Panel) bool { return len(p.Lines) == 0 })
		if len(panels) > 0 {
			charts = append(charts, template.HTML(chart.Lines(panels...))) // the charts escape their text
		}
	}
	return page.Execute(w, struct {
		*Report
		Title        string
		Setup, Notes []Fact
		Charts       []template.HTML
	}{
		Report: rep, Title: cmp.Or(rep.Settings["name"], "runnel perf run"), Charts: charts,
		Setup: append([]Fact{{"workload", rep.plan.inWords()}, {"machine", machineInWords(rep.Machine)}}, rep.targetFacts()...),
		Notes: []Fact{{"flags", rep.plan.Describe()}, rep.checkedFact()},
	})
}

// maxLines is how many rows a chart shows, which is as many as there are colours.
const maxLines = 12

// shownRows returns all rows, or some that are evenly spread over the sweep.
func (rep *Report) shownRows() (rows []*Row) {
	step := (len(rep.Rows) + maxLines - 1) / maxLines
	for i, row := range rep.Rows {
		if i/len(rep.Targets)%step == 0 {
			rows = append(rows, row)
		}
	}
	return rows
}

// newLine returns the line with a number from 0. A long name keeps its end, where paths and addresses differ.
func newLine(name string, n int) chart.Line {
	const longest = 22
	if runes := []rune(name); len(runes) > longest {
		name = "…" + string(runes[len(runes)-longest+1:])
	}
	if n == 0 {
		return chart.Line{Name: name, Colour: chart.Accent, Style: chart.Plain}
	}
	return chart.Line{Name: name, Colour: chart.Colour(n + 1), Style: chart.Plain}
}

// lineOf returns the line of a row. Its name is short, since the page has said what is swept.
func (rep *Report) lineOf(row *Row, n int) chart.Line {
	if rep.Sweep == "" || len(rep.Targets) == 1 {
		return newLine(rep.label(row), n)
	}
	return newLine(row.site.Name+", "+row.Value, n)
}

// curvePanel has the main figure for each value of the sweep, and the rate that was offered.
func (rep *Report) curvePanel() chart.Panel {
	p := chart.Panel{
		Title: fmt.Sprintf("The %s, by %s", rep.figureName(), rep.Sweep), Subtitle: "records a second; the median of the rounds",
		XTitle: rep.Sweep, FormatY: chart.Rate, IsLinear: true,
	}
	if rep.Sweep == "" {
		return p
	}
	for i, t := range rep.Targets {
		line := rep.overSweep(newLine(t.Name, i), i, func(row *Row) (float64, bool) { return row.Figure, true })
		line.Style = chart.Bold
		p.Lines = append(p.Lines, line)
	}
	p.Lines = append(p.Lines, rep.overSweep(dashedLine("offered"), 0, func(row *Row) (float64, bool) {
		w := row.point.workload
		return w.Rate, w.Rate > 0 && w.Backlog == 0
	}))
	return p
}

func dashedLine(name string) chart.Line {
	return chart.Line{Name: name, Colour: chart.Ink, Style: chart.Dashed}
}

// overSweep gives a line a point for each row of a target that has one. The values of the sweep are at equal distances.
func (rep *Report) overSweep(line chart.Line, target int, y func(*Row) (_ float64, ok bool)) chart.Line {
	for n, row := range rep.rowsOf(target) {
		if value, ok := y(row); ok {
			line.Points = append(line.Points, chart.Point{X: float64(uint64(1) << n), Y: value, Label: row.Value})
		}
	}
	return line
}

// A latency is one of the two times that a record has.
type latency struct {
	until string
	of    func(*round.Histograms) *stats.Histogram
}

var (
	untilAck      = latency{"acknowledgement", (*round.Histograms).Ack}
	untilDelivery = latency{"delivery", (*round.Histograms).Delivery}
)

// latencyPanel has the percentile of the goal, or the p99, for each value of the sweep. A single target also gets its median.
func (rep *Report) latencyPanel(l latency) chart.Panel {
	const median, usual = 500, 990
	tail := workload.Goal{PerMille: cmp.Or(rep.Rows[0].point.workload.Goal.PerMille, usual)}
	p := chart.Panel{
		Title: fmt.Sprintf("The %s, by %s", l.until, rep.Sweep), Subtitle: "the " + tail.Percentile() + " of all rounds; logarithmic",
		XTitle: rep.Sweep, FormatY: chart.Nanoseconds,
	}
	if rep.Sweep == "" || !slices.ContainsFunc(rep.Rows, func(row *Row) bool { return l.of(&row.histograms).Count() > 0 }) {
		return p
	}
	add := func(line chart.Line, target int, perMille int64) {
		p.Lines = append(p.Lines, rep.overSweep(line, target, func(row *Row) (float64, bool) {
			times := l.of(&row.histograms)
			return max(float64(times.Quantile(perMille)), 1), times.Count() > 0
		}))
	}
	if len(rep.Targets) == 1 && tail.PerMille != median {
		p.Subtitle = "of all rounds; logarithmic"
		add(newLine(tail.Percentile(), 0), 0, tail.PerMille)
		add(newLine("p50", 1), 0, median)
	} else {
		for i, t := range rep.Targets {
			add(newLine(t.Name, i), i, tail.PerMille)
		}
	}
	p.Lines = append(p.Lines, rep.overSweep(dashedLine("goal"), 0, func(row *Row) (float64, bool) {
		goal := row.point.workload.Goal
		return float64(goal.Limit), goal.PerMille == tail.PerMille
	}))
	return p
}

// searchPanel has the rates that the searches have tried.
func (rep *Report) searchPanel() chart.Panel {
	goal := rep.Rows[0].point.workload.Goal
	p := chart.Panel{
		Title: "The " + goal.Percentile() + ", by rate", Subtitle: "each rate that was tried; logarithmic", XTitle: "records a second",
		FormatY: chart.Nanoseconds,
	}
	limit := dashedLine("goal")
	byX := func(a, b chart.Point) int { return cmp.Compare(a.X, b.X) }
	for i, row := range rep.shownRows() {
		line := rep.lineOf(row, i)
		for _, t := range row.Trials {
			line.Points = append(line.Points, chart.Point{X: t.Offered, Y: max(float64(t.Latency), 1), Label: chart.Rate(t.Offered)})
			limit.Points = append(limit.Points, chart.Point{X: t.Offered, Y: float64(goal.Limit), Label: chart.Rate(t.Offered)})
		}
		slices.SortFunc(line.Points, byX)
		p.Lines = append(p.Lines, line)
	}
	if len(limit.Points) > 0 && rep.Sweep != "goal" {
		limit.Points = []chart.Point{slices.MinFunc(limit.Points, byX), slices.MaxFunc(limit.Points, byX)}
		p.Lines = append(p.Lines, limit)
	}
	return p
}

func (rep *Report) percentilePanel(l latency) chart.Panel {
	p := chart.Panel{
		Title: "Time until the " + l.until, Subtitle: "from when a record was due; logarithmic", XTitle: "percentile", FormatY: chart.Nanoseconds,
	}
	for i, row := range rep.shownRows() {
		line := rep.lineOf(row, i)
		line.Points = percentilesOf(l.of(&row.histograms))
		p.Lines = append(p.Lines, line)
	}
	goal := rep.Rows[0].point.workload.Goal
	if i := slices.IndexFunc(p.Lines, func(l chart.Line) bool { return len(l.Points) > 0 }); i >= 0 && goal.IsSet() && rep.Sweep != "goal" {
		limit, points := dashedLine(goal.Percentile()+" goal"), p.Lines[i].Points
		for _, end := range []chart.Point{points[0], points[len(points)-1]} {
			end.Y = float64(goal.Limit)
			limit.Points = append(limit.Points, end)
		}
		p.Lines = append(p.Lines, limit)
	}
	return p
}

func percentilesOf(h *stats.Histogram) (points []chart.Point) {
	if h.Count() == 0 {
		return nil
	}
	for n, at := range []struct {
		perMille int64
		label    string
	}{{500, "p50"}, {900, "p90"}, {990, "p99"}, {999, "p99.9"}, {1000, "max"}} {
		points = append(points, chart.Point{X: float64(int(1) << n), Y: max(float64(h.Quantile(at.perMille)), 1), Label: at.label})
	}
	return points
}

func timePanel(title, subtitle string, format func(float64) string) chart.Panel {
	return chart.Panel{
		Title: title, Subtitle: subtitle + ", in the round with the median rate", XTitle: "seconds of the measurement",
		FormatX: func(s float64) string { return fmt.Sprintf("%.4g", s) }, FormatY: format, IsLinear: true,
	}
}

func overTime(line chart.Line, row *Row, y func(round.Moment) float64) chart.Line {
	for _, m := range row.typical().Series {
		line.Points = append(line.Points, chart.Point{X: m.Seconds, Y: y(m)})
	}
	return line
}

// ratePanel has both rates of a single row, and otherwise the last rate that each row's workload has.
func (rep *Report) ratePanel() chart.Panel {
	p := timePanel("Rate over time", "records a second", chart.Rate)
	acknowledged := func(m round.Moment) float64 { return m.Acknowledged }
	delivered := func(m round.Moment) float64 { return m.Delivered }
	for i, row := range rep.shownRows() {
		switch {
		case row.point.workload.Groups == 0:
			p.Lines = append(p.Lines, overTime(rep.lineOf(row, i), row, acknowledged))
		case len(rep.Rows) == 1:
			p.Lines = append(p.Lines, overTime(newLine("acknowledged", 1), row, acknowledged), overTime(newLine("delivered", 0), row, delivered))
		default:
			p.Lines = append(p.Lines, overTime(rep.lineOf(row, i), row, delivered))
		}
	}
	return p
}

func (rep *Report) backlogPanel() chart.Panel {
	format := func(records float64) string { return chart.Scaled(records, 1000, "", " k", " M", " G") }
	p := timePanel("Backlog over time", "records that were due, and not yet acknowledged and read", format)
	for i, row := range rep.shownRows() {
		p.Lines = append(p.Lines, overTime(rep.lineOf(row, i), row, func(m round.Moment) float64 { return float64(m.Backlog) }))
	}
	return p
}
