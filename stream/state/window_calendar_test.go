package state_test

import (
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/state"
	"github.com/runnelmq/runnel/stream/streamtest"
)

// rollingUp adds the events to the first window, and the results of each window to the next.
func rollingUp(closed func(name string, w sum), windows ...state.Window[int64]) func(*state.Processor) {
	return func(p *state.Processor) {
		events.Handle(p, func(_ ctxType, tx *state.Tx, e record) error {
			windows[0].Add(tx, "", e.Time, func(n *int64) { *n += e.Value.N })
			return nil
		})
		for i, window := range slices.Backward(windows) {
			window.Handle(p, func(_ ctxType, tx *state.Tx, w sum) error {
				if i+1 < len(windows) {
					windows[i+1].Add(tx, "", w.Start, func(n *int64) { *n += w.Value })
				}
				closed(window.Name, w)
				return nil
			})
		}
	}
}

// A year's events in any order give what grouping by the local date gives.
func TestAYearByHourDayAndMonth(t *testing.T) {
	for _, name := range []string{"Asia/Kolkata", "America/Sao_Paulo", "Australia/Lord_Howe"} {
		t.Run(name, func(t *testing.T) {
			onEngine(t, func(r *rig) {
				const grace = 400 * day
				zone, random := kit.Must(time.LoadLocation(name))(r), kit.Rand(r)
				layouts := map[string]string{"hours": "2006-01-02 15", "days": "2006-01-02", "months": "2006-01", "years": "2006"}
				got, want := map[string]int64{}, map[string]int64{}
				var records []stream.Record
				for range kit.Size(2000, 300_000) {
					at := epoch.Add(-time.Duration(random.Int64N(int64(370 * day))))
					records = append(records, eventRecord("", 1, at))
					for _, layout := range layouts {
						want[at.In(zone).Format(layout)]++
					}
				}
				streamtest.ProduceRecords(r, r.eng, events.Topic, records...)
				r.start(rollingUp(func(name string, w sum) { got[w.Start.Format(layouts[name])] += w.Value },
					state.Window[int64]{Name: "hours", Size: time.Hour, Location: zone, Grace: grace},
					state.Window[int64]{Name: "days", Size: day, Location: zone, Grace: grace},
					state.Window[int64]{Name: "months", Months: 1, Location: zone, Grace: grace},
					state.Window[int64]{Name: "years", Months: 12, Location: zone, Grace: grace},
				)).drain()
				kit.Eq(r, "sums", got, want)
				kit.Eq(r, "warnings", r.log.Count("WARN"), 0)
			})
		})
	}
}

func TestHoursThatDoNotFitTheirDays(t *testing.T) {
	onEngine(t, func(r *rig) {
		days := state.Window[int64]{Name: "days", Size: day, Grace: hourly.Grace, Location: kit.Must(time.LoadLocation("Asia/Kolkata"))(r)}
		r.start(rollingUp(func(string, sum) {}, hourly, days))
		for minute := range 3 {
			r.sendAt("a", 1, atMinute(70*minute))
			r.settle()
			kit.Eq(r, "warnings", r.log.Count("the same Location"), min(minute, 1))
		}
	})
}

func TestBoundsOfLocalWindows(t *testing.T) {
	onEngine(t, func(r *rig) {
		const hour = time.Hour
		type window = state.Window[int64]
		p := r.start(summing)
		for i, c := range []struct {
			window
			zone, at, want string
		}{
			{window{Size: hour}, "Asia/Kathmandu", "2024-06-01 00:00", "[06-01 05:00 1h0m0s]"},
			{window{Size: hour}, "Europe/Berlin", "2024-10-27 00:30", "[10-27 02:00 1h0m0s]"},
			{window{Size: hour}, "Europe/Berlin", "2024-10-27 01:30", "[10-27 02:00 1h0m0s]"},
			{window{Size: 6 * hour}, "Europe/Berlin", "2024-10-27 03:00", "[10-27 00:00 7h0m0s]"},
			{window{Size: 6 * hour}, "Europe/Berlin", "2024-03-31 00:00", "[03-31 00:00 5h0m0s]"},
			{window{Size: 2 * hour}, "Europe/Berlin", "2024-03-31 01:00", "[03-31 03:00 1h0m0s]"},
			{window{Size: 2 * hour}, "Europe/Berlin", "2024-03-31 00:59", "[03-31 00:00 2h0m0s]"},
			{window{Size: 2 * hour, Step: hour}, "Europe/Berlin", "2024-03-31 01:00", "[03-31 01:00 2h0m0s 03-31 03:00 2h0m0s]"},
			{window{Size: 6 * hour}, "Europe/Berlin", "2040-12-31 23:30", "[01-01 00:00 6h0m0s]"},
			{window{Size: hour}, "Australia/Lord_Howe", "2024-04-06 15:10", "[04-07 01:00 1h30m0s]"},
			{window{Size: 12 * hour}, "Pacific/Apia", "2011-12-30 09:59", "[12-29 12:00 12h0m0s]"},
			{window{Months: 1}, "America/Asuncion", "2023-10-01 04:00", "[10-01 01:00 743h0m0s]"},
			{window{Months: 1}, "UTC", "2024-02-29 23:59", "[02-01 00:00 696h0m0s]"},
			{window{Months: 3}, "UTC", "1969-11-15 00:00", "[10-01 00:00 2208h0m0s]"},
		} {
			w := c.window
			w.Name, w.Location = fmt.Sprint(i), kit.Must(time.LoadLocation(c.zone))(r)
			var got []string
			p.mustUpdate(func(tx *state.Tx) {
				w.Add(tx, "", kit.Must(time.Parse("2006-01-02 15:04", c.at))(r), func(*int64) {})
				for open := range w.Scan(tx, state.Range{}) {
					got = append(got, fmt.Sprint(open.Start.Format("01-02 15:04 "), open.End.Sub(open.Start)))
				}
			})
			kit.Eq(r, c.zone+" at "+c.at, fmt.Sprint(got), c.want)
		}
	})
}

func TestSessionsThatMayOutlastTheirDay(t *testing.T) {
	onEngine(t, func(r *rig) {
		sessions := state.Window[int64]{Name: "sessions", Gap: time.Minute, Merge: func(a, b int64) int64 { return a + b }}
		r.sendAt("a", 1, yesterday)
		for warnings, grace := range []time.Duration{time.Hour, 0} {
			r.config.Name = fmt.Sprint("p", warnings)
			r.start(rollingUp(func(string, sum) {}, sessions, state.Window[int64]{Name: "days", Size: day, Grace: grace})).drain()
			kit.Eq(r, "warnings", r.log.Count("the longest session"), warnings)
		}
	})
}

// The machine's zone has one name everywhere, so only the open windows show that it has changed.
func TestAnotherLocalZone(t *testing.T) {
	everywhere(t, func(r *rig) {
		start := func(name string, hours int) *instance {
			return r.start(windowing(state.Window[int64]{Name: "days", Size: day, Location: time.FixedZone(name, hours*3600)}))
		}
		count := func(name string, hours int) {
			in := start(name, hours)
			kit.Check(r, in.Wait(r.Context(), r.send("ann", 1)))
			in.stop()
		}
		count("Local", 1)
		count("Local", 1)
		kit.Says(r, start("Local", 0).wait(), stream.ErrInvalidConfig, `does not fit its Location "Local"`)
		kit.Says(r, start("Europe/London", 0).wait(), stream.ErrInvalidConfig, "Location Local are open")
		count("Europe/Berlin", 1) // the way out that the error names

		in := start("Europe/Berlin", 2) // a new law stops no processor
		in.drain()
		kit.Eq(r, "warnings", r.log.Count("whose rules have changed"), 1)
		kit.Eq(r, "results", len(r.read(out.Topic)), 1)
		kit.Eq(r, "billed", r.billed(), 3)
	})
}
