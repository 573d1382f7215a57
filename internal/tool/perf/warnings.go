package perf

import (
	"runtime"
	"slices"
	"strings"
	"time"

	"github.com/runnelmq/runnel/internal/tool/perf/round"
	"github.com/runnelmq/runnel/internal/tool/perf/workload"
)

// warn collects the warnings of all rows. One that only some rows have names those.
func (rep *Report) warn() {
	var texts []string
	labels := map[string][]string{}
	for _, row := range rep.Rows {
		for _, text := range warningsOf(row, rep.Machine.GOMAXPROCS) {
			if labels[text] == nil {
				texts = append(texts, text)
			}
			labels[text] = append(labels[text], rep.label(row))
		}
	}
	for _, text := range texts {
		if len(labels[text]) < len(rep.Rows) {
			text += " (" + strings.Join(labels[text], ", ") + ")"
		}
		rep.Warnings = append(rep.Warnings, text)
	}
	for _, row := range rep.Rows {
		sameValue := func(other *Row) bool { return other.Value == row.Value }
		if first := rep.Rows[slices.IndexFunc(rep.Rows, sameValue)]; isSynced(first) != isSynced(row) {
			rep.Warnings = append(rep.Warnings, "Only some of the targets sync a record before they acknowledge it. For equal durability, "+
				"pass --acks 1, or make Kafka sync with --kafka-config flush.messages=1.")
			break
		}
	}
}

func isSynced(row *Row) bool { return strings.HasPrefix(row.Survives, survivesPowerCut) }

// saturated is the share of the CPUs from which they count as the limit.
const saturated = 0.85

// warningsOf says where the figures of a row may mislead.
func warningsOf(row *Row, cpus int) (warnings []string) {
	w, r := row.point.workload, row.typical()
	add := func(applies bool, text string) {
		if applies {
			warnings = append(warnings, text)
		}
	}
	add(row.site.isInMemory, "The directory is on tmpfs, where a sync does nothing. Choose the disk that production will have.")
	add(slices.ContainsFunc(row.Rounds, func(r round.Result) bool { return r.Signs.IsCut }),
		"A round ended early, at its bound on the disk. Raise --max-disk.")
	add(r.Signs.IsStarting, "The rate had not settled, as with many new partitions. Raise --warmup and --duration.")
	add(spreadOf(row) > 1.3, "The rounds differ by more than 30 %. Use a quiet machine, or raise --duration.")
	add(r.Rate*r.Seconds < 100, "A round finished fewer than 100 records, which is too few for a p99. Raise --duration.")
	const few = 5
	add(r.Seconds < few*w.JobTime.Seconds() || r.Rate*r.Seconds < few*float64(w.Transaction)*float64(w.Producers)*float64(w.Topics),
		"A round is shorter than five jobs or five transactions of a producer, so its figures are rough. Raise --duration.")
	add(w.JobTime > 0 && r.Signs.JobTime > w.JobTime*11/10,
		"The jobs took over a tenth longer than --job-time, since the system's timers can be a millisecond late.")
	add(!w.IsQueue() && w.Groups > 0 && w.Members > w.Partitions, "A group has more members than partitions, so some read nothing.")
	// Where this process sees all CPUs, the rest of the machine's load is that of others.
	others := r.MachineBusy - row.Cores/float64(runtime.NumCPU())
	add(row.site.info.Kind == Embedded && others > 0.25, "Other processes used over a quarter of the machine's CPUs.")
	if limit := describeOwnLimit(row, cpus); limit != "" {
		warnings = append(warnings, limit)
	}
	return warnings
}

// describeOwnLimit says if the generator, and not the target, has decided a figure. Otherwise it returns "".
func describeOwnLimit(row *Row, cpus int) string {
	w, r := row.point.workload, row.typical()
	isEmbedded := row.site.info.Kind == Embedded
	isAtLimit := (w.Rate == 0 && w.Backlog == 0) || !r.Lasts
	neverWaited := r.Signs.Idle < 0.1 && w.Send == workload.InBulk && w.Transaction == 0
	switch {
	case isAtLimit && !isEmbedded && row.Cores > saturated*float64(cpus):
		return "The generator was the limit: it used nearly all its CPUs. Run it on a larger machine."
	case isAtLimit && !isEmbedded && neverWaited:
		return "The generator was the limit: its producers never had to wait for the target. Raise --producers."
	case isAtLimit && !isEmbedded && r.MachineBusy > saturated:
		return "The generator's machine had no CPU to spare, so it may have been the limit. Run it apart from the target."
	case isAtLimit && !w.IsSearch() && w.Send == workload.Waiting && !r.Signs.AreReadersBehind && row.Cores < saturated*float64(cpus):
		return "The producers were the limit, since each waits for its record. The target may take more with more --producers."
	case isAtLimit && !w.IsSearch() && neverWaited && row.Cores < saturated*float64(cpus):
		return "The producers were the limit: they were busy all the time, while other CPUs were not. Try more --producers and --partitions."
	case r.Lasts && r.Ack != nil && r.Signs.Oversleep > max(r.Ack.P99/2, 2*time.Millisecond):
		return "The generator woke late for its records, which makes up over half of the p99 of the ack. The machine is short of CPU."
	}
	return ""
}
