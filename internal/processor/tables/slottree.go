package tables

import (
	"github.com/google/btree"

	"github.com/runnelmq/runnel/internal/processor/cache"
)

// slotTree implements sortedSlots.
type slotTree struct{ tree *btree.BTreeG[keyedSlot] }

// keyedSlot repeats the key, so that a comparison need not load the slot.
type keyedSlot struct {
	key  string
	slot *slot
}

func newSlotTree() sortedSlots {
	const degree = 16
	return slotTree{btree.NewG(degree, func(a, b keyedSlot) bool { return a.key < b.key })}
}

func (t slotTree) update(s *slot) {
	if s.value == nil {
		t.tree.Delete(keyedSlot{key: s.key})
	} else {
		t.tree.ReplaceOrInsert(keyedSlot{s.key, s})
	}
}

func (t slotTree) list(span cache.Span, limit int) (pairs []cache.Pair) {
	visit := func(s keyedSlot) bool {
		if !span.Contains(s.key) {
			return s.key == span.To && span.IsBackward
		}
		pairs = append(pairs, cache.Pair{Key: s.key, Value: s.slot.value})
		return len(pairs) < limit
	}
	if span.IsBackward {
		t.tree.DescendLessOrEqual(keyedSlot{key: span.To}, visit)
	} else {
		t.tree.AscendGreaterOrEqual(keyedSlot{key: span.From}, visit)
	}
	return pairs
}
