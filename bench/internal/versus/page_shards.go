package versus

import (
	"fmt"
	"strings"

	"github.com/runnelmq/runnel/bench/internal/catalog"
	"github.com/runnelmq/runnel/bench/internal/harness"
)

// This file has the manual's tables of the suite catalog.Shards.

// ShardTables is like StateTables for shards. The rows on Kafka are left out unless the run has had a broker.
func ShardTables(file string) (string, error) {
	var rep report
	if err := rep.load(file); err != nil {
		return "", err
	}
	if err := rep.checkComplete([]string{"shards/compute", "shards/meter", "shards/memory"}); err != nil {
		return "", err
	}

	rates := harness.Table{Head: []string{"Work", "Shards", "One shard", "Ratio of rates", "Ratio of CPU times", "Kafka Streams", "Key"}}
	pauses := harness.Table{Head: []string{"Longest pause while", "Shards that move", "Shards that stay", "Key"}}
	memory := harness.Table{Head: []string{"Work", "Peak memory", "With mapped files", "Idle: written to files", "Idle: records", "Key"}}
	for _, r := range rep.Results {
		own := r.best(Subject)
		switch {
		case r.Kind == catalog.Events:
			one := r.best(Variant)
			rates.Add(r.Title, r.withCPU(own), r.withCPU(one), own.ratioTo(one, harness.Rate), own.ratioTo(one, harness.CPUPerRecord),
				r.withCPU(r.best(Peer)), r.Name)
		case r.Headline == harness.PeakMemory:
			memory.Add(r.Title, own.show(harness.PeakMemory), own.show(harness.PeakResident),
				own.show(harness.IdleBytes), own.show(harness.IdleRecords), r.Name)
		default:
			pauses.Add("nothing changes", "", own.show(harness.SteadyPause), r.Name)
			pauses.Add("an instance joins", own.show(harness.JoinMovedPause), own.show(harness.JoinStayedPause), r.Name)
			pauses.Add("each instance is replaced", own.show(harness.DeployMovedPause), own.show(harness.DeployStayedPause), r.Name)
		}
	}
	parts := []string{rep.machineSentence(), rates.Compact()}
	if len(rep.row("shards/deploy").Entries) > 0 {
		parts = append(parts, pauses.Compact())
	}
	return strings.Join(append(parts, memory.Compact()), "\n"), nil
}

// ratioTo is the median of a figure divided by that of another entry, followed by the range of the rounds.
func (e entry) ratioTo(other entry, m harness.Metric) string {
	if other.Median[m] == 0 {
		return ""
	}
	var ratios []float64
	for round := range min(len(e.Rounds), len(other.Rounds)) {
		ratios = append(ratios, e.Rounds[round][m]/other.Rounds[round][m])
	}
	return fmt.Sprintf("%.2f (%s)", e.Median[m]/other.Median[m], formatRange(ratios))
}
