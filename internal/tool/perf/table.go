package perf

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"github.com/dustin/go-humanize"

	"github.com/runnelmq/runnel/internal/tool/chart"
	"github.com/runnelmq/runnel/internal/tool/perf/workload"
	"github.com/runnelmq/runnel/internal/tool/stats"
	"github.com/runnelmq/runnel/stream"
)

// This file has the text that the terminal and the page share.

// A Fact is a line above the table.
type Fact struct{ Name, Text string }

// Describe returns the settings as flags. It names the main ones, and all others that differ from their defaults.
func (p *Plan) Describe() string {
	main := []string{"partitions", "producers", "send", "acks", "record-size", "groups", "duration"}
	settings, defaults := p.settings(), workload.Default()
	warmupByDefault := workload.Default()
	warmupByDefault.Duration = p.points[0].workload.Duration
	warmupByDefault.JobTime = p.points[0].workload.JobTime
	warmupByDefault.FailShare = p.points[0].workload.FailShare
	var flags []string
	for _, s := range workload.Settings {
		text := settings[s.Flag]
		if strings.ContainsAny(text, " \t'\"") {
			text = fmt.Sprintf("%q", text)
		}
		switch {
		case s.Flag == p.sweep.Flag:
			flags = append(flags, fmt.Sprintf("--sweep %s=%s", s.Flag, text))
		case s.Flag == "name", s.Flag == "record-size" && p.Workload.PayloadFile != "" && !p.Workload.IsRandomized:
		case s.Flag == "warmup" && text == s.Get(warmupByDefault):
		case s.Flag == "warmup" || slices.Contains(main, s.Flag) || settings[s.Flag] != s.Get(defaults):
			flags = append(flags, fmt.Sprintf("--%s %s", s.Flag, text))
		}
	}
	return fmt.Sprintf("%s --rounds %d", strings.Join(flags, " "), p.Rounds)
}

// Facts returns what is needed to judge the figures.
func (rep *Report) Facts() (facts []Fact) {
	if name := rep.Settings["name"]; name != "" {
		facts = append(facts, Fact{"name", name})
	}
	m := rep.Machine
	facts = append(facts, Fact{"workload", rep.plan.Describe()},
		Fact{"machine", fmt.Sprintf("%d of %d CPUs (%s), %s/%s, %s", m.GOMAXPROCS, m.CPUs, cmp.Or(m.CPU, "unknown"), m.OS, m.Arch, m.Go)})
	return slices.Concat(facts, rep.targetFacts(), []Fact{rep.checkedFact()})
}

func (rep *Report) targetFacts() (facts []Fact) {
	for i, t := range rep.Targets {
		facts = append(facts, Fact{"target", t.Name + ": " + t.describe()})
		for _, row := range rep.rowsOf(i) {
			survives := Fact{"", "an acknowledged record survives " + row.Survives}
			if rep.Sweep == "acks" {
				survives.Text = fmt.Sprintf("with acks=%s, a record survives %s", row.Value, row.Survives)
			}
			if facts[len(facts)-1] != survives {
				facts = append(facts, survives)
			}
		}
	}
	return facts
}

func (rep *Report) checkedFact() Fact {
	var checked int64
	faults := "lost, repeated or out of order"
	for _, row := range rep.Rows {
		for _, r := range row.Rounds {
			checked += r.Checked
		}
		if row.point.workload.IsQueue() {
			faults = "lost or repeated"
		}
	}
	return Fact{"checked", fmt.Sprintf("%s records in the rounds of the table, and none was %s", humanize.Comma(checked), faults)}
}

// A column of the table has no cell in a row for which it returns "".
type column struct {
	title string
	cell  func(*Row) string
}

// Table returns the header, and then a line for each row. It leaves out the columns without a cell.
func (rep *Report) Table() [][]string {
	table := make([][]string, len(rep.Rows)+1)
	for _, c := range rep.columns() {
		if !slices.ContainsFunc(rep.Rows, func(r *Row) bool { return c.cell(r) != "" }) {
			continue
		}
		table[0] = append(table[0], c.title)
		for i, row := range rep.Rows {
			table[i+1] = append(table[i+1], cmp.Or(c.cell(row), "-"))
		}
	}
	return table
}

func (rep *Report) columns() []column {
	when := func(applies bool, text string) string {
		if applies {
			return text
		}
		return ""
	}
	showsSent := slices.ContainsFunc(rep.Rows, func(r *Row) bool {
		return r.site.info.Kind != Embedded || r.point.workload.Compression != stream.CompressionNone
	})
	return []column{
		{strings.ToUpper(rep.Sweep), func(r *Row) string { return r.Value }},
		{"TARGET", func(r *Row) string { return when(len(rep.Targets) > 1, r.site.Name) }},
		{strings.ToUpper(rep.figureName()), func(r *Row) string { return chart.Rate(r.Figure) }},
		{"SPREAD", func(r *Row) string { return when(spreadOf(r) > 0, fmt.Sprintf("%.0f %%", 100*(spreadOf(r)-1))) }},
		{"BYTES", func(r *Row) string { return formatByteRate(r.BytesPerSecond) }},
		{"SENT", func(r *Row) string { return when(showsSent && r.SentPerSecond > 0, formatByteRate(r.SentPerSecond)) }},
		{"WRITTEN", func(r *Row) string { return when(r.WrittenPerSecond > 0, formatByteRate(r.WrittenPerSecond)) }},
		{"ACK P50 / P99 / MAX", func(r *Row) string { return formatLatency(r.Ack) }},
		{"DELIVERY P50 / P99 / MAX", func(r *Row) string { return formatLatency(r.Delivery) }},
		{"CPU", func(r *Row) string { return when(r.Cores > 0, fmt.Sprintf("%.2f cores", r.Cores)) }},
		{"MEMORY", func(r *Row) string { return when(r.Memory > 0, chart.Bytes(float64(r.Memory))) }},
		{"RESULT", verdictOf},
	}
}

// figureOf says what the main figure of a workload is.
func figureOf(w workload.Workload) string {
	switch {
	case w.IsSearch():
		return "highest rate"
	case w.Backlog > 0:
		return "catching up"
	}
	return "rate"
}

func (rep *Report) figureName() string {
	if name := figureOf(rep.Rows[0].point.workload); name != "rate" || rep.Sweep != "rate" {
		return name
	}
	return "finished" // the first column has the rate that was offered
}

func formatLatency(l *stats.Latency) string {
	if l == nil {
		return ""
	}
	return fmt.Sprintf("%s / %s / %s", formatTime(l.P50), formatTime(l.P99), formatTime(l.Max))
}

func verdictOf(r *Row) string {
	switch w := r.point.workload; {
	case w.IsSearch() && !r.IsMet:
		return "no rate meets the goal"
	case w.Rate == 0 && r.Lasts, w.IsSearch():
		return ""
	case !r.Lasts:
		return "falls behind" + inSomeRounds(r)
	case !r.IsMet:
		return "misses the goal"
	case w.Goal.IsSet():
		return "meets the goal"
	}
	return "keeps up"
}
