package tables

import (
	"bytes"
	"slices"

	"github.com/runnelmq/runnel/internal/processor/cache"
	"github.com/runnelmq/runnel/internal/processor/form"
)

// This file has how the workspace changes: by a call, which can be rolled back, and by a batch, which is sealed.

// keyChange is all that a batch has done to a key.
type keyChange struct {
	key       string
	value     []byte
	slot      *slot
	wasListed listedAs // before the batch
	wasAbsent bool
}

// content returns the number of records, with those that change the entry's due key, and the bytes of their keys and values.
func (c *keyChange) content() (records, bytes int) {
	records, bytes = relistSize(c.key, c.wasListed, listedAsOf(c.key, c.value))
	return records + 1, bytes + len(c.key) + len(c.value)
}

// size returns the sum of cache.PairSize for those records.
func (c *keyChange) size() int {
	records, bytes := c.content()
	return records*cache.PairSize("", nil) + bytes
}

// slotUndo is what a slot was before the running call.
type slotUndo struct {
	slot  *slot
	value []byte
	batch int64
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
	if !s.isInUndo {
		s.isInUndo = true
		w.undo = append(w.undo, slotUndo{s, s.value, s.batch})
	}
	if s.batch == w.batch {
		w.changedBytes -= w.changed[s.change].size()
	} else {
		s.batch = w.batch
		s.change = int32(len(w.changed))
		w.changed = append(w.changed, keyChange{key: s.key, slot: s, wasListed: listedAsOf(s.key, s.value), wasAbsent: s.value == nil})
		if s.value != nil {
			w.digest.Remove(s.key, s.value)
		}
	}
	w.changed[s.change].value = value
	w.changedBytes += w.changed[s.change].size()
	w.setValue(s, value)
}

// begin notes the point to which rollBack returns.
func (w *workspace) begin() {
	for _, u := range w.undo {
		u.slot.isInUndo = false
	}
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
	for _, u := range w.undo {
		w.setValue(u.slot, u.value)
		w.changed[u.slot.change].value = u.value
		u.slot.batch = u.batch
	}
	w.digest = w.atBegin.digest
	clear(w.changed[w.atBegin.changed:])
	w.changed = w.changed[:w.atBegin.changed]
	w.changedBytes = w.atBegin.changedBytes
	w.begin()
}

// Changes are what a sealed batch has changed. Another goroutine than the State's may use them, until the next batch is sealed.
type Changes struct {
	keys   []keyChange
	digest form.Digest // see workspace
}

// Records returns the records of the changes, and the digest after them, given the digest before.
func (c Changes) Records(before form.Digest) (records *cache.Batch, after form.Digest) {
	count, size := 0, 0
	for i := range c.keys {
		own, bytes := c.keys[i].content()
		count += own
		size += bytes
	}
	records = cache.NewBatch(count, size)
	after = form.Digest{Keys: before.Keys + c.digest.Keys, Sum: before.Sum + c.digest.Sum}
	for _, change := range c.keys {
		records.Set(change.key, change.value)
		if change.value != nil {
			after.Add(change.key, change.value)
		}
		relist(records, &after, change.key, change.wasListed, listedAsOf(change.key, change.value))
	}
	return records, after
}

// seal returns the changes of the open batch, and opens the next. The cache must already have the changes of the previous batch.
func (w *workspace) seal() Changes {
	all := len(w.changed)
	w.changed = slices.DeleteFunc(w.changed, func(change keyChange) bool {
		hasComeAndGone := change.value == nil && change.wasAbsent
		if hasComeAndGone {
			change.slot.batch = 0
		}
		return hasComeAndGone
	})
	if len(w.changed) < all/2 {
		w.changed = slices.Clone(w.changed) // an idle processor keeps it
	}
	w.sealed, w.changed = w.changed, emptied(w.sealed, w.keys)
	changes := Changes{w.sealed, w.digest}
	w.digest = form.Digest{}
	w.changedBytes = 0
	w.batch++
	w.begin()
	w.undo = emptied(w.undo, 0)

	w.dropOrders(func(o *order) bool { return o.unscanned > maxUnscanned })
	w.sweepAt = leastAbsent
	w.evictIfFull() // values can grow without a new slot
	return changes
}

// emptied returns a list without its elements. It keeps their memory only in proportion to the state's keys.
func emptied[T any](list []T, keys int64) []T {
	const leastKept = 1024
	if int64(cap(list)) > 2*keys+leastKept {
		return nil
	}
	clear(list)
	return list[:0]
}

// eachPending visits the slots with changes that the cache may lack.
func (w *workspace) eachPending(visit func(key string, s *slot)) {
	for _, changes := range [...][]keyChange{w.sealed, w.changed} {
		for i := range changes {
			visit(changes[i].key, changes[i].slot)
		}
	}
}
