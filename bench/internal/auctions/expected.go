package auctions

import (
	"cmp"
	"iter"
	"slices"

	"github.com/runnelmq/runnel/bench/nexmark"
)

// The windows of the queries, in ms.
const period, step = 10_000, 2000

type bid = *nexmark.Bid

// A batch computes a query from all events at once.
type batch struct {
	persons  map[int64]*nexmark.Person
	auctions map[int64]*nexmark.Auction
	bids     []bid
	results  Results
}

// Expected returns the results of the query with that number, which it computes without a processor.
func Expected(query int, events iter.Seq[nexmark.Event]) Results {
	b := &batch{persons: map[int64]*nexmark.Person{}, auctions: map[int64]*nexmark.Auction{}}
	for e := range events {
		switch {
		case e.Person != nil:
			b.persons[e.Person.ID] = e.Person
		case e.Auction != nil:
			b.auctions[e.Auction.ID] = e.Auction
		default:
			b.bids = append(b.bids, e.Bid)
		}
	}
	queries := map[int]func(){
		1: b.q1, 2: b.q2, 3: b.q3, 4: b.q4, 5: b.q5, 7: b.q7, 8: b.q8, 9: b.q9,
		11: b.q11, 15: b.q15, 17: b.q17, 18: b.q18, 19: b.q19, 20: b.q20,
	}
	queries[query]()
	return b.results
}

// group keeps the order of the bids within each group.
func group[K comparable](bids []bid, keyOf func(bid) K) map[K][]bid {
	groups := map[K][]bid{}
	for _, one := range bids {
		key := keyOf(one)
		groups[key] = append(groups[key], one)
	}
	return groups
}

func auctionOf(b bid) int64 { return b.Auction }
func bidderOf(b bid) int64  { return b.Bidder }
func byPrice(a, b bid) int  { return cmp.Compare(a.Price, b.Price) }

func sumOfPrices(bids []bid) (sum int64) {
	for _, one := range bids {
		sum += one.Price
	}
	return sum
}

func countBids(bids []bid) nexmark.Counts {
	counts := nexmark.Counts{All: int64(len(bids))}
	for _, one := range bids {
		counts.ByBand[one.Band()]++
	}
	return counts
}

func countDistinct(bids []bid, idOf func(bid) int64) nexmark.Counts {
	counts := nexmark.Counts{All: int64(len(group(bids, idOf)))}
	for band, inBand := range group(bids, bid.Band) {
		counts.ByBand[band] = int64(len(group(inBand, idOf)))
	}
	return counts
}

func offerOf(b bid, price int64) nexmark.Offer {
	return nexmark.Offer{Auction: b.Auction, Bidder: b.Bidder, Price: price, At: b.At, Extra: b.Extra}
}

func (b *batch) winners() (winners []bid) {
	inTime := slices.DeleteFunc(slices.Clone(b.bids), func(one bid) bool {
		a := b.auctions[one.Auction]
		return a == nil || one.At < a.At || one.At > a.Expires
	})
	for _, bids := range group(inTime, auctionOf) {
		winners = append(winners, slices.MaxFunc(bids, byPrice))
	}
	return winners
}

func (b *batch) q1() {
	for _, one := range b.bids {
		b.results.Add(offerOf(one, one.Price*908/1000))
	}
}

func (b *batch) q2() {
	for _, one := range b.bids {
		if one.Auction%123 == 0 {
			b.results.Add(nexmark.Quote{Auction: one.Auction, Price: one.Price})
		}
	}
}

func (b *batch) q3() {
	for _, a := range b.auctions {
		if p := b.persons[a.Seller]; p != nil && a.Category == firstCategory && slices.Contains([]string{"OR", "ID", "CA"}, p.State) {
			b.results.Add(nexmark.LocalItem{Seller: nexmark.Seller{Name: p.Name, City: p.City, State: p.State}, Auction: a.ID})
		}
	}
}

func (b *batch) q4() {
	for category, bids := range group(b.winners(), func(one bid) int64 { return b.auctions[one.Auction].Category }) {
		count, sum := int64(len(bids)), sumOfPrices(bids)
		b.results.Add(nexmark.Sales{Category: category, Count: count, Sum: sum, Average: sum / count})
	}
}

func (b *batch) q5() {
	type window struct{ end, auction int64 }
	counts := map[window]int64{}
	for _, one := range b.bids {
		for end := one.At - one.At%step + step; end <= one.At+period; end += step {
			counts[window{end, one.Auction}]++
		}
	}
	most := map[int64]int64{}
	for w, count := range counts {
		most[w.end] = max(most[w.end], count)
	}
	for w, count := range counts {
		if count == most[w.end] {
			b.results.Add(nexmark.HotItem{End: w.end, Auction: w.auction, Bids: count})
		}
	}
}

func (b *batch) q7() {
	for _, bids := range group(b.bids, func(one bid) int64 { return one.At / period }) {
		highest := slices.MaxFunc(bids, byPrice).Price
		for _, one := range bids {
			if one.Price == highest {
				b.results.Add(offerOf(one, highest))
			}
		}
	}
}

func (b *batch) q8() {
	sellers := map[*nexmark.Person]bool{}
	for _, a := range b.auctions {
		if p := b.persons[a.Seller]; p != nil && p.At/period == a.At/period {
			sellers[p] = true
		}
	}
	for p := range sellers {
		b.results.Add(nexmark.NewSeller{Person: p.ID, Name: p.Name, Start: p.At - p.At%period})
	}
}

func (b *batch) q9() {
	for _, winner := range b.winners() {
		b.results.Add(nexmark.AuctionBid{Auction: *b.auctions[winner.Auction], Bid: *winner})
	}
}

func (b *batch) q11() {
	for bidder, bids := range group(b.bids, bidderOf) {
		first := 0
		for i, one := range bids {
			if end := one.At + period; i == len(bids)-1 || bids[i+1].At >= end {
				b.results.Add(nexmark.Session{Bidder: bidder, Bids: int64(i + 1 - first), Start: bids[first].At, End: end})
				first = i + 1
			}
		}
	}
}

func (b *batch) q15() {
	for day, bids := range group(b.bids, bid.Day) {
		b.results.Add(nexmark.Traffic{
			Day: day, Bids: countBids(bids), Bidders: countDistinct(bids, bidderOf), Auctions: countDistinct(bids, auctionOf),
		})
	}
}

func (b *batch) q17() {
	for day, ofDay := range group(b.bids, bid.Day) {
		for auction, bids := range group(ofDay, auctionOf) {
			sum := sumOfPrices(bids)
			b.results.Add(nexmark.Prices{
				Auction: auction, Day: day, Bids: countBids(bids), Sum: sum, Average: sum / int64(len(bids)),
				Min: slices.MinFunc(bids, byPrice).Price, Max: slices.MaxFunc(bids, byPrice).Price,
			})
		}
	}
}

func (b *batch) q18() {
	for _, bids := range group(b.bids, func(one bid) [2]int64 { return [2]int64{one.Auction, one.Bidder} }) {
		b.results.Add(bids[len(bids)-1])
	}
}

// RankedBid is a row of the results of Q19. The highest bid of an auction has the rank 1.
type RankedBid struct {
	Rank int
	Bid  nexmark.Bid
}

func (b *batch) q19() {
	for _, bids := range group(b.bids, auctionOf) {
		slices.SortStableFunc(bids, func(x, y bid) int { return byPrice(y, x) })
		for i, one := range bids[:min(len(bids), 10)] {
			b.results.Add(RankedBid{i + 1, *one})
		}
	}
}

func (b *batch) q20() {
	for _, one := range b.bids {
		if a := b.auctions[one.Auction]; a != nil && a.Category == firstCategory {
			b.results.Add(nexmark.AuctionBid{Auction: *a, Bid: *one})
		}
	}
}
