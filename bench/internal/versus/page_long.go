package versus

import (
	"fmt"
	"math"
	"slices"

	"github.com/runnelmq/runnel/bench/internal/harness"
	"github.com/runnelmq/runnel/internal/tool/stats"
)

// This file has the manual's tables of the rows sustained/ and tenfold/.

var sustainedKeys = []string{
	"sustained/typed", "sustained/keyed", "sustained/keyed/bounded", "sustained/keyed/expiring", "sustained/steps", "sustained/cancel",
}

// tenfoldLines are the lines of TenfoldTable. Those that need a server are left out unless the run has had it.
var tenfoldLines = []struct{ key, system, where string }{
	{"tenfold/workers", "Runnel, workers", " on a Runnel"},
	{"tenfold/workers", "Runnel, workers on Kafka", " on Kafka"},
	{"tenfold/due", "Runnel", ""},
	{"tenfold/retries", "Runnel", ""},
	{"tenfold/outbox/sqlite", "Runnel, outbox", ""},
	{"tenfold/outbox/postgresql", "Runnel, outbox", ""},
	{"tenfold/compact", "Runnel", ""},
	{"tenfold/txn", "Runnel", ""},
}

var costMetrics = []harness.Metric{harness.Rate, harness.CPUPerRecord, harness.DiskPerRecord}

func loadComplete(file string, keys ...string) (*report, error) {
	rep := &report{}
	if err := rep.load(file); err != nil {
		return nil, err
	}
	return rep, rep.checkComplete(keys)
}

// SustainedTable returns the table as Markdown. It reads a file that -json has written, and fails if a system has failed or a row is
// missing.
func SustainedTable(file string) (string, error) {
	rep, err := loadComplete(file, sustainedKeys...)
	if err != nil {
		return "", err
	}
	table := harness.Table{Head: []string{"Work", "System", "Jobs in a round", "Rate", "CPU time", "Written", "Key"}}
	for _, key := range sustainedKeys {
		r := rep.row(key)
		title := r.Title
		for _, e := range r.ranked() {
			table.Add(slices.Concat([]string{title, e.System}, e.line(e.roundLength(), costMetrics), []string{key})...)
			title, key = "", ""
		}
	}
	return rep.withCaption(table), nil
}

// TenfoldTable is like SustainedTable, for the rows tenfold/.
func TenfoldTable(file string) (string, error) {
	rep, err := loadComplete(file, "tenfold/txn/10x") // the last row, which an interrupted run lacks
	if err != nil {
		return "", err
	}
	table := harness.Table{Head: []string{"Work", "Usual round", "Its cost", "Long round", "Its cost", "Ratio of CPU times", "Key"}}
	for _, line := range tenfoldLines {
		r := rep.row(line.key + "/1x")
		usual, long := r.entry(line.system), rep.row(line.key+"/10x").entry(line.system)
		if usual.System == "" {
			continue
		}
		ratio := fmt.Sprintf("%.2f", long.Median[harness.CPUPerRecord]/usual.Median[harness.CPUPerRecord])
		table.Add(r.Title+line.where,
			usual.roundLength(), usual.showAll(costMetrics), long.roundLength(), long.showAll(costMetrics), ratio, line.key)
	}
	return rep.withCaption(table), nil
}

// roundLength says how much a median round has done, and in what time.
func (e entry) roundLength() string {
	var counts []float64
	for _, s := range e.Rounds {
		counts = append(counts, math.Round(s[harness.Rate]*s[harness.Seconds]))
	}
	return harness.FormatCount(stats.Median(counts)) + " in " + e.roundTime()
}

func (e entry) roundTime() string { return harness.PerRecord.Format(e.Median[harness.Seconds] * 1e9) }

// withCaption puts the machine and the number of rounds above a table.
func (rep *report) withCaption(table harness.Table) string {
	rounds := "The figures are of one round."
	if n := len(rep.Results[0].best(Subject).Rounds); n > 1 {
		rounds = fmt.Sprintf("The figures are medians of %d rounds.", n)
	}
	return fmt.Sprintf("%s%s\n\n%s", rep.machineSentence(), rounds, table.Compact())
}
