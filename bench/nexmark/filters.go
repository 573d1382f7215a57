package nexmark

import (
	"time"

	"github.com/runnelmq/runnel/stream/state"
)

// Offer is a bid without its origin. It is the result of Q1 and of Q7.
type Offer struct {
	Auction, Bidder, Price, At int64
	Extra                      string
}

var offers = state.Output[Offer]{Topic: ResultsTopic}

// Q1 converts the price of each bid from dollars to euros.
func Q1(p *state.Processor) {
	handleBids(p, func(tx *state.Tx, bid Bid, _ time.Time) {
		offers.Produce(tx, "", Offer{bid.Auction, bid.Bidder, bid.Price * 908 / 1000, bid.At, bid.Extra})
	})
}

// Quote is the result of Q2.
type Quote struct{ Auction, Price int64 }

var quotes = state.Output[Quote]{Topic: ResultsTopic}

// Q2 selects the bids for every 123rd auction.
func Q2(p *state.Processor) {
	handleBids(p, func(tx *state.Tx, bid Bid, _ time.Time) {
		if bid.Auction%123 == 0 {
			quotes.Produce(tx, "", Quote{bid.Auction, bid.Price})
		}
	})
}
