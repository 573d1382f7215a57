package versus

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"github.com/runnelmq/runnel/bench/internal/harness"
)

// This file has the manual's tables of the rows that need servers.

var (
	workerKeys = strings.Fields("workers/4 workers/apart workers/idle workers/slow/1 workers/slow/8")
	// These are left out of their table unless the run has had a Kafka broker.
	takeoverKeys = strings.Fields("workers/kill workers/deploy")
)

// notMeasured stands for a table, so that no figure of an earlier run stays on the page.
const notMeasured = "This run has not measured the remote copy, because it lacked MinIO, Litestream or sqlite3.\n"

func (rep *report) workerTable() string {
	systems := []string{"Runnel, workers", "Runnel, workers on Kafka", "River, Insert", "River, InsertMany"}
	table := harness.Table{Head: []string{"Work", "On a Runnel", "On Kafka", "River, `Insert`", "River, `InsertMany`", "Key"}}
	for _, key := range slices.Concat(workerKeys, takeoverKeys) {
		r := rep.row(key)
		if r.Name == "" {
			continue
		}
		cells := []string{r.Title}
		for _, name := range systems {
			cells = append(cells, r.withCPU(r.entry(name)))
		}
		table.Add(append(cells, key)...)
	}
	return table.Compact()
}

// A remoteLine is a line of a table of the remote copy.
type remoteLine struct {
	title, key string
	metrics    []harness.Metric
}

func lineOf(title, key string, metrics ...harness.Metric) remoteLine {
	return remoteLine{title, "remote/" + key, metrics}
}

var remoteLines = []remoteLine{
	lineOf("delay to the object store at 100 writes/s, with 50 ms for a PUT: median; p99", "trickle", harness.P50, harness.P99),
	lineOf("requests an hour there: PUT or LIST; GET", "trickle", harness.WritesPerHour, harness.ReadsPerHour),
	lineOf("bytes sent there for each one written", "trickle", harness.SentPerByte),
	lineOf("requests an hour when idle: PUT or LIST; GET", "idle", harness.WritesPerHour, harness.ReadsPerHour),
	lineOf("", "bulk", harness.SentPerByte),
	lineOf("write and wait, 1 caller: rate; CPU time", "synced/1", harness.Rate, harness.CPUPerRecord),
	lineOf("the same for 64 callers", "synced/64", harness.Rate, harness.CPUPerRecord),
	lineOf("", "restore", harness.RestoreTime),
	lineOf("a plain download of as many bytes", "restore", harness.DownloadTime),
	lineOf("a call with `Sync`, 256 callers, 50 ms for a PUT: median; p99", "acknowledge", harness.P50, harness.P99),
	lineOf("", "pause/one", harness.P50),
}

var takeoverRows = []string{"remote/takeover/records", "remote/takeover/jobs"}

func remoteKeys() (keys []string) {
	for _, line := range remoteLines {
		keys = append(keys, line.key)
	}
	return append(slices.Compact(keys), takeoverRows...)
}

// showAll returns several figures of an entry in one cell, or "" if it has none of them.
func (e entry) showAll(metrics []harness.Metric) string {
	var figures []string
	for _, m := range metrics {
		figures = append(figures, e.show(m))
	}
	return strings.Trim(strings.Join(figures, "; "), "; ")
}

func (rep *report) remoteTable() string {
	if rep.row(remoteLines[0].key).Name == "" {
		return notMeasured
	}
	systems := []string{"Runnel, with a copy", "Runnel, without a copy", "SQLite, with Litestream", "SQLite, without a copy"}
	table := harness.Table{Head: []string{"Figure", "Runnel", "Without a copy", "Litestream", "SQLite alone", "Key"}}
	for _, line := range remoteLines {
		r := rep.row(line.key)
		cells := []string{cmp.Or(line.title, r.Title)}
		for _, name := range systems {
			cells = append(cells, r.entry(name).showAll(line.metrics))
		}
		table.Add(append(cells, line.key)...)
	}
	return table.Compact()
}

func (rep *report) takeoverTable() string {
	records, jobs := rep.row(takeoverRows[0]), rep.row(takeoverRows[1])
	if records.Name == "" {
		return notMeasured
	}
	head := func(r result) string {
		_, size, _ := strings.Cut(r.Title, " with ")
		return fmt.Sprintf("%s (%s)", size, r.Name)
	}
	table := harness.Table{Head: []string{"Figure", head(records), head(jobs)}}
	add := func(title string, metrics ...harness.Metric) {
		table.Add(title, records.best(Subject).showAll(metrics), jobs.best(Subject).showAll(metrics))
	}
	add("gap at a handover", harness.HandoverGap)
	add("gap after a kill, with a standby and a `Lease` of 30 s", harness.KillGap)
	add("download to an empty disk; its peak memory", harness.StandbyTime, harness.StandbyMemory)
	add("after a kill that keeps the disk, until the copy is current", harness.CrashCopyTime)
	return table.Compact()
}
