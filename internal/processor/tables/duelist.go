package tables

import (
	"cmp"
	"math"
	"slices"
	"time"

	"github.com/runnelmq/runnel/internal/base/sabotage"
	"github.com/runnelmq/runnel/internal/processor/cache"
	"github.com/runnelmq/runnel/internal/processor/form"
)

// DueKey says that an entry may be due at a time.
type DueKey struct {
	list *list
	key  string // of its entry
	At   int64  // with the grace of its list
}

// IsWith reports whether two due keys have the same name and time.
func (l DueKey) IsWith(other DueKey) bool {
	return l.list != nil && l.list == other.list && l.At == other.At
}

// dueList knows what falls due next.
type dueList struct {
	byName    map[string]*list
	handled   []*list // in the order in which they fire at one time: windows from short to long, and then timers
	expiries  *list   // they come last, so that the other handlers still find the keys
	byWall    *list   // the expiries that go by the wall clock
	unhandled []*list

	earliestAdded int64
}

func listOf(kind form.Kind, name string) string { return form.ListOf(form.Key(kind, name, ""), false) }

func newDueList(w *workspace, handlers []Handled) (*dueList, error) {
	a := &dueList{expiries: newList(listOf(form.KindTable, ""), nil), byWall: newList(form.WallList, nil)}
	a.byName = map[string]*list{a.expiries.name: a.expiries, a.byWall.name: a.byWall}
	for i := range handlers {
		l := newList(listOf(handlers[i].Kind, handlers[i].Name), &handlers[i])
		a.byName[l.name] = l
		a.handled = append(a.handled, l)
	}
	slices.SortStableFunc(a.handled, func(l, other *list) int { return cmp.Compare(l.handler.length(), other.handler.length()) })

	// One key of each stored list shows which have no handler.
	for span := cache.Prefixed(form.KindDueKey.Prefix()); ; {
		key, err := cache.First(w.cache, span)
		if key == "" {
			return a, err
		}
		name, _, _, ok := form.SplitDueKey(key)
		if !ok {
			return nil, errNoDueKey(key)
		}
		span.From = a.list(name).span().To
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

func (a *dueList) list(name string) *list {
	l := a.byName[name]
	if l == nil {
		l = newList(name, nil)
		a.byName[name] = l
		a.unhandled = append(a.unhandled, l)
	}
	return l
}

// unlisted stands for an entry that does not exist.
var unlisted = form.Entry{Due: form.Never, Listed: form.Never}

// noteCall tells the lists of the due keys that a call has changed, given what its slots were before.
func (a *dueList) noteCall(before []slotUndo) {
	for _, u := range before {
		key := u.slot.key
		from, to := listedAsOf(key, u.value), listedAsOf(key, u.slot.value)
		if from == to {
			continue
		}
		if from != notListed {
			a.list(form.ListOf(key, from.isByWall)).hasHead = false
		}
		if to != notListed {
			a.add(u.slot, to)
		}
	}
}

func (a *dueList) add(s *slot, as listedAs) {
	l := a.list(form.ListOf(s.key, as.isByWall))
	l.open.add(listed{as.at, s.key, s})
	if as.at+l.grace <= l.head.At {
		l.hasHead = false
	}
	if !as.isByWall {
		a.earliestAdded = min(a.earliestAdded, as.at+l.grace)
	}
}

// Next returns the earliest due key that has a handler as call, and the earliest due key including the tables' expiries as first.
// Windows count only if withWindows is set.
func (s *State) Next(withWindows bool) (call, first DueKey, _ error) {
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

// LastDue returns the time of the latest due key that has a handler, or form.None.
func (s *State) LastDue() (int64, error) {
	last := form.None
	for _, l := range s.due.handled {
		at, err := l.last(s.work)
		if err != nil {
			return 0, err
		}
		last = max(last, at)
	}
	return last, nil
}

// NextByWall returns the first due key of an entry that expires by the wall clock. Its At is the wall time at which to Take it. With
// awaitsInput, the input that was stored by then must be handled first.
func (s *State) NextByWall() (first DueKey, awaitsInput bool, _ error) {
	first, err := s.due.byWall.first(s.work)
	if first.At == form.Never || err != nil {
		return first, false, err
	}
	stored, err := s.work.peek(first.key)
	entry, _ := form.ParseEntry(stored) // the list has just checked it
	first.At = roundExpiry(min(first.At, entry.Due))
	return first, s.AwaitsInput && entry.Lingers(), err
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
		name, _, _ := form.SplitKey(l.name)
		names = append(names, name)
		if !l.isReported {
			l.isReported = true
			report(describe(form.KindOf(l.name), name))
		}
	}
	return names, next, nil
}

// EarliestAdded returns the earliest time of the due keys that have been added since the last call of ForgetAdded.
func (s *State) EarliestAdded() int64 { return s.due.earliestAdded }

// ForgetAdded resets EarliestAdded.
func (s *State) ForgetAdded() { s.due.earliestAdded = form.Never }
