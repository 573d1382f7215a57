package main

import (
	"fmt"
	"slices"
	"strings"

	"github.com/runnelmq/runnel/bench/internal/harness"
	"github.com/runnelmq/runnel/internal/tool/stats"
)

// The metrics that only this program has.
const (
	cpuPerRecord  harness.Metric = "cpu_ns"
	writesPerHour harness.Metric = "put_or_list_per_hour"
	readsPerHour  harness.Metric = "get_per_hour"
	sentPerByte   harness.Metric = "sent_ratio"
	restoreTime   harness.Metric = "restore_ns"
	restoreCPU    harness.Metric = "restore_cpu_ns"
	downloadTime  harness.Metric = "download_ns"
	downloadShare harness.Metric = "download_ratio"
	fillTime      harness.Metric = "fill_ns"
	fillMemory    harness.Metric = "fill_memory_bytes"
	catchUpTime   harness.Metric = "catch_up_ns"
	crashGap      harness.Metric = "crash_gap_ns"
	crashCopyTime harness.Metric = "crash_copy_ns"
	crashMemory   harness.Metric = "crash_memory_bytes"
	standbyTime   harness.Metric = "standby_ns"
	standbyMemory harness.Metric = "standby_memory_bytes"
	handoverGap   harness.Metric = "handover_gap_ns"
	killGap       harness.Metric = "kill_gap_ns"
)

// figures are the lines of a table, in their order. Memory is resident, without mapped files.
var figures = []harness.Column{
	{Metric: harness.Rate, Title: "Rate"},
	{Metric: cpuPerRecord, Title: "CPU for a record, without MinIO"},
	{Metric: harness.P50, Title: "p50"},
	{Metric: harness.P99, Title: "p99"},
	{Metric: harness.Slowest, Title: "Slowest"},
	{Metric: writesPerHour, Title: "PUT, POST or LIST an hour"},
	{Metric: readsPerHour, Title: "GET or HEAD an hour"},
	{Metric: sentPerByte, Title: "Bytes sent for each of a key or value"},
	{Metric: restoreTime, Title: "Restore"},
	{Metric: restoreCPU, Title: "CPU of the restore, without MinIO"},
	{Metric: downloadTime, Title: "Plain download of as many bytes"},
	{Metric: downloadShare, Title: "Share of the download's rate"},
	{Metric: fillTime, Title: "Writing"},
	{Metric: catchUpTime, Title: "Then, until the store has all"},
	{Metric: fillMemory, Title: "Peak memory of the writer"},
	{Metric: crashGap, Title: "Kill, disk kept: gap"},
	{Metric: crashCopyTime, Title: "Kill, disk kept: until the store has all"},
	{Metric: crashMemory, Title: "Kill, disk kept: peak memory"},
	{Metric: standbyTime, Title: "Empty disk: until it stands by"},
	{Metric: standbyMemory, Title: "Empty disk: peak memory"},
	{Metric: handoverGap, Title: "Handover: gap"},
	{Metric: killGap, Title: "Kill, with a standby: gap"},
}

// report returns the medians and ranges of a row. The ratios are to the same system without a copy.
func report(r row, got []harness.Outcome) *harness.Table {
	table := &harness.Table{
		Title: fmt.Sprintf("%s: %s", r.key, r.title), Head: []string{"Figure", "System", "Median", "Least", "Greatest", "Ratio"},
	}
	for _, figure := range figures {
		for i, s := range r.sides {
			values := got[i].Series.Values(figure.Metric)
			if len(values) == 0 {
				continue
			}
			median := stats.Median(values)
			ratio := ""
			if alone := slices.Index(r.sides, withoutCopy(s)); alone >= 0 && alone != i {
				if base := got[alone].Series.Median()[figure.Metric]; base > 0 {
					ratio = fmt.Sprintf("%.2f ×", median/base)
				}
			}
			show := formatOf(figure.Metric)
			table.Add(figure.Title, s.name, show(median), show(slices.Min(values)), show(slices.Max(values)), ratio)
		}
	}
	return table
}

func formatOf(m harness.Metric) func(float64) string {
	if strings.HasSuffix(string(m), "_ratio") {
		return func(value float64) string { return fmt.Sprintf("%.2f", value) }
	}
	return m.Format
}
