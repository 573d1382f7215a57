package brokers

import (
	"encoding/json"
	"fmt"
	"os"
	"slices"
	"strings"

	"github.com/runnelmq/runnel/bench/internal/harness"
	"github.com/runnelmq/runnel/internal/tool/chart"
)

// Read returns the results in a file of JSON.
func Read(file string) (results Results, _ error) {
	data, err := os.ReadFile(file)
	if err != nil {
		return results, err
	}
	return results, json.Unmarshal(data, &results)
}

// Table returns the results as Markdown, with a line for each system of a row.
func (r Results) Table() string {
	table := harness.Table{Head: []string{"Workload", "System", "Highest rate", "Spread", "Fixed rate", "p99", "CPU for each record", "Memory"}}
	for _, row := range r.Rows {
		table.Add(row.Embedded.cells(row.Workload+", "+row.Durability, "embedded", chart.Rate(row.Rate))...)
		table.Add(row.Serve.cells("", "`serve`", "")...)
		table.Add(row.Kafka.cells("", "Kafka", "")...)
	}
	return fmt.Sprintf("Measured on %d cores (%s), on %s.\n\n%s", r.Machine.CPUs, r.Machine.CPU, r.Machine.FileSystem, table.Compact())
}

// cells returns a line of the table. A figure that is not known is left out.
func (f Figures) cells(workload, system, fixedRate string) []string {
	show := func(value float64, format func(float64) string) string {
		if value <= 0 {
			return ""
		}
		return format(value)
	}
	spread := fmt.Sprintf("%.2f", slices.Max(f.Highest)/slices.Min(f.Highest))
	return []string{
		workload, system, chart.Rate(median(f.Highest)), spread, fixedRate,
		show(float64(f.P99), chart.Nanoseconds), show(float64(f.CPU), chart.Nanoseconds), show(float64(f.Memory), chart.Bytes),
	}
}

// readmeRowStart begins the row that these results have in the README's table.
const readmeRowStart = "| produce and consume 1 KiB, " + readmeWorkload

// InReadme returns the README's table with a row from these results at its end, in place of an earlier one.
func (r Results) InReadme(table string) string {
	i := slices.IndexFunc(r.Rows, func(row Row) bool { return row.Workload == readmeWorkload && row.Durability == written })
	if i < 0 {
		return table
	}
	table, _, _ = strings.Cut(table, readmeRowStart)
	// A row names its machine unless the line above the table does.
	caption, _, _ := strings.Cut(table, "|")
	machine := ""
	if !strings.Contains(caption, r.Machine.CPU) {
		machine = fmt.Sprintf(" (on %s)", r.Machine.CPU)
	}
	own, kafka := r.Rows[i].Embedded.Highest, r.Rows[i].Kafka.Highest
	return table + fmt.Sprintf("%s%s | %s | %s | %s (Apache Kafka) | %.2f to %.2f |\n", readmeRowStart, machine, written,
		chart.Rate(median(own)), chart.Rate(median(kafka)), slices.Min(own)/slices.Max(kafka), slices.Max(own)/slices.Min(kafka))
}
