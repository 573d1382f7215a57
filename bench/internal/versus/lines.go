package versus

import (
	"cmp"
	"encoding/json"
	"io"
	"math"

	"github.com/runnelmq/runnel/bench/internal/catalog"
	"github.com/runnelmq/runnel/bench/internal/harness"
	"github.com/runnelmq/runnel/bench/store"
	"github.com/runnelmq/runnel/internal/tool/host"
	"github.com/runnelmq/runnel/internal/tool/stats"
)

// A line is a row as bench -json prints it. Scripts read it, so its fields stay. The figures at its top are Runnel's.
type line struct {
	Name        string `json:"name"`
	Description string `json:"description"`
	Acks        string `json:"acks,omitempty"`
	Records     int    `json:"records"` // handled while the clock ran, in a median round
	Bytes       int    `json:"bytes"`   // of their keys and values; 0 where the row counts something else
	lineFigures
	Limits      []lineFigures    `json:"limits"`       // the best first; empty in a row that has only Runnel
	LimitMedian float64          `json:"limit_median"` // the seconds that the first limit needs for Records
	RatioOf     string           `json:"ratio_of"`     // rate, p50 or time
	Ratio       float64          `json:"ratio"`        // Runnel's speed divided by that of the first limit
	RatioTo     string           `json:"ratio_to,omitempty"`
	RateRatio   float64          `json:"rate_ratio,omitempty"` // Runnel's rate divided by its rate in the row RatioTo
	Verified    bool             `json:"verified"`
	ReadBack    int              `json:"records_read_back"`
	Environment host.Environment `json:"environment"`
}

// lineFigures are the figures of one system in a line.
type lineFigures struct {
	Label   string         `json:"label"`
	Seconds []float64      `json:"seconds"` // for the line's Records, at the rate of each round
	Median  float64        `json:"median"`  // of Seconds
	Spread  float64        `json:"spread"`  // the greatest of Seconds divided by the least
	Rate    float64        `json:"records_per_second"`
	Each    float64        `json:"ns_per_record"`
	Allocs  float64        `json:"allocs_per_record"`
	P50     float64        `json:"p50_ns,omitempty"`
	P99     float64        `json:"p99_ns,omitempty"`
	PerSync float64        `json:"bytes_per_sync,omitempty"` // written by the block device
	All     harness.Sample `json:"medians"`
}

// writeLines prints a line for each row in which Runnel has figures.
func (rep *report) writeLines(w io.Writer) error {
	rates := map[string]float64{}
	for _, r := range rep.Results {
		if r.score(r.best(Subject)) == 0 {
			continue
		}
		l := r.line()
		l.Environment = rep.Environment
		rates[r.Name] = l.Rate
		if other := rates[r.RatioTo]; other > 0 {
			l.RatioTo = r.RatioTo
			l.RateRatio = l.Rate / other
		}
		if err := json.NewEncoder(w).Encode(l); err != nil {
			return err
		}
	}
	return nil
}

func (r result) line() line {
	subject := r.best(Subject)
	records := int(math.Round(subject.Median[harness.Rate] * subject.Median[harness.Seconds]))
	l := line{
		Name: r.Name, Description: r.Title, Acks: r.Durability(), Records: records,
		lineFigures: subject.lineFigures(records), Limits: []lineFigures{}, RatioOf: "time",
		Verified: true, ReadBack: int(subject.Median[harness.Verified]),
	}
	switch r.Kind {
	case catalog.Join, catalog.Leave, catalog.Commit, catalog.Txn, catalog.Relay, catalog.Requests:
	default:
		l.Bytes = records * (store.KeySize + r.Size)
	}
	switch r.headline() {
	case harness.Rate:
		l.RatioOf = "rate"
	case harness.P50:
		l.RatioOf = "p50"
	}
	for _, e := range r.ranked() {
		if e.Role == Limit && r.score(e) > 0 {
			l.Limits = append(l.Limits, e.lineFigures(records))
		}
	}
	if len(l.Limits) > 0 {
		l.LimitMedian = l.Limits[0].Median
		l.Ratio = r.score(subject) / r.score(r.best(Limit))
	}
	return l
}

func (e entry) lineFigures(records int) lineFigures {
	m := e.Median
	f := lineFigures{
		Label: e.System, Rate: m[harness.Rate], Each: m[harness.PerRecord], Allocs: m[harness.Allocs],
		P50: m[harness.P50], P99: cmp.Or(m[harness.P99], m[harness.Slowest]), PerSync: m[harness.DiskPerSync], All: m,
	}
	for _, rate := range e.Rounds.Values(harness.Rate) {
		f.Seconds = append(f.Seconds, float64(records)/rate)
	}
	if records > 0 && len(f.Seconds) > 0 {
		f.Median = stats.Median(f.Seconds)
		f.Spread = stats.Spread(f.Seconds)
	}
	return f
}
