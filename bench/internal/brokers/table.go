package brokers

import (
	"encoding/json"
	"fmt"
	"os"
	"slices"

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
