package versus

import (
	"fmt"
	"slices"
	"strings"

	"github.com/runnelmq/runnel/bench/internal/harness"
)

// This file has the manual's tables of the suite catalog.State.

var stateRateKeys = strings.Fields("state/sum state/meter state/update")

const (
	stateKillKey   = "state/kill"
	stateMemoryKey = "state/memory"
)

// StateTables returns the tables as Markdown. It reads a file that -json has written, and fails if a system has failed or a row is
// missing. Kafka Streams is left out unless the run has had a broker.
func StateTables(file string) (string, error) {
	var rep report
	if err := rep.load(file); err != nil {
		return "", err
	}
	if err := rep.checkComplete(slices.Concat(stateRateKeys, []string{stateKillKey, stateMemoryKey})); err != nil {
		return "", err
	}

	rates := harness.Table{Head: []string{"Work", "Runnel", "Kafka Streams", "SQLite", "No state", "Key"}}
	for _, key := range stateRateKeys {
		r := rep.row(key)
		streams, sqlite := r.entry("Kafka Streams"), r.entry(SQLiteSums)
		rates.Add(r.Title, r.subjectFigure(), r.withCPU(streams), r.withCPU(sqlite), r.withCPU(r.best(Limit)), key)
	}

	sizes := harness.Table{Head: []string{"Keys", "What is measured", "Result", "Key"}}
	add := func(key, what string, m harness.Metric) {
		r := rep.row(key)
		sizes.Add(harness.FormatCount(float64(r.Keys)), what, r.best(Subject).show(m), key)
	}
	add(stateKillKey, "the time from the start of a process after `kill -9` until a `View` answers", harness.OpenTime)
	add(stateMemoryKey, "the rate at which they are written", harness.Rate)
	add(stateMemoryKey, "the peak of memory meanwhile", harness.WritingMemory)
	add(stateMemoryKey, "the time to rebuild a deleted cache", harness.RebuildTime)
	add(stateMemoryKey, "the peak of memory meanwhile", harness.RebuildMemory)
	return fmt.Sprintf("%s\n%s\n%s", rep.machineSentence(), rates.Compact(), sizes.Compact()), nil
}
