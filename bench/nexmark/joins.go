package nexmark

import (
	"context"

	"github.com/runnelmq/runnel/stream/state"
)

// These joins have no limit in time, so they use tables and not state.Join.

const wantedCategory = 10

// Seller is what Q3 keeps of a person.
type Seller struct{ Name, City, State string }

// LocalItem is the result of Q3.
type LocalItem struct {
	Seller  Seller
	Auction int64
}

var (
	localSellers    = state.Table[Seller]{Name: "local-sellers"}
	waitingAuctions = state.Table[int64]{Name: "waiting-auctions"} // by seller and auction
	localItems      = state.Output[LocalItem]{Topic: ResultsTopic}
)

// Q3 finds the auctions of one category whose sellers live in Oregon, Idaho or California. As in the join of SQL, the auctions of
// other sellers wait for ever. Q20 shows how to avoid that.
func Q3(p *state.Processor) {
	Events.Handle(p, func(_ context.Context, tx *state.Tx, r state.Record[Event]) error {
		switch person, auction := r.Value.Person, r.Value.Auction; {
		case person != nil && (person.State == "OR" || person.State == "ID" || person.State == "CA"):
			id := state.Number(person.ID)
			seller := Seller{person.Name, person.City, person.State}
			localSellers.Put(tx, id, seller)
			for key, waiting := range waitingAuctions.Scan(tx, state.Under(id)) {
				localItems.Produce(tx, "", LocalItem{seller, waiting})
				waitingAuctions.Delete(tx, key)
			}
		case auction != nil && auction.Category == wantedCategory:
			id := state.Number(auction.Seller)
			if seller, isKnown := localSellers.Get(tx, id); isKnown {
				localItems.Produce(tx, "", LocalItem{seller, auction.ID})
			} else {
				waitingAuctions.Put(tx, state.Key(id, state.Number(auction.ID)), auction.ID)
			}
		}
		return nil
	})
}

// AuctionBid is the result of Q9 and of Q20.
type AuctionBid struct {
	Auction Auction
	Bid     Bid
}

var (
	knownAuctions = state.Table[*Auction]{Name: "known-auctions"} // nil for other categories, so that their bids do not wait
	waitingBids   = state.Table[Bid]{Name: "waiting-bids"}        // by auction and offset
	auctionBids   = state.Output[AuctionBid]{Topic: ResultsTopic}
)

// Q20 adds its auction to each bid of one category.
func Q20(p *state.Processor) {
	Events.Handle(p, func(_ context.Context, tx *state.Tx, r state.Record[Event]) error {
		switch auction, bid := r.Value.Auction, r.Value.Bid; {
		case auction != nil:
			id := state.Number(auction.ID)
			var wanted *Auction
			if auction.Category == wantedCategory {
				wanted = auction
			}
			knownAuctions.Put(tx, id, wanted)
			for key, waiting := range waitingBids.Scan(tx, state.Under(id)) {
				if wanted != nil {
					auctionBids.Produce(tx, "", AuctionBid{*wanted, waiting})
				}
				waitingBids.Delete(tx, key)
			}
		case bid != nil:
			id := state.Number(bid.Auction)
			if wanted, isKnown := knownAuctions.Get(tx, id); !isKnown {
				waitingBids.Put(tx, state.Key(id, state.Number(r.Offset)), *bid)
			} else if wanted != nil {
				auctionBids.Produce(tx, "", AuctionBid{*wanted, *bid})
			}
		}
		return nil
	})
}
