package perf

import (
	"fmt"
	"runtime"
	"slices"
	"strings"
	"time"

	"github.com/runnelmq/runnel/internal/tool/chart"
	"github.com/runnelmq/runnel/internal/tool/perf/round"
	"github.com/runnelmq/runnel/internal/tool/perf/workload"
)

// remarks collects what of says about each row. A text that only some rows have names those.
func (rep *Report) remarks(of func(*Row) []string) (texts []string) {
	labels := map[string][]string{}
	for _, row := range rep.Rows {
		for _, text := range of(row) {
			if labels[text] == nil {
				texts = append(texts, text)
			}
			labels[text] = append(labels[text], rep.label(row))
		}
	}
	for i, text := range texts {
		if len(labels[text]) < len(rep.Rows) {
			texts[i] += " (" + strings.Join(labels[text], ", ") + ")"
		}
	}
	return texts
}

// warn collects the warnings of the run and of its rows.
func (rep *Report) warn() {
	if idle := rep.plan.describeIdleKeys(); idle != "" {
		rep.Warnings = append(rep.Warnings, idle)
	}
	rep.Warnings = append(rep.Warnings, rep.remarks(func(row *Row) []string { return warningsOf(row, rep.Machine.GOMAXPROCS) })...)
	for _, row := range rep.Rows {
		sameValue := func(other *Row) bool { return other.Value == row.Value }
		if first := rep.Rows[slices.IndexFunc(rep.Rows, sameValue)]; isSynced(first) != isSynced(row) {
			rep.Warnings = append(rep.Warnings, "Only some of the targets sync a record before they acknowledge it. For equal durability, "+
				"pass --acks 1, or make Kafka sync with --kafka-config flush.messages=1.")
			break
		}
	}
}

// describeIdleKeys says if the settings for keys have no effect on any row. Otherwise it returns "".
func (p *Plan) describeIdleKeys() string {
	hasKeys := p.anyPoint(func(w workload.Workload) bool { return w.Keys != workload.NoKeys })
	setsKeys := p.anyPoint(func(w workload.Workload) bool { return w.PerKey > 0 || w.KeyCount != workload.Default().KeyCount })
	switch {
	case !hasKeys && setsKeys:
		return "--per-key and --key-count have no effect, since the records have no keys. Add --keys."
	case !hasKeys || p.anyPoint(workload.Workload.LimitsKeys):
		return ""
	case p.anyPoint(workload.Workload.IsQueue):
		return "The keys have no effect on the jobs: any number of one key run at a time. If your queue has PerKey, add --per-key."
	case !p.anyPoint(func(w workload.Workload) bool { return w.Partitions > 1 }):
		return "The keys have no effect, since they only choose a partition, and there is one. Add --partitions."
	}
	return ""
}

func (p *Plan) anyPoint(is func(workload.Workload) bool) bool {
	return slices.ContainsFunc(p.points, func(pt point) bool { return is(pt.workload) })
}

func isSynced(row *Row) bool { return strings.HasPrefix(row.Survives, survivesPowerCut) }

// saturated is the share of the CPUs, or of the workers, from which they count as the limit.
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
	add(w.Backlog > 0 && r.Signs.ReadFromDisk < w.Backlog/2, "The backlog had just been written, so it was read from the page cache as far "+
		"as that holds it. After a reboot or a long outage it comes from the disk, which can be much slower. To measure that, make --backlog "+
		"twice the target's memory.")
	if repeats := describeRepeats(row); repeats != "" {
		warnings = append(warnings, repeats)
	}
	// Where this process sees all CPUs, the rest of the machine's load is that of others.
	others := r.MachineBusy - row.Cores/float64(runtime.NumCPU())
	add(row.site.info.Kind == Embedded && others > 0.25, "Other processes used over a quarter of the machine's CPUs.")
	if limit := describeOwnLimit(row, cpus); limit != "" {
		warnings = append(warnings, limit)
	}
	return warnings
}

// describeRepeats says if compression has had an easier task than in production, since batches have held a value more than once.
// Otherwise it returns "".
func describeRepeats(row *Row) string {
	w, sent := row.point.workload, row.traffic
	const advice = " Real records shrink less. Give --payload-file more lines, raise --random-values, or use --record-size alone."
	isLetters := w.PayloadFile == "" && !w.IsRandomized
	switch topicCodec := row.site.settings["compression.type"]; {
	case isLetters || sent.Records <= int64(len(row.point.values))*sent.Batches:
		return ""
	case sent.CompressedBytes < sent.Bytes:
		return fmt.Sprintf("The values repeat within a batch, so compression made the batches %s times smaller.%s",
			chart.Scaled(float64(sent.Bytes)/float64(sent.CompressedBytes), 1000, ""), advice)
	case row.site.info.Kind == Kafka && !slices.Contains([]string{"", "producer", "uncompressed"}, topicCodec):
		return "The values repeat within a batch, which the broker compresses." + advice
	}
	return ""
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
