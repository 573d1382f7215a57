package versus

import (
	"cmp"
	"os"
	"path/filepath"
	"regexp"
	"slices"

	"github.com/runnelmq/runnel/bench/internal/harness"
	"github.com/runnelmq/runnel/bench/store"
	"github.com/runnelmq/runnel/internal/tool/chart"
)

// charts returns the panels of each chart by its file name. Panels without data are left out.
func (rep *report) charts() map[string][]chart.Panel {
	size := func(r row) (float64, string) { return float64(r.Size), harness.FormatBytes(float64(r.Size)) }
	partitions := func(r row) (float64, string) {
		return float64(r.Partitions), harness.FormatCount(float64(r.Partitions))
	}
	clients := func(r row) (float64, string) { return float64(r.Clients), harness.FormatCount(float64(r.Clients)) }
	logSize := func(r row) (float64, string) {
		n := float64(r.Records) * float64(r.Size+store.KeySize)
		return n, chart.Scaled(n, 1000, " B", " kB", " MB", " GB")
	}
	all := map[string][]chart.Panel{
		"synced.svg": {
			rep.panel("Synced records per second", "callers", `^P5/\d+$`, harness.Rate, clients),
			rep.panel("Synced records per second, 64 callers", "partitions", `^P5/64(/p\d+)?$`, harness.Rate, partitions),
		},
		"jobs.svg": {rep.panel("Jobs per second", "workers", `^jobs/\d+$`, harness.Rate, clients)},
		"size.svg": {rep.panel("Written records per second", "value size", `^(P1$|P3$|size/)`, harness.Rate, size)},
		"partitions.svg": {
			rep.panel("Written records per second", "partitions", `^(P1$|P1/p|partitions/)`, harness.Rate, partitions),
		},
		"latency.svg": {rep.tails("Synced append, 1 caller", "P5/1"), rep.tails("End to end, written", "P9")},
		"growth.svg": {
			rep.panel("Time per record", "partitions", "^growth/partitions/", harness.PerRecord, partitions),
			rep.panel("Time per record", "value size", "^growth/size/", harness.PerRecord, size),
			rep.panel("Time per delivery", "consumers of one partition", "^growth/consumers/", harness.PerRecord, clients),
			rep.panel("Open after kill -9", "log size", "^growth/log/", harness.OpenTime, logSize),
		},
	}
	for name, panels := range all {
		all[name] = slices.DeleteFunc(panels, func(p chart.Panel) bool { return len(p.Lines) == 0 })
		if len(all[name]) == 0 {
			delete(all, name)
		}
	}
	return all
}

// panel plots a metric of the rows whose names match.
func (rep *report) panel(title, axis, names string, m harness.Metric, x func(row) (float64, string)) chart.Panel {
	p := newPanel(title, axis, m)
	re := regexp.MustCompile(names)
	last := 0.0
	for _, r := range rep.Results {
		at, label := x(r.row)
		if re.MatchString(r.Name) && rep.plot(&p, r, m, at, label) {
			last = max(last, at)
		}
	}
	// A limit with one point in the middle of a panel would be named far from that point.
	p.Lines = slices.DeleteFunc(p.Lines, func(l chart.Line) bool {
		return l.Style == chart.Dashed && len(l.Points) == 1 && l.Points[0].X != last
	})
	return p
}

// tails plots the percentiles of one row.
func (rep *report) tails(title, name string) chart.Panel {
	p := newPanel(title, "percentile", harness.P50)
	for _, r := range rep.Results {
		if r.Name == name {
			rep.plot(&p, r, harness.P50, 1, "p50")
			rep.plot(&p, r, harness.P99, 10, "p99")
			rep.plot(&p, r, harness.P999, 100, "p99.9")
		}
	}
	return p
}

func newPanel(title, axis string, m harness.Metric) chart.Panel {
	better := "lower"
	if m == harness.Rate {
		better = "higher"
	}
	return chart.Panel{Title: title, Subtitle: "logarithmic; " + better + " is better", XTitle: axis, FormatY: m.Format}
}

// plot adds a point to the line of each system that has the metric in a row, and reports whether there was one.
func (rep *report) plot(p *chart.Panel, r result, m harness.Metric, x float64, label string) (hasPoint bool) {
	for _, e := range r.Entries {
		if x <= 0 || e.Median[m] <= 0 {
			continue
		}
		hasPoint = true
		i := slices.IndexFunc(p.Lines, func(l chart.Line) bool { return l.Name == e.System })
		if i < 0 {
			i = len(p.Lines)
			p.Lines = append(p.Lines, rep.newLine(e))
		}
		line := &p.Lines[i]
		line.Points = append(line.Points, chart.Point{X: x, Y: e.Median[m], Label: label})
		slices.SortStableFunc(line.Points, func(a, b chart.Point) int { return cmp.Compare(a.X, b.X) })
	}
	return hasPoint
}

// newLine returns the line of a system, which has the same colour in all charts.
func (rep *report) newLine(e entry) chart.Line {
	switch e.Role {
	case Subject:
		return chart.Line{Name: e.System, Colour: chart.Accent, Style: chart.Bold}
	case Limit:
		return chart.Line{Name: e.System, Colour: chart.Ink, Style: chart.Dashed}
	}
	place := slices.IndexFunc(rep.known, func(s System) bool { return s.Name == e.System })
	return chart.Line{Name: e.System, Colour: chart.Colour(max(place, 0)), Style: chart.Plain}
}

// flinkBars returns the events for each core-second, in the rows that have a figure of Flink on RocksDB.
func (rep *report) flinkBars() (groups []chart.BarGroup) {
	bar := func(system, colour string, events float64) chart.Bar {
		return chart.Bar{Label: formatEvents(events) + " · " + system, Colour: colour, Value: events}
	}
	for _, r := range rep.Results {
		if r.entry(FlinkOnRocksDB).perCoreSecond() == 0 {
			continue
		}
		bars := []chart.Bar{
			bar("Runnel", chart.Accent, r.best(Subject).perCoreSecond()),
			bar(FlinkOnRocksDB, chart.Colour(2), r.entry(FlinkOnRocksDB).perCoreSecond()),
			bar(FlinkOnHeap, chart.Colour(5), r.entry(FlinkOnHeap).perCoreSecond()),
			bar("SQLite", chart.Colour(4), r.entry(SQLiteSums).perCoreSecond()),
		}
		bars = slices.DeleteFunc(bars, func(b chart.Bar) bool { return b.Value == 0 })
		groups = append(groups, chart.BarGroup{Name: r.Name, Description: r.Title, Bars: bars})
	}
	return groups
}

func (rep *report) writeCharts(dir string) error {
	if err := os.MkdirAll(dir, 0o777); err != nil {
		return err
	}
	for name, panels := range rep.charts() {
		if err := os.WriteFile(filepath.Join(dir, name), chart.Lines(panels...), 0o666); err != nil {
			return err
		}
	}
	if groups := rep.flinkBars(); len(groups) > 0 {
		bars := chart.Bars("Events for each core-second", "linear; higher is better", groups)
		return os.WriteFile(filepath.Join(dir, flinkChart), bars, 0o666)
	}
	return nil
}
