package jobtable

import (
	"slices"
	"strings"
)

// Store is the sorted key-value store that holds the tables. Reading a key that damage may have destroyed returns an error.
type Store interface {
	// Get calls fn with the value of a key, which is valid during the call, and reports whether there is one.
	Get(key []byte, fn func(value []byte) error) (found bool, err error)
	// Scan calls fn for the keys in [from, to) in order, until it returns false. Key and value are valid during the call.
	Scan(from, to []byte, fn func(key, value []byte) (more bool)) error
	// ScanBack is Scan in reverse order.
	ScanBack(from, to []byte, fn func(key, value []byte) (more bool)) error
	// HasRaisedFormat reports whether earlier releases refuse the store, so that the forms of format 3 may be written.
	HasRaisedFormat() bool
}

// Batch collects changes to a Store that take effect together, in their order. Its methods do not keep their arguments.
type Batch interface {
	Set(key, value []byte)
	Delete(key []byte)
	DeletePrefix(prefix []byte)
	DeleteRange(from, to []byte)
	// Seek reads the store, without the batch. It calls fn with the first key in [from, to), and then with the first at or after the
	// key that fn has returned, until that is nil. Unlike Store.Scan it passes over lost keys, so that damage to one table does not
	// keep a queue from committing. Reads of that table fail anyway, until a repair drops it.
	Seek(from, to []byte, fn func(key, value []byte) (next []byte)) error
}

// draft is a view of the keys under one prefix, as of the last checkpoint. It keeps the checkpoint's changes in memory until
// their commit has succeeded, so that reads see them meanwhile. Its methods take and return keys without the prefix.
type draft struct {
	store   Store
	prefix  []byte
	indexes [indexCount]*indexDraft // created on first use
	changes []change                // of the keys that belong to no index, sorted by key
	serial  int                     // of the last change
	// cleared says that reads ignore the stored keys. clearIsStaged says that the running commit deletes those keys.
	cleared, clearIsStaged bool
	// These two mean the same for the notes and links, which are never cleared without the other keys.
	notesCleared, notesClearIsStaged bool
}

// isNoteOrLink reports whether a key holds a note or a link. A table can keep such keys when it is cleared.
func isNoteOrLink(key string) bool { return key != "" && (key[0] == kindNote || key[0] == kindLink) }

// hides reports whether reads must ignore the stored value of a key, because the draft has been cleared.
func (d *draft) hides(key string) bool {
	if isNoteOrLink(key) {
		return d.notesCleared
	}
	return d.cleared
}

type change struct {
	key     string
	value   []byte
	deleted bool
	serial  int
}

// addTo adds the change to a batch, under the key that it has in the store.
func (c *change) addTo(b Batch, key []byte) {
	if c.deleted {
		b.Delete(key)
	} else {
		b.Set(key, c.value)
	}
}

func (d *draft) storedKey(key string) []byte {
	return append(append(make([]byte, 0, len(d.prefix)+len(key)), d.prefix...), key...)
}

// set records a write of key, and keeps value. Call sort before the next read.
func (d *draft) set(key string, value []byte) { d.add(change{key: key, value: value}) }

// delete records a deletion of key. As with set, call sort before the next read.
func (d *draft) delete(key string) { d.add(change{key: key, deleted: true}) }

func (d *draft) add(c change) {
	d.serial++
	c.serial = d.serial
	d.changes = append(d.changes, c)
}

// clear deletes all keys, or all but the notes and links.
func (d *draft) clear(keepsNotes bool) {
	d.changes = nil
	d.indexes = [indexCount]*indexDraft{}
	d.cleared = true
	d.clearIsStaged = false
	if !keepsNotes {
		d.notesCleared = true
		d.notesClearIsStaged = false
	}
}

// changesFrom returns the changes from a key on.
func (d *draft) changesFrom(key string) []change {
	i, _ := slices.BinarySearchFunc(d.changes, key, func(c change, key string) int { return strings.Compare(c.key, key) })
	return d.changes[i:]
}

// get reads a key as Store.Get does, and sees the draft's changes.
func (d *draft) get(key string, fn func(value []byte) error) (found bool, err error) {
	if rest := d.changesFrom(key); len(rest) > 0 && rest[0].key == key {
		if rest[0].deleted {
			return false, nil
		}
		return true, fn(rest[0].value)
	}
	if d.hides(key) {
		return false, nil
	}
	return d.store.Get(d.storedKey(key), fn)
}

// scan visits keys as Store.Scan does, and sees the draft's changes.
func (d *draft) scan(from, to string, fn func(key, value []byte) (more bool)) (err error) {
	if from >= to {
		return nil
	}
	pending := d.changesFrom(from)
	more := true
	takePending := func() {
		if !pending[0].deleted {
			more = fn([]byte(pending[0].key), pending[0].value)
		}
		pending = pending[1:]
	}

	if !d.hides(from) {
		err = d.store.Scan(d.storedKey(from), d.storedKey(to), func(key, value []byte) bool {
			key = key[len(d.prefix):]
			replaced := false
			for more && len(pending) > 0 && pending[0].key <= string(key) {
				replaced = pending[0].key == string(key)
				takePending()
			}
			if more && !replaced {
				more = fn(key, value)
			}
			return more
		})
	}
	for err == nil && more && len(pending) > 0 && pending[0].key < to {
		takePending()
	}
	return err
}

// sort prepares the changes for reading. Call it after set and delete.
func (d *draft) sort() {
	// Of the changes of one key, the last counts.
	slices.SortFunc(d.changes, func(a, b change) int {
		if a.key == b.key {
			return b.serial - a.serial
		}
		return strings.Compare(a.key, b.key)
	})
	d.changes = slices.CompactFunc(d.changes, func(a, b change) bool { return a.key == b.key })
}

// stage adds all changes to b. Call saved once b is committed. After an error, b must not be committed.
func (d *draft) stage(b Batch, t *Topic) error {
	switch {
	case d.notesCleared:
		b.DeletePrefix(d.prefix)
	case d.cleared:
		b.DeleteRange(d.prefix, d.storedKey(string(rune(kindNote))))
		b.DeleteRange(d.storedKey(string(rune(kindLink+1))), d.storedKey("\xff"))
	}
	d.clearIsStaged = d.cleared
	d.notesClearIsStaged = d.notesCleared
	key := slices.Clip(d.prefix)
	for _, c := range d.changes {
		key = append(key[:len(d.prefix)], c.key...)
		c.addTo(b, key)
	}
	for i, x := range d.indexes {
		if x != nil && len(x.changes) > 0 {
			if err := d.stageIndex(b, Index(i), t); err != nil {
				return err
			}
		}
	}
	return nil
}

// saved forgets the changes, which the store now has.
func (d *draft) saved() {
	for _, x := range d.indexes {
		if x != nil {
			x.changes = nil
		}
	}
	d.changes = nil
	d.serial = 0
	d.cleared = d.cleared && !d.clearIsStaged
	d.clearIsStaged = false
	d.notesCleared = d.notesCleared && !d.notesClearIsStaged
	d.notesClearIsStaged = false
}

// scanBack is scan in reverse order.
func (d *draft) scanBack(from, to string, fn func(key, value []byte) (more bool)) (err error) {
	pending := d.changesFrom(from)
	pending = pending[:len(pending)-len(d.changesFrom(max(from, to)))]
	more := true
	// takePending visits the changes from a key on, and reports whether one of them has that key.
	takePending := func(key string) (isChanged bool) {
		for more && len(pending) > 0 && pending[len(pending)-1].key >= key {
			last := &pending[len(pending)-1]
			pending = pending[:len(pending)-1]
			isChanged = last.key == key
			more = last.deleted || fn([]byte(last.key), last.value)
		}
		return isChanged
	}

	if from < to && !d.hides(from) {
		err = d.store.ScanBack(d.storedKey(from), d.storedKey(to), func(key, value []byte) bool {
			key = key[len(d.prefix):]
			if isChanged := takePending(string(key)); more && !isChanged {
				more = fn(key, value)
			}
			return more
		})
	}
	if err == nil {
		takePending(from)
	}
	return err
}
