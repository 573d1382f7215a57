package perf

import (
	"cmp"
	"slices"
	"time"

	"github.com/runnelmq/runnel/internal/tool/host"
	"github.com/runnelmq/runnel/internal/tool/perf/round"
	"github.com/runnelmq/runnel/internal/tool/stats"
)

// reportFormat changes when an earlier release would misread a saved report.
const reportFormat = 1

// A Report is the result of a run. Its JSON is what --json prints and --save stores.
type Report struct {
	Format int       `json:"format"`
	Time   time.Time `json:"time"`
	// Settings are by the names of their flags. That of a sweep has all its values.
	Settings map[string]string `json:"settings"`
	Sweep    string            `json:"sweep,omitzero"` // the name of its setting
	Machine  host.Environment  `json:"machine"`        // on which the command ran
	Targets  []TargetInfo      `json:"targets"`
	Rows     []*Row            `json:"rows"`
	// Findings answer the questions of the run, and Warnings say where its figures may mislead.
	Findings []string `json:"findings"`
	Warnings []string `json:"warnings"`
	// IsComplete is false if the run ended early.
	IsComplete bool `json:"complete"`
	// IsFailed says that a figure is worse than the baseline's, or that no row meets the goal.
	IsFailed bool `json:"failed"`

	plan *Plan
}

// A Row sums up the rounds of one value of the sweep on one target.
type Row struct {
	Target   int    `json:"target"` // its place among the report's
	Value    string `json:"value,omitzero"`
	Survives string `json:"survives"`
	// RecordBytes is the mean size of a key and its value.
	RecordBytes float64 `json:"record_bytes"`

	// Figures has the main figure of each round, in records a second. That is the rate which a search has found, or 0; else the rate at which
	// the readers worked off a backlog, or 0; else the round's rate, which without a given rate is at most what the hottest key allows.
	// Figure is their median.
	Figures        []float64 `json:"figures"`
	Figure         float64   `json:"records_per_second"`
	BytesPerSecond float64   `json:"bytes_per_second"`
	// Ack and Delivery are of the records of all rounds, so that a stall in one round shows.
	Ack      *stats.Latency `json:"ack_ns"`
	Delivery *stats.Latency `json:"delivery_ns"`
	// Lasts says that no round's backlog grew, and IsMet that the goal is met too, if there is one.
	Lasts bool `json:"lasts"`
	IsMet bool `json:"meets_goal"`
	// Cores is the CPU time of this process for each second, or 0 where that is not known. CPUPerRecord is in nanoseconds.
	Cores        float64 `json:"cpu_cores"`
	CPUPerRecord float64 `json:"cpu_ns_per_record"`
	// SentPerSecond is BytesPerSecond in batches, after compression. It is 0 behind a backlog, where the figure is that of the readers.
	SentPerSecond float64 `json:"sent_bytes_per_second,omitzero"`
	// WrittenPerSecond is the bytes that went to the disk, and Memory the peak of all rounds; see round.Result.
	WrittenPerSecond float64 `json:"written_bytes_per_second,omitzero"`
	Memory           int64   `json:"memory_bytes,omitzero"`

	Rounds  []round.Result `json:"rounds"`
	Trials  []Trial        `json:"trials,omitzero"`
	Changes []Change       `json:"changes,omitzero"` // from the baseline

	point      point
	site       *site
	histograms round.Histograms
	traffic    round.Traffic
}

// report returns nil if no row has a round.
func (p *Plan) report(began time.Time, sites []*site, rows []*Row, isComplete bool) *Report {
	rep := &Report{
		Format: reportFormat, Time: began.UTC().Truncate(time.Second), Settings: p.settings(), Sweep: p.sweep.Flag, Machine: host.Describe(""),
		Rows:     slices.DeleteFunc(rows, func(r *Row) bool { return len(r.Rounds) == 0 }),
		Findings: []string{}, Warnings: []string{}, IsComplete: isComplete, plan: p,
	}
	if len(rep.Rows) == 0 {
		return nil
	}
	for _, s := range sites {
		rep.Targets = append(rep.Targets, s.info)
	}
	for _, row := range rep.Rows {
		row.sumUp()
	}
	rep.warn()
	if !isComplete {
		rep.Warnings = append(rep.Warnings, "The run ended early, so the table has only the rounds before that.")
		return rep
	}
	rep.conclude()
	if p.Baseline != nil {
		rep.compare(p.Baseline)
	}
	return rep
}

func (p *Plan) settings() map[string]string {
	settings := p.points[0].workload.Texts()
	for _, pt := range p.points[1:] {
		settings[p.sweep.Flag] += "," + pt.value
	}
	return settings
}

func (row *Row) sumUp() {
	w := row.point.workload
	row.Lasts = true
	var records, seconds, cpu, written float64
	for _, r := range row.Rounds {
		row.histograms.Merge(r.Histograms)
		row.Lasts = row.Lasts && r.Lasts
		records += r.Rate * r.Seconds
		seconds += r.Seconds
		cpu += r.CPUSeconds
		written += float64(r.Written)
		row.Memory = max(row.Memory, r.Memory)
		row.traffic.Add(r.Traffic)
		switch {
		case w.IsSearch(): // the search has noted its figure
		case w.Backlog > 0:
			row.Figures = append(row.Figures, cmp.Or(r.CatchUp, &round.CatchUp{}).Rate)
		case w.Rate == 0: // a short round runs above that limit, while the jobs of the hottest key pile up
			row.Figures = append(row.Figures, min(r.Rate, w.KeyLimit()))
		default:
			row.Figures = append(row.Figures, r.Rate)
		}
	}
	row.Figure = stats.Median(row.Figures)
	row.RecordBytes = round.MeanSize(w, row.point.values)
	row.BytesPerSecond = row.Figure * row.RecordBytes
	if w.Backlog == 0 {
		row.SentPerSecond = row.Figure * float64(row.traffic.CompressedBytes) / float64(max(row.traffic.Records, 1))
	}
	row.WrittenPerSecond = written / seconds
	row.Ack = row.histograms.Ack().Latency()
	row.Delivery = row.histograms.Delivery().Latency()
	row.IsMet = judge(w, row.Lasts, &row.histograms).IsMet
	if w.IsSearch() {
		row.IsMet = row.Figure > 0
	}
	row.Cores = cpu / seconds
	if records > 0 {
		row.CPUPerRecord = 1e9 * cpu / records
	}
}

// typical returns the round with the median figure.
func (row *Row) typical() round.Result {
	sorted := slices.Sorted(slices.Values(row.Figures))
	return row.Rounds[slices.Index(row.Figures, sorted[len(sorted)/2])]
}

func (rep *Report) label(row *Row) string { return rep.plan.label(row.Value, row.site.Name) }

// rowsOf returns the rows of a target, in the order of the sweep.
func (rep *Report) rowsOf(target int) []*Row {
	return slices.DeleteFunc(slices.Clone(rep.Rows), func(r *Row) bool { return r.Target != target })
}
