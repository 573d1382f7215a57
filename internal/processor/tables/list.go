package tables

import (
	"cmp"
	"container/heap"
	"fmt"
	"slices"
	"strings"

	"github.com/runnelmq/runnel/internal/base/sabotage"
	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/processor/cache"
	"github.com/runnelmq/runnel/internal/processor/form"
	"github.com/runnelmq/runnel/stream"
)

// A list reads leastAhead due keys from the cache at first, and twice as many each time, up to maxAhead.
const (
	leastAhead = 4
	maxAhead   = 256
)

// list yields the due keys of one name of windows or timers, or of all tables, in the order of their times.
//
// It merges those of the cache with those that the last two batches have added. A due key that has been removed stays until it is the
// first, and its entry then shows that it is gone.
type list struct {
	name    string   // see form.ListOf
	handler *Handled // nil for the tables, and for a name without one
	grace   int64    // by which its entries are due later than they are listed, in ms

	// ahead is sorted, and has the due keys of the cache that come before rest.
	ahead    []listed
	rest     cache.Span
	nextRead int // how many

	open, sealed listedHeap // added by these batches

	// head is the earliest due key, if no call has changed the list since it was found.
	head    DueKey
	hasHead bool

	isReported bool // as being due without a handler
}

// listed is a due key in memory.
type listed struct {
	at   int64
	key  string // of its entry
	slot *slot  // of its entry; for a due key from the cache, nil until it is needed
}

func compareListed(a, b listed) int {
	if a.at != b.at {
		return cmp.Compare(a.at, b.at)
	}
	return strings.Compare(a.key, b.key)
}

func newList(name string, handler *Handled) *list {
	l := &list{name: name, handler: handler, nextRead: leastAhead}
	l.rest = l.span()
	if handler != nil {
		l.grace = handler.Grace.Milliseconds()
	}
	if sabotage.On(sabotage.TimerGraceIgnored) && handler != nil && handler.Kind == form.KindTimer {
		l.grace = 0
	}
	return l
}

func (l *list) span() cache.Span { return cache.Prefixed(form.KindDueKey.Prefix() + l.name) }

// matchesSlot reports whether a due key is that of the value in its slot.
func (l *list) matchesSlot(item listed) bool {
	return item.slot != nil && listedAsOf(item.key, item.slot.value) == listedAs{item.at, l.name == form.WallList}
}

// exists reports whether a due key from the cache is still that of its entry.
func (l *list) exists(w *workspace, item *listed) (_ bool, err error) {
	if l.matchesSlot(*item) {
		return true, nil
	}
	item.slot, err = w.find(item.key) // the last one may have been evicted
	if err != nil || l.matchesSlot(*item) {
		return err == nil, err
	}
	return false, l.checkRemoved(w, *item)
}

// checkRemoved returns an error if the cache has a due key, and no entry to which it belongs.
func (l *list) checkRemoved(w *workspace, item listed) error {
	if w.isPending(item.slot) {
		return nil
	}
	stored, err := w.getCached(form.DueKey(l.name, item.key, item.at))
	if stored == nil {
		return err
	}
	return fmt.Errorf("%w: the state lists the %s for %s, and has no such entry", stream.ErrCorrupt, kafka.PrivateKey(item.key),
		form.FormatTime(item.at))
}

// first returns the earliest due key. Its time is form.Never if there is none.
func (l *list) first(w *workspace) (_ DueKey, err error) {
	if !l.hasHead {
		l.head, err = l.findFirst(w)
		l.hasHead = err == nil
	}
	return l.head, err
}

func (l *list) findFirst(w *workspace) (DueKey, error) {
	first, err := l.firstStored(w)
	if err != nil {
		return DueKey{}, err
	}
	for _, added := range [...]*listedHeap{&l.sealed, &l.open} {
		if item := l.firstAdded(added); compareListed(item, first) < 0 {
			first = item
		}
	}
	if first.at == form.Never {
		return DueKey{At: form.Never}, nil
	}
	return DueKey{l, first.key, first.at + l.grace}, nil
}

// firstAdded needs no read, since the slots of the last two batches keep their values.
func (l *list) firstAdded(added *listedHeap) listed {
	for ; len(*added) > 0; heap.Pop(added) {
		if l.matchesSlot((*added)[0]) {
			return (*added)[0]
		}
	}
	return listed{at: form.Never}
}

func (l *list) firstStored(w *workspace) (listed, error) {
	for len(l.ahead) > 0 || !l.rest.IsEmpty() {
		if len(l.ahead) == 0 {
			if err := l.readAhead(w); err != nil {
				return listed{}, err
			}
			continue
		}
		if exists, err := l.exists(w, &l.ahead[0]); exists || err != nil {
			return l.ahead[0], err
		}
		l.ahead = l.ahead[1:]
	}
	return listed{at: form.Never}, nil
}

func (l *list) readAhead(w *workspace) (err error) {
	items, rest, err := readDueKeys(w, l.rest, l.nextRead)
	if err == nil {
		l.ahead = items
		l.rest = rest
		l.nextRead = min(2*l.nextRead, maxAhead)
	}
	return err
}

// readDueKeys returns the first due keys that the cache has in a span, and the rest of the span.
func readDueKeys(w *workspace, span cache.Span, limit int) (items []listed, rest cache.Span, _ error) {
	pairs, rest, err := w.scanCache(span, limit)
	items = make([]listed, len(pairs))
	for i, p := range pairs {
		_, at, key, ok := form.SplitDueKey(p.Key)
		if !ok {
			return nil, rest, errNoDueKey(p.Key)
		}
		items[i] = listed{at: at, key: key}
	}
	return items, rest, err
}

func errNoDueKey(key string) error {
	return fmt.Errorf("%w: the state has the %s, which is not a due key", stream.ErrCorrupt, kafka.PrivateKey(key))
}

// last returns the time of the latest due key, or form.None.
func (l *list) last(w *workspace) (int64, error) {
	last := form.None
	for _, item := range slices.Concat(l.sealed, l.open) {
		if l.matchesSlot(item) {
			last = max(last, item.at+l.grace)
		}
	}
	span := l.span()
	for span.IsBackward = true; !span.IsEmpty(); {
		items, rest, err := readDueKeys(w, span, maxAhead)
		if err != nil {
			return 0, err
		}
		for _, item := range items {
			if exists, err := l.exists(w, &item); exists || err != nil {
				return max(last, item.at+l.grace), err
			}
		}
		span = rest
	}
	return last, nil
}

// seal forgets what the sealed batch has added, since the cache has that by now. So the cache is read again from there on.
func (l *list) seal(w *workspace) {
	if first := l.firstAdded(&l.sealed); first.at != form.Never {
		l.rewind(first)
	}
	l.sealed, l.open = l.open, emptied(l.sealed, w.keys)
}

func (l *list) rewind(to listed) {
	key := form.DueKey(l.name, to.key, to.at)
	if l.rest.Contains(key) {
		return
	}
	earlier, _ := slices.BinarySearchFunc(l.ahead, to, compareListed)
	l.ahead = l.ahead[:earlier]
	l.rest = cache.Span{From: key, To: l.span().To}
	l.nextRead = leastAhead
}

// listedHeap implements heap.Interface, with the earliest due key first. No element passes through the interface, which would
// allocate it.
type listedHeap []listed

func (h *listedHeap) add(item listed) {
	*h = append(*h, item)
	heap.Fix(h, len(*h)-1)
}

func (h *listedHeap) Len() int           { return len(*h) }
func (h *listedHeap) Less(i, k int) bool { return compareListed((*h)[i], (*h)[k]) < 0 }
func (h *listedHeap) Swap(i, k int)      { (*h)[i], (*h)[k] = (*h)[k], (*h)[i] }
func (h *listedHeap) Push(item any)      { *h = append(*h, item.(listed)) }

// Pop drops the last element.
func (h *listedHeap) Pop() any {
	*h = slices.Delete(*h, len(*h)-1, len(*h))
	return nil
}
