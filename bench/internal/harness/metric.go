package harness

import (
	"fmt"
	"math"
	"strings"

	"github.com/dustin/go-humanize"

	"github.com/runnelmq/runnel/internal/tool/chart"
)

// A Metric names a figure. It is the figure's key in JSON, and its unit is part of it.
type Metric string

// The metrics. A "record" is whatever a row counts: also a rebalance, a commit, a transaction or a request.
const (
	Seconds       Metric = "seconds"
	Rate          Metric = "records_per_second"
	PerRecord     Metric = "ns_per_record"
	PerRead       Metric = "ns_per_record_read"
	CPUPerRecord  Metric = "cpu_ns" // of the whole process, but of no server
	IdleCPU       Metric = "cpu_per_second_ns"
	P50           Metric = "p50_ns"
	P99           Metric = "p99_ns"
	P999          Metric = "p999_ns"
	DueP99        Metric = "due_p99_ns" // from when a record was due, in a row that keeps a pace
	Slowest       Metric = "max_ns"
	Allocs        Metric = "allocs_per_record" // of the whole process
	Syncs         Metric = "syncs_per_record"
	Flushes       Metric = "flushes_per_record" // of the block device's cache
	DiskPerByte   Metric = "disk_per_payload"   // bytes by bytes of keys and values
	DiskPerSync   Metric = "disk_bytes_per_sync"
	DiskPerRecord Metric = "disk_bytes_per_record"
	OpenTime      Metric = "open_ns"
	SetupTime     Metric = "setup_ns"
	BinaryBytes   Metric = "binary_bytes"
	Modules       Metric = "modules"
	Memory        Metric = "memory_bytes"
	DiskBytes     Metric = "disk_bytes" // the blocks of a directory
	Heap          Metric = "live_heap_bytes"
	OpenFiles     Metric = "open_files"
	DiskFiles     Metric = "files_on_disk"
	Goroutines    Metric = "goroutines"
	LinkShare     Metric = "link_ratio" // of its bandwidth, that keys and values fill
	Verified      Metric = "records_verified"
)

// The metrics of a large state. Its memory is the peak, less what the process had before.
const (
	WritingMemory Metric = "writing_memory_bytes"
	RebuildTime   Metric = "rebuild_ns"
	RebuildMemory Metric = "rebuild_memory_bytes"
)

// The metrics of shards. A pause is the longest time from when an event was due until its committed output was read.
const (
	PeakMemory        Metric = "peak_memory_bytes"
	PeakResident      Metric = "peak_resident_bytes" // with mapped files
	IdleBytes         Metric = "idle_disk_bytes"
	IdleRecords       Metric = "idle_records"
	SteadyPause       Metric = "steady_pause_ns"
	JoinMovedPause    Metric = "join_moved_pause_ns"
	JoinStayedPause   Metric = "join_stayed_pause_ns"
	DeployMovedPause  Metric = "deploy_moved_pause_ns"
	DeployStayedPause Metric = "deploy_stayed_pause_ns"
)

// The metrics of the remote copy.
const (
	WritesPerHour Metric = "put_or_list_per_hour"
	ReadsPerHour  Metric = "get_per_hour"
	SentPerByte   Metric = "sent_ratio"
	RestoreTime   Metric = "restore_ns"
	RestoreCPU    Metric = "restore_cpu_ns"
	DownloadTime  Metric = "download_ns"
	DownloadShare Metric = "download_ratio"
	FillTime      Metric = "fill_ns"
	FillMemory    Metric = "fill_memory_bytes"
	CatchUpTime   Metric = "catch_up_ns"
	CrashGap      Metric = "crash_gap_ns"
	CrashCopyTime Metric = "crash_copy_ns"
	CrashMemory   Metric = "crash_memory_bytes"
	StandbyTime   Metric = "standby_ns"
	StandbyMemory Metric = "standby_memory_bytes"
	HandoverGap   Metric = "handover_gap_ns"
	KillGap       Metric = "kill_gap_ns"
)

// A Column is a metric as tables show it.
type Column struct {
	Metric Metric
	Title  string
}

// Columns are the figures that tables show, in their order. A table leaves out those that none of its rows has.
var Columns = []Column{
	{Rate, "Rate"},
	{LinkShare, "Share of the link"},
	{PerRecord, "Per record"},
	{CPUPerRecord, "CPU per record"},
	{IdleCPU, "CPU per second"},
	{PerRead, "Per record read"},
	{OpenTime, "Open"},
	{P50, "p50"},
	{P99, "p99"},
	{P999, "p99.9"},
	{Slowest, "Slowest"},
	{DueP99, "p99 from when due"},
	{Allocs, "Allocations"},
	{Syncs, "Syncs per record"},
	{Flushes, "Flushes per record"},
	{DiskPerSync, "Disk per sync"},
	{DiskPerRecord, "Disk per record"},
	{DiskPerByte, "Disk per byte"},
	{SetupTime, "Setup"},
	{BinaryBytes, "Stripped binary"},
	{Modules, "Modules linked"},
	{Memory, "Memory"},
	{DiskBytes, "Disk"},
	{Heap, "Live heap"},
	{OpenFiles, "Open files"},
	{DiskFiles, "Files on disk"},
	{Goroutines, "Goroutines"},
	{WritingMemory, "Memory for writing"},
	{RebuildTime, "Rebuild"},
	{RebuildMemory, "Memory for the rebuild"},
	{PeakMemory, "Peak memory"},
	{PeakResident, "With mapped files"},
	{IdleBytes, "Idle: written to files"},
	{IdleRecords, "Idle: records written"},
	{SteadyPause, "No change"},
	{JoinMovedPause, "Join: shards that move"},
	{JoinStayedPause, "Join: shards that stay"},
	{DeployMovedPause, "Deploy: shards that move"},
	{DeployStayedPause, "Deploy: shards that stay"},
	{WritesPerHour, "PUT, POST or LIST an hour"},
	{ReadsPerHour, "GET or HEAD an hour"},
	{SentPerByte, "Sent per byte"},
	{RestoreTime, "Restore"},
	{RestoreCPU, "CPU of the restore"},
	{DownloadTime, "Plain download"},
	{DownloadShare, "Share of the download's rate"},
	{FillTime, "Writing"},
	{CatchUpTime, "Then, until the store has all"},
	{FillMemory, "Peak memory of the writer"},
	{CrashGap, "Kill, disk kept: gap"},
	{CrashCopyTime, "Kill, disk kept: until the store has all"},
	{CrashMemory, "Kill, disk kept: peak memory"},
	{StandbyTime, "Empty disk: until it stands by"},
	{StandbyMemory, "Empty disk: peak memory"},
	{HandoverGap, "Handover: gap"},
	{KillGap, "Kill, with a standby: gap"},
	{Verified, "Verified"},
}

// Format shows a value of the metric with its unit.
func (m Metric) Format(value float64) string {
	name := string(m)
	switch {
	case m == Rate:
		return chart.Rate(value)
	case strings.HasPrefix(name, "ns_") || strings.HasSuffix(name, "_ns"):
		return chart.Nanoseconds(value)
	case strings.Contains(name, "bytes"):
		return FormatBytes(value)
	case m == Syncs || m == Flushes:
		return formatShare(value)
	case m == DiskPerByte || strings.HasSuffix(name, "_ratio") || strings.HasSuffix(name, "_per_record"):
		return fmt.Sprintf("%.2f", value)
	}
	return FormatCount(value)
}

// formatShare shows a count for each record. Where many records share one, it says how many.
func formatShare(value float64) string {
	if value > 0 && value < 0.01 {
		return "1 in " + FormatCount(math.Round(1/value))
	}
	return fmt.Sprintf("%.3g", value)
}

// FormatBytes shows a size in binary units.
func FormatBytes(n float64) string { return chart.Bytes(n) }

// FormatCount shows a whole number.
func FormatCount(n float64) string { return humanize.Comma(int64(n)) }
