package nexmark

import (
	"context"
	"time"

	"github.com/runnelmq/runnel/stream/state"
)

// All three are by auction. Most bids lose, and read only the price.
var (
	priceToBeat = state.Table[int64]{Name: "price-to-beat"} // only while the auction is open
	leadingBids = state.Table[Bid]{Name: "leading-bids"}
	closings    = state.Timer[Auction]{Name: "closings"}
)

// handleWinners calls fn when an auction with bids has closed. The first of its highest bids wins.
func handleWinners(p *state.Processor, fn func(tx *state.Tx, auction Auction, winner Bid)) {
	Events.Handle(p, func(_ context.Context, tx *state.Tx, r state.Record[Event]) error {
		switch auction, bid := r.Value.Auction, r.Value.Bid; {
		case auction != nil:
			id := state.Number(auction.ID)
			priceToBeat.Put(tx, id, 0)
			// A timer fires before the records of its own time, and a bid at Expires still counts.
			closings.Set(tx, id, time.UnixMilli(auction.Expires+1), *auction)
		case bid != nil:
			id := state.Number(bid.Auction)
			if price, isOpen := priceToBeat.Get(tx, id); isOpen && bid.Price > price {
				priceToBeat.Put(tx, id, bid.Price)
				leadingBids.Put(tx, id, *bid)
			}
		}
		return nil
	})
	closings.Handle(p, func(_ context.Context, tx *state.Tx, due state.Due[Auction]) error {
		priceToBeat.Delete(tx, due.Key)
		if winner, isSold := leadingBids.Get(tx, due.Key); isSold {
			leadingBids.Delete(tx, due.Key)
			fn(tx, due.Value, winner)
		}
		return nil
	})
}

// Sales sums up the winning prices of a category.
type Sales struct{ Category, Count, Sum, Average int64 }

// SalesByCategory is the result of Q4.
var SalesByCategory = state.Table[Sales]{Name: "sales"}

// Q4 keeps the average winning price of each category.
func Q4(p *state.Processor) {
	handleWinners(p, func(tx *state.Tx, auction Auction, winner Bid) {
		key := state.Number(auction.Category)
		sales, _ := SalesByCategory.Get(tx, key)
		sales.Category = auction.Category
		sales.Count++
		sales.Sum += winner.Price
		sales.Average = sales.Sum / sales.Count
		SalesByCategory.Put(tx, key, sales)
	})
}

// Q9 reports each auction with its winning bid.
func Q9(p *state.Processor) {
	handleWinners(p, func(tx *state.Tx, auction Auction, winner Bid) {
		auctionBids.Produce(tx, "", AuctionBid{auction, winner})
	})
}
