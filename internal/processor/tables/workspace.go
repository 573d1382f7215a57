package tables

import (
	"slices"

	"github.com/runnelmq/runnel/internal/processor/cache"
	"github.com/runnelmq/runnel/internal/processor/form"
)

const (
	// slotBytes is the most that an eviction leaves of the slots, apart from those with changes that the cache does not have yet.
	slotBytes = 28 << 20
	// Slots without a value are dropped when there are more than leastAbsent, and more than of the others. So a small state takes
	// little memory, however many keys come and go.
	leastAbsent = 1024
)

// slot is the present value of a key.
type slot struct {
	key         string
	value       []byte // nil: the key has none; it is replaced, and never changed
	batch       int64  // the last one that changed it, or 0
	change      int32  // its index in workspace.changed, if that batch is the open one
	hash        uint32 // see slotMap
	isHot       bool   // a call has read a value of the key, so it is not one that is only written once
	isTimed     bool   // it was created with a due key, like an id that is kept to find repeats; most such keys are never read
	isCandidate bool   // it is in workspace.candidates
	isInUndo    bool   // the running call has changed it
}

// workspace is the state as calls see it: the cache, with the changes that are not committed yet. It also keeps recent values, so
// that busy keys avoid the cache's slower reads.
type workspace struct {
	cache cache.Cache
	// snapshot serves the reads of the cache until rest is called, which is cheaper than starting each read anew. It may be nil.
	snapshot cache.Snapshot
	keys     int64 // about how many the state has
	filter   keyFilter
	orders   []*order

	slots    slotMap
	last     *slot // the one that was found last, since a write often follows a read; it may be nil
	bytes    int
	share    int // of slotBytes
	maxBytes int // share, except in tests
	absent   int // how many slots have no value
	evictAt  int // bytes
	sweepAt  int // slots without a value
	// candidates has all slots that are not hot, so that an eviction need not look at the others.
	candidates []*slot

	batch        int64       // the number of the open one
	changed      []keyChange // by the open batch
	changedBytes int
	digest       form.Digest // takes the values that changed has replaced out of the last digest
	sealed       []keyChange // changed by the batch before

	undo    []slotUndo // what each slot was before the running call
	atBegin struct {
		digest                form.Digest
		changed, changedBytes int
	}
}

func newWorkspace(c cache.Cache, digest form.Digest) *workspace {
	const firstBatch = 2 // so that batch 0 is never the sealed one
	w := &workspace{cache: c, keys: digest.Keys, slots: newSlotMap(), sweepAt: leastAbsent, batch: firstBatch}
	w.followBudget()
	return w
}

// followBudget adapts the limit to the number of shards that the instance has now.
func (w *workspace) followBudget() {
	if share := w.cache.Budget().Share(slotBytes); share != w.share {
		w.share = share
		w.maxBytes = share
		w.evictAt = share
	}
}

// Get returns the value of a key, or nil. The caller must not change it.
func (w *workspace) Get(key string) ([]byte, error) {
	s, err := w.find(key)
	if err != nil {
		return nil, err
	}
	if s.value != nil {
		s.isHot = true
	}
	return s.value, nil
}

// peek is Get for a read that says nothing about how busy the key is.
func (w *workspace) peek(key string) ([]byte, error) {
	s, err := w.find(key)
	if err != nil {
		return nil, err
	}
	return s.value, nil
}

// inMemory returns the value in a key's slot, or nil if there is none.
func (w *workspace) inMemory(key string) []byte {
	if s := w.slotOf(key); s != nil {
		return s.value
	}
	return nil
}

// intern returns a key as a string. If the key has a slot, that needs no allocation, and the next find no lookup.
func (w *workspace) intern(key []byte) string {
	if w.last == nil || w.last.key != string(key) {
		w.last = w.slots.getBytes(key)
	}
	if w.last == nil {
		return string(key)
	}
	return w.last.key
}

// slotOf returns the slot of a key, or nil.
func (w *workspace) slotOf(key string) *slot {
	if w.last == nil || w.last.key != key {
		w.last = w.slots.get(key)
	}
	return w.last
}

// find returns the slot of a key, and makes one if there is none.
func (w *workspace) find(key string) (*slot, error) {
	if s := w.slotOf(key); s != nil {
		return s, nil
	}
	if w.filter.lacks(key) {
		return w.newSlot(key, nil), nil
	}
	value, err := w.getCached(key)
	if err == nil && value == nil && form.KindOf(key).HasEntries() {
		err = w.noteMiss()
	}
	if err != nil {
		return nil, err
	}
	return w.newSlot(key, value), nil
}

func (w *workspace) takeSnapshot() (err error) {
	if w.snapshot == nil {
		w.snapshot, err = w.cache.Snapshot()
	}
	return err
}

// getCached is Get without the changes that the cache lacks.
func (w *workspace) getCached(key string) ([]byte, error) {
	if err := w.takeSnapshot(); err != nil {
		return nil, err
	}
	return w.snapshot.Get(key)
}

// scanCache is Scan without the changes that the cache lacks.
func (w *workspace) scanCache(span cache.Span, limit int) ([]cache.Pair, cache.Span, error) {
	if err := w.takeSnapshot(); err != nil {
		return nil, span, err
	}
	return w.snapshot.Scan(span, limit)
}

// rest closes the snapshot. Otherwise it would miss the next batch, and keep the cache's old files.
func (w *workspace) rest() {
	if w.snapshot != nil {
		w.snapshot.Close()
		w.snapshot = nil
	}
}

func (w *workspace) newSlot(key string, value []byte) *slot {
	w.evictIfFull()
	return w.addSlot(key, value)
}

// addSlot is newSlot without an eviction.
func (w *workspace) addSlot(key string, value []byte) *slot {
	s := &slot{key: key, value: value}
	if value == nil {
		w.absent++
	}
	w.slots.add(s)
	w.last = s
	w.bytes += cache.PairSize(key, value)
	w.coolDown(s)
	return s
}

func (w *workspace) coolDown(s *slot) {
	s.isHot = false
	if !s.isCandidate {
		s.isCandidate = true
		w.candidates = append(w.candidates, s)
	}
}

// evictIfFull drops the oldest slots that are not hot, the timed ones first, and random others if those are not enough.
func (w *workspace) evictIfFull() {
	if w.absent > w.sweepAt && 2*w.absent > w.slots.count {
		w.evictCandidates(func(s *slot) bool { return s.value == nil })
		w.sweepAt = 2*w.absent + leastAbsent
	}
	if w.bytes < w.evictAt {
		return
	}
	w.evictCandidates(func(s *slot) bool { return s.value == nil || (s.isTimed && w.bytes > w.maxBytes*3/4) })
	if w.bytes > w.maxBytes*7/8 {
		w.evictCandidates(func(*slot) bool { return w.bytes > w.maxBytes*3/4 })
	}
	for tries := 2 * w.slots.count; tries > 0 && w.bytes > w.maxBytes; tries-- {
		if s := w.slots.random(); !s.isCandidate {
			w.evict(s)
		}
	}
	w.evictAt = max(w.maxBytes, w.bytes+w.maxBytes/8)
}

func (w *workspace) evictCandidates(isUnwanted func(*slot) bool) {
	w.candidates = slices.DeleteFunc(w.candidates, func(s *slot) bool {
		isEvicted := !s.isHot && isUnwanted(s) && w.evict(s)
		s.isCandidate = !s.isHot && !isEvicted
		return !s.isCandidate
	})
}

// isPending reports whether the cache may lack a slot's value.
func (w *workspace) isPending(s *slot) bool { return s.batch >= w.batch-1 }

// evict drops a slot, and reports false instead if it is pending.
func (w *workspace) evict(s *slot) bool {
	if w.isPending(s) {
		return false
	}
	if s.value == nil {
		w.absent--
	} else {
		w.dropOrders(func(o *order) bool { return o.domain.Contains(s.key) })
	}
	w.slots.remove(s)
	w.bytes -= cache.PairSize(s.key, s.value)
	s.value = nil // a list may still have the slot
	w.last = nil
	return true
}

// setValue replaces a slot's value, and tells all that keep track of which keys exist.
func (w *workspace) setValue(s *slot, value []byte) {
	old := s.value
	s.value = value
	w.bytes += len(value) - len(old)
	switch {
	case old == nil && value != nil:
		w.absent--
		w.keys++
		s.isHot = form.KindOf(s.key) == form.KindWindow // it is read at the latest when it closes
		s.isTimed = listedAsOf(s.key, value) != notListed
		w.filter.add(s.key)
		w.reorder(s)
	case old != nil && value == nil:
		w.absent++
		w.keys--
		w.coolDown(s)
		w.reorder(s)
	}
}
