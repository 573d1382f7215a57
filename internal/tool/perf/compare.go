package perf

import (
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"slices"
	"strings"

	"golang.org/x/text/encoding/unicode"
	"golang.org/x/text/transform"

	"github.com/runnelmq/runnel/internal/tool/perf/round"
	"github.com/runnelmq/runnel/internal/tool/perf/workload"
	"github.com/runnelmq/runnel/internal/tool/stats"
)

// A Verdict says what a difference means.
type Verdict string

// The verdicts. A difference is Noise if it is no larger than that between the best and the worst round of either side. With one round, it
// is Unsure.
const (
	Better Verdict = "better"
	Worse  Verdict = "worse"
	Noise  Verdict = "noise"
	Unsure Verdict = "one round"
)

// A Change compares the medians of one figure in two rows.
type Change struct {
	Figure  string  `json:"figure"`
	Before  float64 `json:"before"`
	After   float64 `json:"after"`
	Verdict Verdict `json:"verdict"`
}

// changesFrom compares the rates of two rows. At a given rate, it also compares their latencies, and the rates only if one falls behind.
func changesFrom(before, after *Row, tolerance float64) (changes []Change) {
	w := after.point.workload
	if w.Rate == 0 || w.Backlog > 0 || !before.Lasts || !after.Lasts {
		changes = append(changes, newChange("rate", before.Figures, after.Figures, tolerance, Better, Worse))
	}
	if w.Rate == 0 {
		return changes
	}
	for _, latency := range []struct {
		name string
		of   func(round.Result) *stats.Latency
	}{
		{"p99 of the ack", func(r round.Result) *stats.Latency { return r.Ack }},
		{"p99 of the delivery", func(r round.Result) *stats.Latency { return r.Delivery }},
	} {
		if a, b := tailsOf(before, latency.of), tailsOf(after, latency.of); len(a) > 0 && len(b) > 0 {
			changes = append(changes, newChange(latency.name, a, b, tolerance, Worse, Better))
		}
	}
	return changes
}

func tailsOf(row *Row, of func(round.Result) *stats.Latency) (tails []float64) {
	for _, r := range row.Rounds {
		if l := of(r); l != nil {
			tails = append(tails, float64(l.P99))
		}
	}
	return tails
}

// newChange judges the rounds of two sides. ifHigher and ifLower say what a real difference means.
func newChange(figure string, before, after []float64, tolerance float64, ifHigher, ifLower Verdict) Change {
	c := Change{Figure: figure, Before: stats.Median(before), After: stats.Median(after), Verdict: Noise}
	noise := max(slices.Max(before)-slices.Min(before), slices.Max(after)-slices.Min(after), tolerance*c.Before)
	switch {
	case len(before) < 2 || len(after) < 2:
		c.Verdict = Unsure
	case c.After-c.Before > noise:
		c.Verdict = ifHigher
	case c.Before-c.After > noise:
		c.Verdict = ifLower
	}
	return c
}

func describeChanges(changes []Change) string {
	var parts []string
	for _, c := range changes {
		ratio := fmt.Sprintf("%.2f times", c.After/c.Before)
		if c.Before == 0 {
			ratio = "from none"
		}
		parts = append(parts, fmt.Sprintf("%s %s (%s)", c.Figure, ratio, c.Verdict))
	}
	return strings.Join(parts, ", ")
}

// maxReportBytes is above the largest report of a day's run.
const maxReportBytes = 512 << 20

// ReadReport reads a saved report, to compare with.
func ReadReport(name string) (*Report, error) {
	file, err := os.Open(name)
	if err != nil {
		return nil, err
	}
	defer file.Close()
	text := transform.NewReader(file, unicode.BOMOverride(transform.Nop)) // PowerShell redirects --json as UTF-16
	rep, err := DecodeReport(io.LimitReader(text, maxReportBytes))
	if err != nil {
		return nil, fmt.Errorf("%s is not a whole result of perf run: %w", name, err)
	}
	return rep, nil
}

// DecodeReport is ReadReport for a reader.
func DecodeReport(r io.Reader) (*Report, error) {
	var rep Report
	err := json.NewDecoder(r).Decode(&rep)
	switch {
	case err != nil:
		return nil, err
	case rep.Format != reportFormat:
		return nil, fmt.Errorf("its format is %d, and this release reads %d", rep.Format, reportFormat)
	case !rep.IsComplete:
		return nil, errors.New("its run ended early")
	case len(rep.Rows) == 0 || slices.ContainsFunc(rep.Rows, func(r *Row) bool { return r == nil || len(r.Figures) == 0 }):
		return nil, errors.New("it lacks the figures of its rounds")
	}
	return &rep, nil
}

// checkBaseline refuses a comparison that could show nothing, before the run takes its time.
func (p *Plan) checkBaseline() error {
	var differences []string
	settings := p.settings()
	for _, s := range workload.Settings {
		before, isKnown := p.Baseline.Settings[s.Flag]
		if !isKnown { // the release that saved it lacked the setting
			before = s.Get(workload.Default())
		}
		if before != settings[s.Flag] && !slices.Contains([]string{"name", "duration", "warmup"}, s.Flag) {
			differences = append(differences, fmt.Sprintf("--%s %.100q, and this run %.100q", s.Flag, before, settings[s.Flag]))
		}
	}
	switch {
	case len(differences) > 0:
		return fmt.Errorf("--compare: the saved result is of another workload: it has %s", strings.Join(differences, "; "))
	case len(p.Baseline.Targets) != len(p.Targets) || len(p.Baseline.Rows) != len(p.Targets)*len(p.points):
		return fmt.Errorf("--compare: the saved result has %d targets and %d rows, and this run %d and %d",
			len(p.Baseline.Targets), len(p.Baseline.Rows), len(p.Targets), len(p.Targets)*len(p.points))
	case p.Rounds < 2 || len(p.Baseline.Rows[0].Figures) < 2:
		return errors.New("--compare: both runs need --rounds 2 or more, since their spread tells a difference from noise")
	}
	return nil
}

// compare compares each row with that of the same place in the baseline. The names of the targets may differ, as in CI.
func (rep *Report) compare(baseline *Report) {
	for i, row := range rep.Rows {
		row.Changes = changesFrom(baseline.Rows[i], row, rep.plan.Tolerance)
		isWorse := slices.ContainsFunc(row.Changes, func(c Change) bool { return c.Verdict == Worse })
		rep.IsFailed = rep.IsFailed || isWorse
		where := strings.TrimSuffix("Beside the saved result, "+rep.label(row), ", ")
		rep.Findings = append(rep.Findings, fmt.Sprintf("%s: %s.", where, describeChanges(row.Changes)))
	}
	if before, now := baseline.Rows[0].RecordBytes, rep.Rows[0].RecordBytes; before != now {
		rep.Warnings = append(rep.Warnings, fmt.Sprintf("The saved result has records of %.0f bytes, and this one of %.0f.", before, now))
	}
	before, now := baseline.Machine, rep.Machine
	if before.CPU != now.CPU || before.GOMAXPROCS != now.GOMAXPROCS {
		rep.Warnings = append(rep.Warnings, fmt.Sprintf("The saved result is from another machine: %d CPUs (%.100s).", before.GOMAXPROCS, before.CPU))
	}
	for i, t := range rep.Targets {
		if was := baseline.Targets[i]; was.describe() != t.describe() {
			rep.Warnings = append(rep.Warnings, fmt.Sprintf("In place of %s, the saved result has %.300s.", t.Name, was.describe()))
		}
	}
}
