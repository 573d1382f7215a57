package jobtable

// buffer has the changes of the keys that no delta describes: a table's notes, links, vouchers and ids of the history, and a topic's
// mail. Each commit writes them as they are. Reads see them until a commit of them has succeeded.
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

// set keeps value.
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

// get is Store.Get for a key of the buffer's kinds.
func (b *buffer) get(key string, fn func(value []byte) error) (found bool, err error) {
	if c, ok := b.changes.get(key); ok && c.deleted {
		return false, nil
	} else if ok {
		return true, fn(c.value)
	}
	return b.draft.get(key, fn)
}

// scan is Store.Scan for keys of one of the buffer's kinds. fn must not change the buffer.
func (b *buffer) scan(from, to string, fn func(key, value []byte) (more bool)) error {
	if !b.hasChangeIn(from, to) {
		return b.draft.scan(from, to, fn)
	}

	more := true
	// takeBuffered visits the changes from the position up to a key, which it leaves out.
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
	b.changes.each(func(c change) bool {
		if c.deleted {
			batch.Delete(b.draft.storedKey(c.key))
		} else {
			batch.Set(b.draft.storedKey(c.key), c.value)
		}
		return true
	})
}

// saved follows the commit of that batch.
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

// setKey keeps value.
func (t *Table) setKey(key string, value []byte) {
	t.buffered.set(key, value)
	t.Touch()
}

func (t *Table) deleteKey(key string) {
	t.buffered.delete(key)
	t.Touch()
}
