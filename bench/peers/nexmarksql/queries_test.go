package nexmarksql

import (
	"database/sql"
	"math"
	"slices"
	"testing"

	_ "modernc.org/sqlite"

	"github.com/runnelmq/runnel/bench/internal/auctions"
	"github.com/runnelmq/runnel/bench/internal/catalog"
	"github.com/runnelmq/runnel/bench/nexmark"
	"github.com/runnelmq/runnel/bench/systems/runnelnexmark"
	"github.com/runnelmq/runnel/internal/storage/vfs"
	"github.com/runnelmq/runnel/internal/test/kit"
)

// coarseEvents stretches the times, so that few events fill many windows, end sessions and pass midnight. It rounds the prices, so that
// bids tie and lie on the limits of the bands.
func coarseEvents() []nexmark.Event {
	stretch := func(at *int64) { *at = auctions.FirstTime + (*at-auctions.FirstTime)*500 }
	events := slices.Collect(auctions.Events(6000))
	for _, e := range events {
		switch {
		case e.Person != nil:
			stretch(&e.Person.At)
		case e.Auction != nil:
			stretch(&e.Auction.At)
			stretch(&e.Auction.Expires)
		default:
			stretch(&e.Bid.At)
			e.Bid.Price = int64(math.Pow10(int(math.Log10(float64(e.Bid.Price)))))
		}
	}
	// The last bids share the lead in their windows.
	at := events[len(events)-1].Bid.At + 10_000
	return append(events,
		nexmark.Event{Bid: &nexmark.Bid{Auction: 1000, Price: 100, At: at}},
		nexmark.Event{Bid: &nexmark.Bid{Auction: 1001, Price: 100, At: at}},
	)
}

// Each query gives the rows of its SQL, both in a processor and in the benchmark's verifier.
func TestQueries(t *testing.T) {
	events := coarseEvents()
	vfs.SkipSyncs(kit.PlainForm())
	db := load(t, events)
	for _, row := range catalog.Rows(catalog.Sizes{}) {
		if !row.IsNexmark() {
			continue
		}
		t.Run(row.Name, func(t *testing.T) {
			want := selectAll(t, db, queries[row.Query])
			t.Log(want.Rows, "rows")
			kit.Eq(t, "there are several rows", want.Rows > 1, true)
			var got auctions.Results
			kit.Must(runnelnexmark.Run(t.Context(), t.TempDir(), row.Query, slices.Values(events), &got))(t)
			kit.Eq(t, "the processor's results", got, want)
			kit.Check(t, want.Verify(row.Query, slices.Values(events)))
		})
	}
}

func load(t *testing.T, events []nexmark.Event) *sql.DB {
	db := kit.Must(sql.Open("sqlite", ":memory:"))(t)
	t.Cleanup(func() { kit.Check(t, db.Close()) })
	db.SetMaxOpenConns(1) // each connection would have a database of its own
	kit.Must(db.Exec("create table events (event text)"))(t)
	for _, e := range events {
		kit.Must(db.Exec("insert into events values (?)", string(auctions.JSON(e))))(t)
	}
	kit.Must(db.Exec(schema))(t)
	return db
}

func selectAll(t *testing.T, db *sql.DB, query string) (results auctions.Results) {
	rows := kit.Must(db.Query(query))(t)
	defer rows.Close()
	for rows.Next() {
		var row []byte
		kit.Check(t, rows.Scan(&row))
		results.AddJSON(row)
	}
	kit.Check(t, rows.Err())
	return results
}

// The generator has Nexmark's proportions.
func TestProportions(t *testing.T) {
	db := load(t, slices.Collect(auctions.Events(10_000)))
	for query, want := range map[string]float64{
		"count(*) from person":                  200,
		"count(*) from auction":                 600,
		"count(*) from bid":                     9200,
		"max(at) - min(at) from bid":            1000,
		"avg(seller % 100 = 0) from auction":    0.75,
		"avg(bidder % 100 = 1) from bid":        0.75,
		"avg(auction % 100 = 0) from bid":       0.5,
		"avg(price < 10000) from bid":           1.0 / 3,
		"avg(expires - at) from auction":        167,
		"avg(length(extra)) + 4 * 8 from bid":   100,
		"avg(length(event)) from events":        280,
		"count(distinct category) from auction": 5,
	} {
		var got float64
		kit.Check(t, db.QueryRow("select "+query).Scan(&got))
		if math.Abs(got/want-1) > 0.05 {
			t.Errorf("%s is %.3g, and should be about %.3g", query, got, want)
		}
	}
}
