package main

import (
	"encoding/json"
	"fmt"
	"os"

	"github.com/runnelmq/runnel/bench/internal/harness"
)

// clientRows are the figures of bench/wire that the manual shows.
var clientRows = []struct {
	title, workload string
	figure, unit    harness.Metric
}{
	{"produce, 100 B", "100B", "produce", harness.Rate},
	{"consume, 100 B", "100B", "consume", harness.Rate},
	{"produce, 1 KiB", "1KiB", "produce", harness.Rate},
	{"consume, 1 KiB", "1KiB", "consume", harness.Rate},
	{"produce one at a time", "latency", "one at a time", harness.Rate},
	{"end to end, median", "latency", "end to end, p50", harness.P50},
}

// clientTable reads the output of bench/wire -json, and puts Runnel beside kfake.
func clientTable(name string) (string, error) {
	file, err := os.Open(name)
	if err != nil {
		return "", err
	}
	defer file.Close()
	var rounds map[string]map[string]harness.Series // by workload and broker; each line adds a workload
	for lines := json.NewDecoder(file); lines.More(); {
		if err := lines.Decode(&rounds); err != nil {
			return "", fmt.Errorf("%s: %w", name, err)
		}
	}
	table := harness.Table{Head: []string{"Work", "Runnel, in memory", "kfake, in memory", "Runnel, TCP", "kfake, TCP"}}
	for _, row := range clientRows {
		cells := []string{row.title}
		for _, connection := range []string{"pipe", "tcp"} {
			runnel, kfake := rounds[row.workload]["runnel/"+connection], rounds[row.workload]["kfake/"+connection]
			ours, theirs := runnel.Median()[row.figure], kfake.Median()[row.figure]
			if ours == 0 || theirs == 0 {
				return "", fmt.Errorf("%s has no figures for %s", name, row.title)
			}
			mark := ""
			if runnel.Overlaps(kfake, row.figure) {
				mark = ` \*`
			}
			cells = append(cells, row.unit.Format(ours)+mark, row.unit.Format(theirs))
		}
		table.Add(cells...)
	}
	return table.Compact(), nil
}
