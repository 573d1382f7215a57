package tables

import (
	"bytes"
	"slices"
	"strings"

	"github.com/google/btree"

	"github.com/runnelmq/runnel/internal/base/sabotage"
	"github.com/runnelmq/runnel/internal/processor/cache"
	"github.com/runnelmq/runnel/internal/processor/form"
)

// slotBytes bounds the slots, apart from those with changes that the cache does not have yet.
const slotBytes = 24 << 20

// slot is the present value of a key.
type slot struct {
	key         string
	value       []byte // nil: the key has none; it is replaced, and never changed
	batch       int64  // the last one that changed it, or 0
	wasAbsent   bool   // before that batch
	isHot       bool   // a call has read a value of the key, so it is not one that is only written once
	isCandidate bool   // it is in workspace.candidates
}

// workspace is the state as calls see it: the cache, with the changes that are not committed yet. It also keeps recent values, so
// that busy keys avoid the cache's slower reads.
type workspace struct {
	cache cache.Cache
	// snapshot serves the reads of the cache until rest is called, which is cheaper than starting each read anew. It may be nil.
	snapshot cache.Snapshot
	digest   form.Digest

	slots   map[string]*slot
	bytes   int
	evictAt int
	// candidates has all slots that are not hot, so that an eviction need not look at the others.
	candidates []*slot

	batch        int64   // the number of the open one
	changed      []*slot // by the open batch
	changedBytes int
	sealed       []*slot // changed by the batch before
	// orders sort the keys of changed and sealed. One is made only when a kind is scanned, which many programs never do.
	orders [form.Kinds]*order

	undo    []slotUndo // of the running call
	atBegin struct {
		digest                form.Digest
		changed, changedBytes int
	}
}

type slotUndo struct {
	slot  *slot
	value []byte
	batch int64
}

// order has the changed keys of one kind. A key may be in it without having changed.
type order struct {
	keys  sortedKeys
	taken int // from workspace.changed
}

// sortedKeys is a B-tree. The interface keeps its generic methods from being compiled again in the packages of users.
type sortedKeys interface {
	ReplaceOrInsert(key string) (string, bool)
	Has(key string) bool
	AscendGreaterOrEqual(from string, visit btree.ItemIteratorG[string])
	DescendLessOrEqual(from string, visit btree.ItemIteratorG[string])
}

func newWorkspace(c cache.Cache, digest form.Digest) *workspace {
	const firstBatch = 2 // so that batch 0 is never the sealed one
	return &workspace{cache: c, digest: digest, slots: map[string]*slot{}, evictAt: slotBytes, batch: firstBatch}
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

func (w *workspace) find(key string) (*slot, error) {
	if s := w.slots[key]; s != nil {
		return s, nil
	}
	if err := w.takeSnapshot(); err != nil {
		return nil, err
	}
	value, err := w.snapshot.Get(key)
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

// rest closes the snapshot. Otherwise it would miss the next batch, and keep the cache's old files.
func (w *workspace) rest() {
	if w.snapshot != nil {
		w.snapshot.Close()
		w.snapshot = nil
	}
}

// assume returns the slot of a key whose value the caller knows, which saves a read of the cache.
func (w *workspace) assume(key string, value []byte) *slot {
	if s := w.slots[key]; s != nil {
		return s
	}
	return w.newSlot(key, value)
}

func (w *workspace) newSlot(key string, value []byte) *slot {
	w.evictIfFull()
	s := &slot{key: key, value: value}
	w.slots[key] = s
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

// evictIfFull drops the slots that are not hot, and random others if those are not enough.
func (w *workspace) evictIfFull() {
	if w.bytes < w.evictAt {
		return
	}
	w.candidates = slices.DeleteFunc(w.candidates, func(s *slot) bool {
		s.isCandidate = !s.isHot && !w.evict(s)
		return !s.isCandidate
	})
	for _, s := range w.slots {
		if w.bytes <= slotBytes*3/4 {
			break
		}
		if !s.isCandidate {
			w.evict(s)
		}
	}
	w.evictAt = max(slotBytes, w.bytes+slotBytes/4)
}

// evict drops a slot, and reports false instead if the cache may lack its value.
func (w *workspace) evict(s *slot) bool {
	if s.batch >= w.batch-1 {
		return false
	}
	delete(w.slots, s.key)
	w.bytes -= cache.PairSize(s.key, s.value)
	return true
}

// set gives a key a value, or deletes the key if value is nil. It retains value.
func (w *workspace) set(key string, value []byte) error {
	s, err := w.find(key)
	if err == nil {
		w.change(s, value)
	}
	return err
}

func (w *workspace) change(s *slot, value []byte) {
	if (value == nil) == (s.value == nil) && bytes.Equal(value, s.value) {
		return
	}
	w.undo = append(w.undo, slotUndo{s, s.value, s.batch})
	if s.batch == w.batch {
		w.changedBytes += len(value) - len(s.value)
	} else {
		s.batch = w.batch
		s.wasAbsent = s.value == nil
		w.changed = append(w.changed, s)
		w.changedBytes += cache.PairSize(s.key, value)
	}

	if s.value != nil {
		w.digest.Remove(s.key, s.value)
	}
	if value != nil {
		w.digest.Add(s.key, value)
	} else {
		w.coolDown(s)
	}
	w.bytes += len(value) - len(s.value)
	s.value = value
}

// begin notes the point to which rollBack returns.
func (w *workspace) begin() {
	clear(w.undo)
	w.undo = w.undo[:0]
	w.atBegin.digest = w.digest
	w.atBegin.changed = len(w.changed)
	w.atBegin.changedBytes = w.changedBytes
}

// hasChanged reports whether rollBack would undo anything.
func (w *workspace) hasChanged() bool { return len(w.undo) > 0 }

// growth is by how many bytes the open batch has grown since begin.
func (w *workspace) growth() int { return w.changedBytes - w.atBegin.changedBytes }

func (w *workspace) rollBack() {
	if !w.hasChanged() {
		return
	}
	for _, u := range slices.Backward(w.undo) {
		w.bytes += len(u.value) - len(u.slot.value)
		u.slot.value = u.value
		u.slot.batch = u.batch
	}
	w.digest = w.atBegin.digest
	w.changed = w.changed[:w.atBegin.changed]
	w.changedBytes = w.atBegin.changedBytes
	for kind, o := range w.orders {
		if o != nil && len(w.changed) == 0 {
			w.orders[kind] = nil // or calls that all fail would let it grow
		} else if o != nil {
			o.taken = min(o.taken, len(w.changed))
		}
	}
	w.begin()
}

// seal returns the changes of the open batch, and opens the next. The cache must already have the changes of the previous batch.
func (w *workspace) seal() []cache.Pair {
	changes := make([]cache.Pair, 0, len(w.changed)+1) // with room for the mark
	for _, s := range w.changed {
		if s.value != nil || !s.wasAbsent {
			changes = append(changes, cache.Pair{Key: s.key, Value: s.value})
		}
	}
	clear(w.sealed)
	w.sealed, w.changed = w.changed, w.sealed[:0]
	w.changedBytes = 0
	w.batch++
	clear(w.orders[:])
	w.begin()
	w.evictIfFull() // values can grow without a new slot
	return changes
}

func (w *workspace) sorted(kind form.Kind) sortedKeys {
	o := w.orders[kind]
	add := func(slots []*slot) {
		for _, s := range slots {
			if form.KindOf(s.key) == kind {
				o.keys.ReplaceOrInsert(s.key)
			}
		}
	}
	if o == nil {
		const degree = 16
		o = &order{keys: btree.NewOrderedG[string](degree)}
		w.orders[kind] = o
		if !sabotage.On(sabotage.ScanMissesBatch) {
			add(w.sealed)
		}
	}
	add(w.changed[o.taken:])
	o.taken = len(w.changed)
	return o.keys
}

// Scan implements cache.Reader, for a span within one kind. The caller must not change the values.
func (w *workspace) Scan(span cache.Span, limit int) (pairs []cache.Pair, rest cache.Span, _ error) {
	if err := w.takeSnapshot(); err != nil {
		return nil, rest, err
	}
	stored, rest, err := w.snapshot.Scan(span, limit)
	if err != nil {
		return nil, rest, err
	}

	keys := w.sorted(form.KindOf(span.From))
	covered := span.Before(rest)
	visit := func(key string) bool {
		if !covered.Contains(key) {
			return key == covered.To && span.IsBackward
		}
		if s := w.slots[key]; s != nil && s.value != nil {
			pairs = append(pairs, cache.Pair{Key: key, Value: s.value})
		}
		if len(pairs) == limit {
			rest = span.After(key)
		}
		return len(pairs) < limit
	}
	if span.IsBackward {
		keys.DescendLessOrEqual(covered.To, visit)
	} else {
		keys.AscendGreaterOrEqual(covered.From, visit)
	}

	for _, p := range stored {
		isReplaced := w.slots[p.Key] != nil && keys.Has(p.Key)
		if !isReplaced && !rest.Contains(p.Key) {
			pairs = append(pairs, p)
		}
	}
	slices.SortFunc(pairs, func(a, b cache.Pair) int { return strings.Compare(a.Key, b.Key) })
	if span.IsBackward {
		slices.Reverse(pairs)
	}
	return pairs, rest, nil
}

// latest returns the value that a scanned key has now, since the loop over it may have changed it.
func (w *workspace) latest(p cache.Pair) []byte {
	if s := w.slots[p.Key]; s != nil {
		return s.value
	}
	return p.Value
}
