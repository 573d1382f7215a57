package nexmark

import (
	"context"
	"time"

	"github.com/runnelmq/runnel/stream/state"
)

const (
	period = 10 * time.Second
	step   = 2 * time.Second
	// overall is the only key of a window over all auctions.
	overall = "all"
)

// HotItem is the result of Q5.
type HotItem struct{ End, Auction, Bids int64 }

// noGrace closes a window at its end, since the events are in order.
const noGrace = -1

// leaders are the auctions that share the highest count of bids.
type leaders struct {
	Bids     int64
	Auctions []int64
}

var (
	bidsInStep   = state.Window[int64]{Name: "bids-in-step", Size: step, Grace: noGrace} // both by auction
	bidsInPeriod = state.Window[int64]{Name: "bids-in-period", Size: period, Step: step, Grace: noGrace}
	mostBids     = state.Window[leaders]{Name: "most-bids", Size: time.Millisecond, Grace: noGrace} // begins where a period ends
	hotItems     = state.Output[HotItem]{Topic: ResultsTopic}
)

// Q5 reports every 2 s which auctions have had the most bids in the last 10 s. It counts each step first, so that a bid changes one
// window and not five. A window of 1 ms collects the counts of all auctions whose period has just closed.
func Q5(p *state.Processor) {
	handleBids(p, func(tx *state.Tx, bid Bid, at time.Time) {
		bidsInStep.Add(tx, state.Number(bid.Auction), at, func(bids *int64) { *bids++ })
	})
	bidsInStep.Handle(p, func(_ context.Context, tx *state.Tx, w state.Windowed[int64]) error {
		bidsInPeriod.Add(tx, w.Key, w.Start, func(bids *int64) { *bids += w.Value })
		return nil
	})
	bidsInPeriod.Handle(p, func(_ context.Context, tx *state.Tx, w state.Windowed[int64]) error {
		auction, err := idOf(w.Key)
		if err != nil {
			return err
		}
		mostBids.Add(tx, overall, w.End, func(most *leaders) {
			if w.Value > most.Bids {
				*most = leaders{Bids: w.Value}
			}
			if w.Value == most.Bids {
				most.Auctions = append(most.Auctions, auction)
			}
		})
		return nil
	})
	mostBids.Handle(p, func(_ context.Context, tx *state.Tx, w state.Windowed[leaders]) error {
		for _, auction := range w.Value.Auctions {
			hotItems.Produce(tx, "", HotItem{w.Start.UnixMilli(), auction, w.Value.Bids})
		}
		return nil
	})
}

// Most bids lose, and read only the price.
var (
	highestPrice  = state.Window[int64]{Name: "highest-price", Size: period, Grace: noGrace}
	highestOffers = state.Window[[]Offer]{Name: "highest-offers", Size: period, Grace: noGrace}
)

// Q7 reports the bids with the highest price of each 10 s.
func Q7(p *state.Processor) {
	handleBids(p, func(tx *state.Tx, bid Bid, at time.Time) {
		highest, _ := highestPrice.Get(tx, overall, at)
		if bid.Price < highest.Value {
			return
		}
		highestPrice.Add(tx, overall, at, func(price *int64) { *price = bid.Price })
		highestOffers.Add(tx, overall, at, func(tied *[]Offer) {
			if bid.Price > highest.Value {
				*tied = nil
			}
			*tied = append(*tied, Offer{bid.Auction, bid.Bidder, bid.Price, bid.At, bid.Extra})
		})
	})
	highestPrice.Handle(p, nil)
	highestOffers.Handle(p, func(_ context.Context, tx *state.Tx, w state.Windowed[[]Offer]) error {
		for _, offer := range w.Value {
			offers.Produce(tx, "", offer)
		}
		return nil
	})
}

// NewSeller is the result of Q8.
type NewSeller struct {
	Person int64
	Name   string
	Start  int64
}

// activity is what a person has done in one period.
type activity struct {
	Name     string // "" unless the person has registered
	IsSeller bool
}

var (
	activities = state.Window[activity]{Name: "activities", Size: period, Grace: noGrace} // by person
	newSellers = state.Output[NewSeller]{Topic: ResultsTopic}
)

// Q8 reports the persons that have registered and opened an auction in the same 10 s.
func Q8(p *state.Processor) {
	Events.Handle(p, func(_ context.Context, tx *state.Tx, r state.Record[Event]) error {
		switch person, auction := r.Value.Person, r.Value.Auction; {
		case person != nil:
			activities.Add(tx, state.Number(person.ID), r.Time, func(a *activity) { a.Name = person.Name })
		case auction != nil:
			activities.Add(tx, state.Number(auction.Seller), r.Time, func(a *activity) { a.IsSeller = true })
		}
		return nil
	})
	activities.Handle(p, func(_ context.Context, tx *state.Tx, w state.Windowed[activity]) error {
		person, err := idOf(w.Key)
		if err != nil {
			return err
		}
		if w.Value.Name != "" && w.Value.IsSeller {
			newSellers.Produce(tx, "", NewSeller{person, w.Value.Name, w.Start.UnixMilli()})
		}
		return nil
	})
}

// Session is the result of Q11. It ends 10 s after its last bid.
type Session struct{ Bidder, Bids, Start, End int64 }

var (
	bidsInSession = state.Window[int64]{
		Name: "bids-in-session", Gap: period, Grace: noGrace,
		Merge: func(earlier, later int64) int64 { return earlier + later },
	}
	sessions = state.Output[Session]{Topic: ResultsTopic}
)

// Q11 counts the bids in each session of a bidder.
func Q11(p *state.Processor) {
	handleBids(p, func(tx *state.Tx, bid Bid, at time.Time) {
		bidsInSession.Add(tx, state.Number(bid.Bidder), at, func(bids *int64) { *bids++ })
	})
	bidsInSession.Handle(p, func(_ context.Context, tx *state.Tx, w state.Windowed[int64]) error {
		bidder, err := idOf(w.Key)
		if err != nil {
			return err
		}
		sessions.Produce(tx, "", Session{bidder, w.Value, w.Start.UnixMilli(), w.End.UnixMilli()})
		return nil
	})
}
