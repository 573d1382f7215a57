package versus

import (
	"os"
	"path/filepath"
	"regexp"
	"slices"

	"github.com/runnelmq/runnel/bench/internal/harness"
	"github.com/runnelmq/runnel/bench/store"
)

// charts returns the panels of each chart by its file name. Panels without data are left out.
func (rep *report) charts() map[string][]panel {
	size := func(r row) (float64, string) { return float64(r.Size), harness.FormatBytes(float64(r.Size)) }
	partitions := func(r row) (float64, string) {
		return float64(r.Partitions), harness.FormatCount(float64(r.Partitions))
	}
	clients := func(r row) (float64, string) { return float64(r.Clients), harness.FormatCount(float64(r.Clients)) }
	logSize := func(r row) (float64, string) {
		n := float64(r.Records) * float64(r.Size+store.KeySize)
		return n, harness.Scaled(n, 1000, " B", " kB", " MB", " GB")
	}
	all := map[string][]panel{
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
		all[name] = slices.DeleteFunc(panels, func(p panel) bool { return len(p.points) == 0 })
		if len(all[name]) == 0 {
			delete(all, name)
		}
	}
	return all
}

// panel plots a metric of the rows whose names match.
func (rep *report) panel(title, axis, names string, m harness.Metric, x func(row) (float64, string)) panel {
	p := panel{title: title, axis: axis, metric: m, known: rep.known}
	re := regexp.MustCompile(names)
	for _, r := range rep.Results {
		at, label := x(r.row)
		if re.MatchString(r.Name) {
			p.add(r, m, at, label)
		}
	}
	return p
}

// tails plots the percentiles of one row.
func (rep *report) tails(title, name string) panel {
	p := panel{title: title, axis: "percentile", metric: harness.P50, known: rep.known}
	for _, r := range rep.Results {
		if r.Name == name {
			p.add(r, harness.P50, 1, "p50")
			p.add(r, harness.P99, 10, "p99")
			p.add(r, harness.P999, 100, "p99.9")
		}
	}
	return p
}

func (p *panel) add(r result, m harness.Metric, x float64, label string) {
	for _, e := range r.Entries {
		if y := e.Median[m]; x > 0 && y > 0 {
			place := slices.IndexFunc(p.known, func(s System) bool { return s.Name == e.System })
			p.points = append(p.points, point{system: e.System, role: e.Role, place: max(place, 0), x: x, y: y, label: label})
		}
	}
}

func (rep *report) writeCharts(dir string) error {
	if err := os.MkdirAll(dir, 0o777); err != nil {
		return err
	}
	for name, panels := range rep.charts() {
		if err := os.WriteFile(filepath.Join(dir, name), drawSVG(panels), 0o666); err != nil {
			return err
		}
	}
	if groups := rep.flinkBars(); len(groups) > 0 {
		return os.WriteFile(filepath.Join(dir, flinkChart), drawBars("Events for each core-second", groups), 0o666)
	}
	return nil
}
