package nexmark

import (
	"time"

	"github.com/runnelmq/runnel/stream/state"
)

// Counts has a count for all prices, and one each for low, middle and high prices.
type Counts struct {
	All    int64
	ByBand [3]int64
}

// Band returns the index of the bid's price in Counts.ByBand.
func (b Bid) Band() int {
	switch {
	case b.Price < 10_000:
		return 0
	case b.Price < 1_000_000:
		return 1
	}
	return 2
}

// Day returns the date of the bid in UTC.
func (b Bid) Day() string { return time.UnixMilli(b.At).UTC().Format(time.DateOnly) }

// Traffic counts the bids of a day, and their distinct bidders and auctions.
type Traffic struct {
	Day                     string
	Bids, Bidders, Auctions Counts
}

var (
	// TrafficByDay is the result of Q15.
	TrafficByDay = state.Table[Traffic]{Name: "traffic"}

	// These have a key for each day and id, with a bit for each band in which the id was seen. A set of ids within Traffic would be
	// decoded and encoded for each bid.
	seenBidders  = state.Table[uint8]{Name: "seen-bidders", Keep: 24 * time.Hour}
	seenAuctions = state.Table[uint8]{Name: "seen-auctions", Keep: 24 * time.Hour}
)

// Q15 keeps the traffic of each day.
func Q15(p *state.Processor) {
	handleBids(p, func(tx *state.Tx, bid Bid, _ time.Time) {
		day, band := bid.Day(), bid.Band()
		traffic, _ := TrafficByDay.Get(tx, day)
		traffic.Day = day
		traffic.Bids.All++
		traffic.Bids.ByBand[band]++
		countOnce(tx, seenBidders, state.Key(day, state.Number(bid.Bidder)), band, &traffic.Bidders)
		countOnce(tx, seenAuctions, state.Key(day, state.Number(bid.Auction)), band, &traffic.Auctions)
		TrafficByDay.Put(tx, day, traffic)
	})
}

// countOnce adds a key to those counts that do not have it yet.
func countOnce(tx *state.Tx, seen state.Table[uint8], key string, band int, counts *Counts) {
	bands, isKnown := seen.Get(tx, key)
	if !isKnown {
		counts.All++
	}
	if bit := uint8(1) << band; bands&bit == 0 {
		counts.ByBand[band]++
		seen.Put(tx, key, bands|bit)
	}
}

// Prices sums up the bids for an auction on one day.
type Prices struct {
	Auction                int64
	Day                    string
	Bids                   Counts
	Min, Max, Sum, Average int64
}

// PricesByAuction is the result of Q17, by auction and day.
var PricesByAuction = state.Table[Prices]{Name: "prices"}

// Q17 keeps the statistics of each auction and day.
func Q17(p *state.Processor) {
	handleBids(p, func(tx *state.Tx, bid Bid, _ time.Time) {
		key := state.Key(state.Number(bid.Auction), bid.Day())
		prices, isKnown := PricesByAuction.Get(tx, key)
		if !isKnown {
			prices = Prices{Auction: bid.Auction, Day: bid.Day(), Min: bid.Price}
		}
		prices.Bids.All++
		prices.Bids.ByBand[bid.Band()]++
		prices.Min = min(prices.Min, bid.Price)
		prices.Max = max(prices.Max, bid.Price)
		prices.Sum += bid.Price
		prices.Average = prices.Sum / prices.Bids.All
		PricesByAuction.Put(tx, key, prices)
	})
}
