package versus

import (
	"slices"

	"github.com/runnelmq/runnel/bench/internal/catalog"
	"github.com/runnelmq/runnel/bench/internal/harness"
)

// These trials are no rows.
const (
	kindFill   catalog.Kind = "fill"   // writes the log that the reading rows share
	kindVictim catalog.Kind = "victim" // writes the log of a catalog.Crash, and is killed meanwhile
)

// A row is a row of the catalog.
type row struct{ catalog.Row }

// allRows returns the rows in the order of the output. Synced rows come first, because that is Runnel's default.
func allRows(o *options) []row {
	var synced, others []row
	for _, r := range catalog.Rows(catalog.Sizes{Records: o.records, Log: int64(o.log), LargeLog: int64(o.largeLog)}) {
		if r.Synced {
			synced = append(synced, row{r})
		} else {
			others = append(others, row{r})
		}
	}
	return append(synced, others...)
}

// takes reports whether a system takes part in the row.
func (r row) takes(s System) bool {
	switch {
	case r.Alone && s.Role != Subject:
		return false
	case r.Suite != "" || s.Suite != "":
		return r.Suite == s.Suite && (s.Only == nil || s.Only(r.Row))
	case r.Kind == catalog.Requests:
		return s.Wire
	case r.Style != "":
		return slices.Contains(s.Styles, r.Style)
	case r.Database != "":
		return s.OpenInDatabase != nil
	case r.OnlyRunnel():
		return s.Role == Subject && !s.Wire && s.Open != nil
	case r.Kind == catalog.Jobs || r.Kind == catalog.IdleJob:
		return (s.OpenQueue != nil || s.Role == Limit) && (s.Only == nil || s.Only(r.Row))
	case (r.Topics || r.Kind == catalog.Crash) && !s.Shares:
		return false
	}
	return s.Open != nil && (s.Only == nil || s.Only(r.Row))
}

// headline returns the figure by which systems are ranked.
func (r row) headline() harness.Metric {
	switch r.Kind {
	case catalog.Scripted:
		return r.Headline
	case catalog.Transit, catalog.GroupTransit, catalog.RoundTrip, catalog.IdleJob:
		return harness.P50
	case catalog.Reopen, catalog.Crash:
		return harness.OpenTime
	case catalog.Embed:
		return harness.BinaryBytes
	case catalog.Random:
		return harness.PerRecord
	}
	if r.Growth() {
		return harness.PerRecord
	}
	return harness.Rate
}
