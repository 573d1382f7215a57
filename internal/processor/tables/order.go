package tables

import (
	"slices"

	"github.com/runnelmq/runnel/internal/base/sabotage"
	"github.com/runnelmq/runnel/internal/processor/cache"
	"github.com/runnelmq/runnel/internal/processor/form"
)

const (
	// maxOrders is how many collections get orders of their own. The others share one for each kind.
	maxOrders = 16
	// An order is dropped after maxUnscanned changes without a scan, since a new one costs no more than they do.
	maxUnscanned = 20_000
	// maxKnownBytes bounds the known spans of an order.
	maxKnownBytes = 2 << 20
	// leastLoad is how many pairs of a span are loaded at least. Another seek would cost more than they do.
	leastLoad = 8
)

// order sorts the slots of a collection that is scanned. It remembers which spans it has read from the cache. So a scan that is
// repeated stays in memory, and meets no key that was deleted.
type order struct {
	domain cache.Span
	// sorted has only slots with values: all in known, and all that the cache may lack.
	sorted    sortedSlots
	known     spanSet
	unscanned int // changes since the last scan
}

// sortedSlots and spanSet are B-trees. The interfaces keep their generic methods from being compiled again in the packages of users.
type (
	sortedSlots interface {
		// update adds a slot that has a value, and removes one that has none.
		update(s *slot)
		// list returns the first pairs of a span.
		list(span cache.Span, limit int) []cache.Pair
	}
	spanSet interface {
		Add(span cache.Span)
		Lead(span cache.Span) (part cache.Span, isInside bool)
		Bytes() int
	}
)

// orderOf returns an order for a span within one kind.
func (w *workspace) orderOf(span cache.Span) *order {
	w.dropOrders(func(o *order) bool { return o.known.Bytes() > maxKnownBytes })
	for _, o := range w.orders {
		if o.domain.Covers(span) {
			return o
		}
	}

	o := &order{
		domain: cache.Prefixed(form.CollectionOf(span.From)),
		sorted: newSlotTree(),
		known:  new(cache.SpanSet),
	}
	if !o.domain.Covers(span) || len(w.orders) >= maxOrders {
		o.domain = cache.Prefixed(form.KindOf(span.From).Prefix())
	}
	w.eachPending(func(key string, s *slot) {
		if o.domain.Contains(key) && !sabotage.On(sabotage.ScanMissesBatch) {
			o.sorted.update(s)
		}
	})
	w.orders = append(w.orders, o)
	return o
}

func (w *workspace) dropOrders(isUnwanted func(*order) bool) {
	w.orders = slices.DeleteFunc(w.orders, isUnwanted)
}

// reorder tells the orders that a slot has got or lost its value.
func (w *workspace) reorder(s *slot) {
	for _, o := range w.orders {
		if o.domain.Contains(s.key) {
			o.unscanned++
			o.sorted.update(s)
		}
	}
}

// Scan implements cache.Reader, for a span within one kind. The caller must not change the values.
func (w *workspace) Scan(span cache.Span, limit int) (pairs []cache.Pair, rest cache.Span, _ error) {
	if span.IsEmpty() {
		return nil, span, nil
	}
	w.evictIfFull()
	o := w.orderOf(span)
	o.unscanned = 0
	part, isKnown := o.known.Lead(span)
	if !isKnown {
		if err := w.learn(o, part, limit); err != nil {
			return nil, rest, err
		}
		part, _ = o.known.Lead(span)
	}

	pairs = o.sorted.list(part, limit)
	if len(pairs) == limit {
		return pairs, span.After(pairs[limit-1].Key), nil
	}
	return pairs, span.Beyond(part), nil
}

// learn makes the first part of an unknown span known. It also finds the next key behind a short span, since the next scan of a
// session or of a join reaches a little further than the last.
func (w *workspace) learn(o *order, span cache.Span, limit int) error {
	wider, _ := o.known.Lead(cache.Span{From: span.From, To: o.domain.To})
	if !span.IsBackward {
		_, err := w.load(o, wider, span, max(limit, leastLoad))
		return err
	}
	const onlyPairAndNext = 2
	loaded, err := w.load(o, wider, span, onlyPairAndNext)
	span.From = loaded.To
	if err == nil && !span.IsEmpty() {
		_, err = w.load(o, span, span, limit)
	}
	return err
}

// load gives slots to the first pairs that the cache has in a span, up to one that is not wanted. It returns the part of the span
// that is known by that.
func (w *workspace) load(o *order, span, wanted cache.Span, limit int) (loaded cache.Span, err error) {
	rest := span
	for maxBytes := w.bytes + cache.ScanBytes; limit > 0 && !rest.IsEmpty() && w.bytes < maxBytes; limit-- {
		var next []cache.Pair
		if next, rest, err = w.scanCache(rest, 1); err != nil {
			return loaded, err
		}
		if len(next) == 0 {
			break
		}
		p := next[0]
		if !wanted.Contains(p.Key) {
			rest = cache.Span{From: p.Key, To: span.To}
			break
		}
		s := w.slots.get(p.Key)
		if s == nil {
			s = w.addSlot(p.Key, p.Value)
		}
		o.sorted.update(s)
	}
	loaded = span.Before(rest)
	o.known.Add(loaded)
	return loaded, nil
}

// latest returns the value that a scanned key has now, since the loop over it may have changed it.
func (w *workspace) latest(p cache.Pair) []byte {
	if s := w.slotOf(p.Key); s != nil {
		return s.value
	}
	return p.Value
}
