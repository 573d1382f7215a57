//go:build benchtests

package versus

import (
	"testing"

	"github.com/runnelmq/runnel/bench/internal/harness"
	"github.com/runnelmq/runnel/internal/test/kit"
)

// The README's range has Runnel's worst and best round on either disk, each against the same round of the best alternative.
func TestReadmeShowsTheRangeOfAllRounds(t *testing.T) {
	measured := func(system string, role Role, rates ...float64) entry {
		e := entry{System: system, Role: role}
		for _, rate := range rates {
			e.Rounds = append(e.Rounds, harness.Sample{harness.Rate: rate})
		}
		e.Median = e.Rounds.Median()
		return e
	}
	reportOf := func(entries ...entry) *report {
		r := result{Entries: entries}
		r.Name = "P5/1"
		return &report{Results: []result{r}}
	}
	disk := reportOf(measured("Runnel", Subject, 100, 110, 150), measured("best", Peer, 100, 100, 125),
		measured("slow", Peer, 10, 10, 10), measured("machine", Limit, 900, 900, 900))
	quick := reportOf(measured("Runnel", Subject, 70, 90, 80), measured("best", Peer, 100, 100, 100))

	kit.Eq(t, "on the disk", disk.row("P5/1").ratio(), "1.10 (1.00 to 1.20)")

	flink := reportOf(measured("Runnel", Subject, 40, 50), measured(FlinkOnRocksDB, Peer, 20, 20), measured(FlinkOnHeap, Peer, 100, 100))
	flink.Results[0].Name = readmeStateKey
	kit.Contains(t, readmeTable(disk, quick, flink), "| 0.70 to 1.20 |", FlinkOnHeap, "| 0.40 to 0.50 |")
}
