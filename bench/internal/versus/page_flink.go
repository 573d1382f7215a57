package versus

import (
	"fmt"
	"strings"

	"github.com/runnelmq/runnel/bench/internal/harness"
	"github.com/runnelmq/runnel/internal/tool/chart"
)

// This file has the manual's tables of Nexmark, and of processors beside Flink.

// FlinkKeys are the rows that Flink takes part in.
var FlinkKeys = strings.Fields("state/sum state/meter nexmark/q3 nexmark/q5 nexmark/q7 nexmark/q8 nexmark/q11")

// The names of the systems that these tables show beside Runnel.
const (
	FlinkOnRocksDB = "Flink, RocksDB"
	FlinkOnHeap    = "Flink, heap"
	SQLiteSums     = "SQLite, sums"
)

const flinkChart = "flink.svg"

// perCoreSecond returns the records for each second of CPU time, or 0 for an entry without figures.
func (e entry) perCoreSecond() float64 {
	if cpu := e.Median[harness.CPUPerRecord]; cpu > 0 {
		return 1e9 / cpu
	}
	return 0
}

// formatEvents shows nothing for 0.
func formatEvents(count float64) string {
	if count == 0 {
		return ""
	}
	return chart.Scaled(count, 1000, "", " k", " M")
}

// FlinkTables returns the tables as Markdown, with a link to their chart. It reads a file that -json has written, and fails if a
// system has failed, or if a row of Runnel or of Flink is missing.
func FlinkTables(file string) (string, error) {
	var rep report
	if err := rep.load(file); err != nil {
		return "", err
	}
	if err := rep.checkComplete(FlinkKeys); err != nil {
		return "", err
	}
	for _, key := range FlinkKeys {
		if r := rep.row(key); r.score(r.entry(FlinkOnRocksDB)) == 0 {
			return "", fmt.Errorf("the results have no figure of Flink in the row %s", key)
		}
	}
	return strings.Join([]string{
		rep.machineSentence(),
		rep.flinkTable("Events a second", harness.Rate, func(e entry) float64 { return e.Median[harness.Rate] }),
		rep.flinkTable("Events for each core-second", harness.CPUPerRecord, entry.perCoreSecond),
		"![Events for each core-second, beside Flink](charts/" + flinkChart + ")\n",
	}, "\n"), nil
}

// flinkTable shows a figure that is derived from the metric m.
func (rep *report) flinkTable(title string, m harness.Metric, figure func(entry) float64) string {
	table := harness.Table{Head: []string{title, "Runnel", FlinkOnRocksDB, FlinkOnHeap, "SQLite", "Ratio to RocksDB", "Key"}}
	show := func(e entry) string { return formatEvents(figure(e)) }
	for _, key := range FlinkKeys {
		r := rep.row(key)
		own, rocks := r.best(Subject), r.entry(FlinkOnRocksDB)
		ratio := fmt.Sprintf("%.2f", figure(own)/figure(rocks))
		if own.Rounds.Overlaps(rocks.Rounds, m) {
			ratio += ` \*`
		}
		table.Add(r.Title, show(own), show(rocks), show(r.entry(FlinkOnHeap)), show(r.entry(SQLiteSums)), ratio, key)
	}
	return table.Compact()
}

// NexmarkTable is like FlinkTables for Runnel alone, in all queries.
func NexmarkTable(file string) (string, error) {
	var rep report
	if err := rep.load(file); err != nil {
		return "", err
	}
	var keys []string
	table := harness.Table{Head: []string{"Query", "Events a second", "For each core-second", "Key"}}
	for _, r := range allRows(&options{}) {
		if r.IsNexmark() {
			keys = append(keys, r.Name)
			own := rep.row(r.Name).best(Subject)
			table.Add(r.Title, formatEvents(own.Median[harness.Rate]), formatEvents(own.perCoreSecond()), r.Name)
		}
	}
	return rep.machineSentence() + "\n" + table.Compact(), rep.checkComplete(keys)
}

// machineSentence names the machine of tables that can be measured apart from the rest of their page.
func (rep *report) machineSentence() string {
	e := rep.Environment
	return fmt.Sprintf("Measured on %d cores (%s).\n", e.GOMAXPROCS, e.CPU)
}
