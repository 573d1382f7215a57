package versus

import (
	"encoding/json"
	"encoding/xml"
	"fmt"
	"os"
	"path/filepath"
	"testing"

	"github.com/runnelmq/runnel/bench/internal/catalog"
	"github.com/runnelmq/runnel/bench/internal/harness"
	"github.com/runnelmq/runnel/internal/test/kit"
)

// The tables and the chart turn CPU time into events for each core-second, and a run without Flink gives no tables.
func TestFlinkTablesAndChart(t *testing.T) {
	once := func(system string, role Role, rate, cpuNanos float64) entry {
		sample := harness.Sample{harness.Rate: rate, harness.CPUPerRecord: cpuNanos}
		return entry{System: system, Role: role, Median: sample, Rounds: harness.Series{sample}}
	}
	dir := t.TempDir()
	file := filepath.Join(dir, "results")
	save := func(entries ...entry) {
		var rep report
		for _, key := range FlinkKeys {
			rep.Results = append(rep.Results, result{row{catalog.Row{Name: key}}, entries})
		}
		kit.Check(t, os.WriteFile(file, kit.Must(json.Marshal(rep))(t), 0o666))
	}
	own := once("Runnel", Subject, 300e3, 5000)

	save(own, once(FlinkOnRocksDB, Peer, 100e3, 10_000), once(FlinkOnHeap, Peer, 900e3, 2000))
	kit.Contains(t, kit.Must(FlinkTables(file))(t), "| 300 k | 100 k | 900 k | 3.00 |", "| 200 k | 100 k | 500 k | 2.00 |")
	runProgram(t, 0, "-from", file, "-charts", dir)
	svg := kit.Must(os.ReadFile(filepath.Join(dir, flinkChart)))(t)
	kit.Check(t, xml.Unmarshal(svg, new(struct{})))
	kit.Contains(t, string(svg), "200 k · Runnel", "500 k · Flink, heap")

	save(own)
	_, err := FlinkTables(file)
	kit.Contains(t, fmt.Sprint(err), "no figure of Flink")
	_, err = NexmarkTable(file)
	kit.Contains(t, fmt.Sprint(err), "no figure of Runnel in the row nexmark/q1")
}
