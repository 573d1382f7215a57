package tables

import (
	"cmp"
	"fmt"
	"math"
	"slices"
	"time"

	"github.com/runnelmq/runnel/internal/base/sabotage"
	"github.com/runnelmq/runnel/internal/processor/cache"
	"github.com/runnelmq/runnel/internal/processor/form"
	"github.com/runnelmq/runnel/stream"
)

// listAhead is how many listings a list reads at a time. It keeps at most twice as many.
const listAhead = 256

// list yields the listings of one name of windows or timers, or of all tables, in the order of their times.
type list struct {
	prefix  string
	handler *Handled // nil for the tables, and for a name without one
	grace   int64    // by which its entries are due later than they are listed, in ms

	// ahead is sorted, and has every listing that sorts before rest. It may also have listings that have been removed.
	ahead []string
	rest  cache.Span

	isReported bool // as being due without a handler
}

func newList(prefix string, handler *Handled) *list {
	l := &list{prefix: prefix, handler: handler, rest: cache.Prefixed(prefix)}
	if handler != nil {
		l.grace = handler.Grace.Milliseconds()
	}
	if sabotage.On(sabotage.TimerGraceIgnored) && handler != nil && handler.Kind == form.KindTimer {
		l.grace = 0
	}
	return l
}

// first returns the earliest listing. Its time is form.Never if there is none.
func (l *list) first(w *workspace) (Listing, error) {
	for len(l.ahead) > 0 || !l.rest.IsEmpty() {
		if len(l.ahead) == 0 {
			if err := l.readAhead(w); err != nil {
				return Listing{}, err
			}
			continue
		}
		key := l.ahead[0]
		if value, err := w.peek(key); value != nil || err != nil {
			return Listing{l, key, form.TimeOfListing(l.prefix, key) + l.grace}, err
		}
		l.ahead = l.ahead[1:]
	}
	return Listing{At: form.Never}, nil
}

func (l *list) readAhead(w *workspace) error {
	pairs, rest, err := w.Scan(l.rest, listAhead)
	if err != nil {
		return err
	}
	for _, p := range pairs {
		if _, _, _, ok := form.SplitListingKey(p.Key); !ok {
			return errNoListing(p.Key)
		}
		w.assume(p.Key, p.Value)
		l.ahead = append(l.ahead, p.Key)
	}
	l.rest = rest
	return nil
}

func errNoListing(key string) error {
	return fmt.Errorf("%w: the state has the key %.100q, which is no listing", stream.ErrCorrupt, key)
}

func (l *list) add(key string) {
	if l.rest.Contains(key) {
		return
	}
	at, isKnown := slices.BinarySearch(l.ahead, key)
	if isKnown {
		return
	}
	l.ahead = slices.Insert(l.ahead, at, key)
	if len(l.ahead) > 2*listAhead {
		l.rest = cache.Span{From: l.ahead[listAhead], To: cache.Prefixed(l.prefix).To}
		l.ahead = l.ahead[:listAhead]
	}
}

// Listing says that an entry may be due at a time.
type Listing struct {
	list *list
	key  string
	At   int64 // with the grace of its list
}

// IsWith reports whether two listings have the same name and time.
func (l Listing) IsWith(other Listing) bool {
	return l.list != nil && l.list == other.list && l.At == other.At
}

// dueList knows what falls due next.
type dueList struct {
	work      *workspace
	byPrefix  map[string]*list
	handled   []*list // in the order in which they fire at one time: windows from short to long, and then timers
	expiries  *list   // they come last, so that the other handlers still find the keys
	byWall    *list   // the expiries that go by the wall clock
	unhandled []*list

	earliestAdded int64
}

func listOf(kind form.Kind, name string) string { return form.ListOf(form.Key(kind, name, "")) }

func newDueList(w *workspace, handlers []Handled) (*dueList, error) {
	a := &dueList{work: w, expiries: newList(listOf(form.KindTable, ""), nil), byWall: newList(form.WallList, nil)}
	a.byPrefix = map[string]*list{a.expiries.prefix: a.expiries, a.byWall.prefix: a.byWall}
	for i := range handlers {
		l := newList(listOf(handlers[i].Kind, handlers[i].Name), &handlers[i])
		a.byPrefix[l.prefix] = l
		a.handled = append(a.handled, l)
	}
	slices.SortStableFunc(a.handled, func(l, other *list) int { return cmp.Compare(l.handler.length(), other.handler.length()) })

	// One key of each stored list shows which have no handler.
	for span := cache.Prefixed(form.KindListing.Prefix()); ; {
		key, err := cache.First(w.cache, span)
		if key == "" {
			return a, err
		}
		prefix, _, _, ok := form.SplitListingKey(key)
		if !ok {
			return nil, errNoListing(key)
		}
		a.list(prefix)
		span.From = cache.Prefixed(prefix).To
	}
}

func (h *Handled) length() time.Duration {
	if h.Kind == form.KindTimer {
		return math.MaxInt64
	}
	if sabotage.On(sabotage.LongerWindowFirst) {
		return -h.Window.Size
	}
	return h.Window.length()
}

func (a *dueList) list(prefix string) *list {
	l := a.byPrefix[prefix]
	if l == nil {
		l = newList(prefix, nil)
		a.byPrefix[prefix] = l
		a.unhandled = append(a.unhandled, l)
	}
	return l
}

// unlisted stands for an entry that does not exist.
var unlisted = form.Entry{Due: form.Never, Listed: form.Never}

// relist replaces the listing of a key's old entry by that of its new one. Either may have none.
func (a *dueList) relist(entryKey string, from, to form.Entry) {
	if from.Listed == to.Listed && from.IsByWall == to.IsByWall {
		return
	}
	if from.Listed != form.Never {
		key := form.ListingKey(from.List(entryKey), entryKey, from.Listed)
		a.work.change(a.work.assume(key, form.ListingValue), nil)
	}
	if to.Listed != form.Never {
		l := a.list(to.List(entryKey))
		key := form.ListingKey(l.prefix, entryKey, to.Listed)
		a.work.change(a.work.assume(key, nil), form.ListingValue)
		l.add(key)
		if !to.IsByWall {
			a.earliestAdded = min(a.earliestAdded, to.Listed+l.grace)
		}
	}
}

// Next returns the earliest listing that has a handler as call, and the earliest listing including the tables' expiries as first.
// Windows count only if withWindows is set.
func (s *State) Next(withWindows bool) (call, first Listing, _ error) {
	call.At = form.Never
	for _, l := range s.due.handled {
		if l.handler.Kind == form.KindWindow && !withWindows {
			continue
		}
		own, err := l.first(s.work)
		if err != nil {
			return call, first, err
		}
		if own.At < call.At {
			call = own
		}
	}
	first, err := s.due.expiries.first(s.work)
	if call.At <= first.At || s.IsDraining {
		first = call
	}
	return call, first, err
}

// LastDue returns the time of the latest listing that has a handler, or form.None.
func (s *State) LastDue() (int64, error) {
	last := form.None
	for _, l := range s.due.handled {
		span := cache.Prefixed(l.prefix)
		span.IsBackward = true
		key, err := cache.First(s.work, span)
		if err != nil {
			return 0, err
		}
		if _, at, _, ok := form.SplitListingKey(key); ok {
			last = max(last, at+l.grace)
		}
	}
	return last, nil
}

// NextByWall returns the first listing of a key that expires by the wall clock. Its At is the wall time at which to Take it.
func (s *State) NextByWall() (Listing, error) {
	first, err := s.due.byWall.first(s.work)
	if first.At != form.Never {
		first.At = roundExpiry(first.At)
	}
	return first, err
}

// MayHaveTimers reports false if no timer that has a handler is set.
func (s *State) MayHaveTimers() bool {
	return slices.ContainsFunc(s.due.handled, func(l *list) bool {
		if l.handler.Kind != form.KindTimer {
			return false
		}
		first, err := l.first(s.work)
		return err != nil || first.At != form.Never
	})
}

// MayHaveUnhandled reports false if each window and timer that is listed has a handler.
func (s *State) MayHaveUnhandled() bool {
	return slices.ContainsFunc(s.due.unhandled, func(l *list) bool {
		first, err := l.first(s.work)
		return err != nil || first.At != form.Never
	})
}

// FindUnhandled returns the names without a handler that have something due by now, and the next time at which another such name
// will. It calls report once for each name.
func (s *State) FindUnhandled(now int64, report func(name string)) (names []string, next int64, _ error) {
	next = form.Never
	for _, l := range s.due.unhandled {
		first, err := l.first(s.work)
		if err != nil {
			return nil, 0, err
		}
		if first.At > now {
			next = min(next, first.At)
			continue
		}
		collection := l.prefix[len(form.KindListing.Prefix()):]
		name, _, _ := form.SplitKey(collection)
		names = append(names, name)
		if !l.isReported {
			l.isReported = true
			report(describe(form.KindOf(collection), name))
		}
	}
	return names, next, nil
}

// EarliestAdded returns the earliest time of the listings that have been added since the last call of ForgetAdded.
func (s *State) EarliestAdded() int64 { return s.due.earliestAdded }

// ForgetAdded resets EarliestAdded.
func (s *State) ForgetAdded() { s.due.earliestAdded = form.Never }
