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

// Table returns the results as Markdown. A row has the figures of the three systems in one cell.
func (r Results) Table() string {
	table := harness.Table{Head: []string{"Workload", "Durability", "Highest rate", "At", "p99", "CPU for each record", "Memory"}}
	for _, row := range r.Rows {
		table.Add(row.Workload, row.Durability,
			row.cell(func(f Figures) float64 { return median(f.Highest) }, chart.Rate), chart.Rate(row.Rate),
			row.cell(func(f Figures) float64 { return float64(f.P99) }, chart.Nanoseconds),
			row.cell(func(f Figures) float64 { return float64(f.CPU) }, chart.Nanoseconds),
			row.cell(func(f Figures) float64 { return float64(f.Memory) }, chart.Bytes))
	}
	return fmt.Sprintf("Measured on %d cores (%s), on %s.\n\n%s", r.Machine.CPUs, r.Machine.CPU, r.Machine.FileSystem, table.Compact())
}

// cell shows one figure of each system. A figure that is not known is a question mark.
func (row Row) cell(figure func(Figures) float64, format func(float64) string) string {
	var texts []string
	for _, f := range []Figures{row.Embedded, row.Serve, row.Kafka} {
		text := "?"
		if value := figure(f); value > 0 {
			text = format(value)
		}
		texts = append(texts, text)
	}
	return strings.Join(texts, " · ")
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
	machine := ""
	if !strings.Contains(table, r.Machine.CPU) {
		machine = fmt.Sprintf(" (on %s)", r.Machine.CPU)
	}
	own, kafka := r.Rows[i].Embedded.Highest, r.Rows[i].Kafka.Highest
	return table + fmt.Sprintf("%s%s | %s | %s | %s (Apache Kafka) | %.2f to %.2f |\n", readmeRowStart, machine, written,
		chart.Rate(median(own)), chart.Rate(median(kafka)), slices.Min(own)/slices.Max(kafka), slices.Max(own)/slices.Min(kafka))
}
