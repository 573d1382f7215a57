package jobtable

import (
	"github.com/google/btree"
)

// buffer has a table's changes of the keys that no delta describes: notes, links, vouchers and the ids of the history.
// Each commit writes them as they are. Reads see them until a commit of them has succeeded.
type buffer struct {
	changes *btree.BTreeG[change] // by key; nil: none
	serial  int                   // of the last change
	staged  int                   // the running commit has the changes up to this serial
}

// changeOverhead is about the memory that a change takes besides its bytes.
const changeOverhead = 96

func (c change) size() int { return changeOverhead + len(c.key) + len(c.value) }

// setKey keeps value.
func (t *Table) setKey(key string, value []byte) { t.buffer(change{key: key, value: value}) }

func (t *Table) deleteKey(key string) { t.buffer(change{key: key, deleted: true}) }

func (t *Table) buffer(c change) {
	b := &t.buffered
	if b.changes == nil {
		b.changes = btree.NewG(16, func(a, b change) bool { return a.key < b.key })
	}
	b.serial++
	c.serial = b.serial
	if old, ok := b.changes.ReplaceOrInsert(c); ok {
		t.topic.bufferedBytes -= old.size()
	}
	t.topic.bufferedBytes += c.size()
	t.Touch()
}

// getKey is Store.Get for a key of the buffer's kinds.
func (t *Table) getKey(key string, fn func(value []byte) error) (found bool, err error) {
	if t.buffered.changes != nil {
		if c, ok := t.buffered.changes.Get(change{key: key}); ok && c.deleted {
			return false, nil
		} else if ok {
			return true, fn(c.value)
		}
	}
	return t.draft.get(key, fn)
}

// scanKeys is Store.Scan for keys of one of the buffer's kinds. fn must not change the table.
func (t *Table) scanKeys(from, to string, fn func(key, value []byte) (more bool)) error {
	more := true
	// takeBuffered visits the changes from the position up to a key, which it leaves out.
	takeBuffered := func(before string) {
		if t.buffered.changes != nil {
			t.buffered.changes.AscendRange(change{key: from}, change{key: before}, func(c change) bool {
				more = c.deleted || fn([]byte(c.key), c.value)
				return more
			})
		}
		from = before
	}

	err := t.draft.scan(from, to, func(key, value []byte) bool {
		takeBuffered(string(key))
		isChanged := t.buffered.changes != nil && t.buffered.changes.Has(change{key: from})
		if more && !isChanged {
			more = fn(key, value)
		}
		return more
	})
	if err == nil && more {
		takeBuffered(to)
	}
	return err
}

// stageBuffer adds the buffer's changes to b.
func (t *Table) stageBuffer(b Batch) {
	t.buffered.staged = t.buffered.serial
	if t.buffered.changes == nil {
		return
	}
	t.buffered.changes.Ascend(func(c change) bool {
		if c.deleted {
			b.Delete(t.draft.storedKey(c.key))
		} else {
			b.Set(t.draft.storedKey(c.key), c.value)
		}
		return true
	})
}

// dropBuffered forgets the chosen changes.
func (t *Table) dropBuffered(chosen func(change) bool) {
	changes := t.buffered.changes
	if changes == nil {
		return
	}
	var kept []change
	changes.Ascend(func(c change) bool {
		if chosen(c) {
			t.topic.bufferedBytes -= c.size()
		} else {
			kept = append(kept, c)
		}
		return true
	})
	changes.Clear(true)
	for _, c := range kept {
		changes.ReplaceOrInsert(c)
	}
}
