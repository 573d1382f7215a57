package nexmark

import (
	"context"
	"slices"
	"time"

	"github.com/runnelmq/runnel/stream/state"
)

// LastBids is the result of Q18, by auction and bidder.
var LastBids = state.Table[Bid]{Name: "last-bids"}

// Q18 keeps the last bid of each bidder for each auction. The events are in order, so it need not compare their times.
func Q18(p *state.Processor) {
	handleBids(p, func(tx *state.Tx, bid Bid, _ time.Time) {
		LastBids.Put(tx, state.Key(state.Number(bid.Auction), state.Number(bid.Bidder)), bid)
	})
}

const topSize = 10

var (
	// TopBids is the result of Q19. A Scan under an auction yields its bids by rank: the highest first, and then the earliest.
	TopBids = state.Table[Bid]{Name: "top-bids"}
	// topPrices has the prices of those bids by auction, the lowest first. A bid that is too low reads nothing else.
	topPrices = state.Table[[]int64]{Name: "top-prices"}
)

// Q19 keeps the ten highest bids of each auction.
func Q19(p *state.Processor) {
	Events.Handle(p, func(_ context.Context, tx *state.Tx, r state.Record[Event]) error {
		bid := r.Value.Bid
		if bid == nil {
			return nil
		}
		auction := state.Number(bid.Auction)
		prices, _ := topPrices.Get(tx, auction)
		if len(prices) == topSize {
			if bid.Price <= prices[0] {
				return nil
			}
			prices = prices[1:]
			for last := range TopBids.Scan(tx, state.Under(auction).Reversed()) {
				TopBids.Delete(tx, last)
				break
			}
		}
		prices = append(prices, bid.Price)
		slices.Sort(prices)
		topPrices.Put(tx, auction, prices)
		TopBids.Put(tx, state.Key(auction, state.Number(-bid.Price), state.Number(r.Offset)), *bid)
		return nil
	})
}
