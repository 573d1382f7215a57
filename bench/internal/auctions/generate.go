// Package auctions generates the events of the rows nexmark/, and checks what a system has made of them.
package auctions

import (
	"fmt"
	"iter"
	"math"
	"math/rand/v2"
	"strconv"

	"github.com/runnelmq/runnel/bench/nexmark"
)

// FirstTime is that of the first event, in ms since 1970. It is a minute before midnight in UTC.
const FirstTime = 1_700_006_340_000

// These are the defaults of Nexmark's generator.
const (
	eventsPerMs = 10

	// A cycle has a person, then the auctions, and then 46 bids.
	eventsPerCycle   = 50
	auctionsPerCycle = 3

	// An event refers to one of the newest ids, or to one of the next few.
	firstID          = 1000
	activePersons    = 1000
	auctionsInFlight = 100
	futureIDs        = 10

	// Every hundredth id is hot until the next such id exists, and gets this share of the references.
	hotEvery        = 100
	hotSellerShare  = 0.75
	hotBidderShare  = 0.75
	hotAuctionShare = 0.5

	// Half of the bids come through a hot channel.
	hotChannels = 4
	channels    = 10_000

	firstCategory = 10
	categories    = 5

	// The average sizes count 8 bytes for a number, and leave out a bid's channel and URL. JSON is longer.
	personBytes  = 200
	auctionBytes = 500
	bidBytes     = 100

	// An auction lasts on average until auctionsInFlight more have begun.
	meanAuctionMs = auctionsInFlight * eventsPerCycle / auctionsPerCycle / eventsPerMs
)

// Half of the places are in the states that Q3 asks for.
var places = []struct{ city, state string }{
	{"Eugene", "OR"}, {"Pocatello", "ID"}, {"Sacramento", "CA"}, {"Tucson", "AZ"}, {"Spokane", "WA"}, {"Laramie", "WY"},
}

type generator struct {
	random            *rand.Rand
	letters           string // all texts are cut from it
	persons, auctions int64  // so far
}

// Events yields the first count events, which are the same in each call.
func Events(count int) iter.Seq[nexmark.Event] {
	return func(yield func(nexmark.Event) bool) {
		g := newGenerator()
		for i := range count {
			if !yield(g.event(i)) {
				return
			}
		}
	}
}

func newGenerator() *generator {
	random := rand.New(rand.NewPCG(1, 2))
	letters := make([]byte, 1<<20)
	for i := range letters {
		letters[i] = 'a' + byte(random.IntN(26))
	}
	return &generator{random: random, letters: string(letters)}
}

func (g *generator) event(i int) nexmark.Event {
	at := FirstTime + int64(i/eventsPerMs)
	switch place := i % eventsPerCycle; {
	case place == 0:
		return nexmark.Event{Person: g.person(at)}
	case place <= auctionsPerCycle:
		return nexmark.Event{Auction: g.auction(at)}
	}
	return nexmark.Event{Bid: g.bid(at)}
}

func (g *generator) person(at int64) *nexmark.Person {
	place := places[g.random.IntN(len(places))]
	p := &nexmark.Person{
		ID:         firstID + g.persons,
		Name:       g.text(4, 6) + " " + g.text(5, 7),
		Email:      g.text(3, 6) + "@example.com",
		CreditCard: fmt.Sprintf("%016d", g.random.Int64N(1e16)),
		City:       place.city,
		State:      place.state,
		At:         at,
	}
	p.Extra = g.padding(personBytes - 8 - len(p.Name+p.Email+p.CreditCard+p.City+p.State))
	g.persons++
	return p
}

func (g *generator) auction(at int64) *nexmark.Auction {
	a := &nexmark.Auction{
		ID:          firstID + g.auctions,
		Item:        g.text(3, 19),
		Description: g.text(3, 99),
		InitialBid:  g.price(),
		Seller:      g.either(hotSellerShare, hotID(g.persons), g.recentID(g.persons, activePersons)),
		Category:    firstCategory + g.random.Int64N(categories),
		At:          at,
		Expires:     at + 1 + g.random.Int64N(2*meanAuctionMs),
	}
	a.Reserve = a.InitialBid + g.price()
	a.Extra = g.padding(auctionBytes - 6*8 - len(a.Item) - len(a.Description))
	g.auctions++
	return a
}

func (g *generator) bid(at int64) *nexmark.Bid {
	channel := g.either(0.5, g.random.Int64N(hotChannels), g.random.Int64N(channels))
	name := "channel-" + strconv.FormatInt(channel, 10)
	hotBidder := hotID(g.persons) + 1 // not the hot seller
	return &nexmark.Bid{
		Auction: g.either(hotAuctionShare, hotID(g.auctions), g.recentID(g.auctions, auctionsInFlight)),
		Bidder:  g.either(hotBidderShare, hotBidder, g.recentID(g.persons, activePersons)),
		Price:   g.price(),
		Channel: name,
		URL:     "https://auctions.example.com/" + g.letters[channel:channel+16] + "?from=" + name,
		At:      at,
		Extra:   g.padding(bidBytes - 4*8),
	}
}

func (g *generator) either(hotShare float64, hot, other int64) int64 {
	if g.random.Float64() < hotShare {
		return hot
	}
	return other
}

func hotID(existing int64) int64 { return firstID + (existing-1)/hotEvery*hotEvery }

func (g *generator) recentID(existing, newest int64) int64 {
	oldest := max(existing-newest, 0)
	return firstID + oldest + g.random.Int64N(existing+futureIDs-oldest)
}

// price is from a dollar to a million dollars, with each order of magnitude as likely as the others.
func (g *generator) price() int64 { return int64(math.Pow(10, 2+6*g.random.Float64())) }

func (g *generator) text(shortest, longest int) string {
	length := shortest + g.random.IntN(longest-shortest+1)
	from := g.random.IntN(len(g.letters) - length)
	return g.letters[from : from+length]
}

func (g *generator) padding(mean int) string { return g.text(mean-mean/5, mean+mean/5) }
