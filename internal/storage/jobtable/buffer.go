package jobtable

import "slices"

// buffer holds the uncommitted changes of the keys that deltas do not describe: a table's notes, links, vouchers and history ids,
// and a topic's mail. Each commit writes these keys directly. Until a commit of a change has succeeded, reads find the change
// here.
type buffer struct {
	draft *draft // the keys as they are stored
	bytes *int   // Topic.bufferedBytes

	changes changeSet
	serial  int // of the last change
	staged  int // the running commit has the changes up to this serial
}

// changeOverhead is about the memory that a change takes besides its bytes.
const changeOverhead = 96

func (c change) size() int { return changeOverhead + len(c.key) + len(c.value) }

// set buffers a write of key. It keeps value, so the caller must not change it.
func (b *buffer) set(key string, value []byte) { b.add(change{key: key, value: value}) }

func (b *buffer) delete(key string) { b.add(change{key: key, deleted: true}) }

func (b *buffer) add(c change) {
	b.serial++
	c.serial = b.serial
	if old, ok := b.changes.add(c); ok {
		*b.bytes -= old.size()
	}
	*b.bytes += c.size()
}

// get reads a key as Store.Get does, and sees the buffered changes. The key must be of a kind that the buffer handles.
func (b *buffer) get(key string, fn func(value []byte) error) (found bool, err error) {
	if c, ok := b.changes.get(key); ok && c.deleted {
		return false, nil
	} else if ok {
		return true, fn(c.value)
	}
	return b.draft.get(key, fn)
}

// scan visits keys as Store.Scan does, and sees the buffered changes. The range must lie within one kind of key that the buffer
// handles. fn must not change the buffer.
func (b *buffer) scan(from, to string, fn func(key, value []byte) (more bool)) error {
	if !b.hasChangeIn(from, to) {
		return b.draft.scan(from, to, fn)
	}

	more := true
	// takeBuffered visits the buffered changes in [from, before), and advances from to before.
	takeBuffered := func(before string) {
		b.changes.eachIn(from, before, func(c change) bool {
			more = c.deleted || fn([]byte(c.key), c.value)
			return more
		})
		from = before
	}
	err := b.draft.scan(from, to, func(key, value []byte) bool {
		takeBuffered(string(key))
		if more && !b.changes.has(from) {
			more = fn(key, value)
		}
		return more
	})
	if err == nil && more {
		takeBuffered(to)
	}
	return err
}

func (b *buffer) hasChangeIn(from, to string) (found bool) {
	b.changes.eachIn(from, to, func(change) bool {
		found = true
		return false
	})
	return found
}

// stage adds the changes to a batch.
func (b *buffer) stage(batch Batch) {
	b.staged = b.serial
	prefix := b.draft.prefix
	key := slices.Clip(prefix)
	b.changes.each(func(c change) bool {
		key = append(key[:len(prefix)], c.key...)
		c.addTo(batch, key)
		return true
	})
}

// saved drops the changes that stage added to the batch, and keeps later ones. Call it once that batch is committed.
func (b *buffer) saved() {
	b.drop(func(c change) bool { return c.serial <= b.staged })
}

// drop forgets the chosen changes.
func (b *buffer) drop(chosen func(change) bool) {
	var kept []change
	b.changes.each(func(c change) bool {
		if chosen(c) {
			*b.bytes -= c.size()
		} else {
			kept = append(kept, c)
		}
		return true
	})
	b.changes.clear()
	for _, c := range kept {
		b.changes.add(c)
	}
}

// setKey writes one of the table's buffered keys with the next commit. It keeps value, so the caller must not change it.
func (t *Table) setKey(key string, value []byte) {
	t.buffered.set(key, value)
	t.Touch()
}

func (t *Table) deleteKey(key string) {
	t.buffered.delete(key)
	t.Touch()
}
