package versus

import (
	"encoding/json"
	"fmt"
	"testing"

	"github.com/runnelmq/runnel/bench/internal/catalog"
	"github.com/runnelmq/runnel/bench/internal/harness"
	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/internal/tool/chart"
)

func measured(name string, role Role, rounds ...float64) entry {
	e := entry{System: name, Role: role}
	for _, v := range rounds {
		e.Rounds = append(e.Rounds, harness.Sample{harness.Rate: v, harness.P50: v})
	}
	e.Median = e.Rounds.Median()
	return e
}

// The comparison is against the best peer, for rates and for times, and states a loss like a win.
func TestComparison(t *testing.T) {
	for _, c := range []struct {
		kind   catalog.Kind
		runnel []float64
		want   string
	}{
		{catalog.Bulk, []float64{40}, "2.00× ahead"},
		{catalog.Bulk, []float64{5}, "4.00× behind"},
		{catalog.Transit, []float64{5}, "2.00× ahead"},
		{catalog.Transit, []float64{40}, "4.00× behind"},
		{catalog.Bulk, []float64{90, 19, 22}, "1.10× ahead (rounds overlap)"},
	} {
		r := result{row{catalog.Row{Kind: c.kind}}, []entry{
			{System: "broken", Role: Peer, Error: "lost a record"}, measured("Runnel", Subject, c.runnel...),
			measured("a", Peer, 10), measured("b", Peer, 20), measured("machine", Limit, 1000),
		}}
		kit.Eq(t, "comparison", r.comparison(), c.want)
		rep := report{Results: []result{r}}
		kit.Contains(t, rep.markdown(), c.want, "failed")
		kit.Contains(t, fmt.Sprint(rep.failures()), "broken: lost a record")
	}
}

// No file given to -from makes the tables or the charts panic.
func FuzzReport(f *testing.F) {
	f.Add(`{"results":[{"name":"P9"},{"name":"growth/log/","records":1,"entries":[{"median":{"open_ns":5}}]}]}`)
	f.Fuzz(func(_ *testing.T, text string) {
		var rep report
		if json.Unmarshal([]byte(text), &rep) == nil {
			rep.markdown()
			chart.Bars("", "", rep.flinkBars())
			for _, panels := range rep.charts() {
				chart.Lines(panels...)
			}
		}
	})
}
