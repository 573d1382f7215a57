package nexmark

import (
	"context"
	"strconv"
	"time"

	"github.com/runnelmq/runnel/stream/state"
)

// Event has exactly one of its fields. All times are in ms since 1970, and all prices in cents.
type Event struct {
	Person  *Person  `json:",omitempty"`
	Auction *Auction `json:",omitempty"`
	Bid     *Bid     `json:",omitempty"`
}

// Person has registered to sell or to bid.
type Person struct {
	ID                                   int64
	Name, Email, CreditCard, City, State string
	At                                   int64
	Extra                                string // pads the event to Nexmark's size
}

// Auction takes bids from At up to and including Expires. It may come before its seller.
type Auction struct {
	ID                  int64
	Item, Description   string
	InitialBid, Reserve int64
	Seller, Category    int64
	At, Expires         int64
	Extra               string
}

// Bid is an offer. It may come before its auction, and then has an earlier time.
type Bid struct {
	Auction, Bidder, Price int64
	Channel, URL           string
	At                     int64
	Extra                  string
}

// Time returns when the event has happened, or zero if it is empty.
func (e Event) Time() time.Time {
	switch {
	case e.Bid != nil:
		return time.UnixMilli(e.Bid.At)
	case e.Auction != nil:
		return time.UnixMilli(e.Auction.At)
	case e.Person != nil:
		return time.UnixMilli(e.Person.At)
	}
	return time.Time{}
}

// Events is the input of all queries.
var Events = state.Input[Event]{Topic: "events", Time: Event.Time}

// ResultsTopic is the topic of all outputs.
const ResultsTopic = "results"

// handleBids is for the queries that ignore persons and auctions.
func handleBids(p *state.Processor, fn func(tx *state.Tx, bid Bid, at time.Time)) {
	Events.Handle(p, func(_ context.Context, tx *state.Tx, r state.Record[Event]) error {
		if bid := r.Value.Bid; bid != nil {
			fn(tx, *bid, r.Time)
		}
		return nil
	})
}

// idOf undoes state.Number for an id.
func idOf(key string) (int64, error) { return strconv.ParseInt(key, 10, 64) }
