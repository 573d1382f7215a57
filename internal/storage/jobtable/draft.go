package jobtable

import (
	"slices"
	"strings"
)

// Store is the sorted keys in which tables live. A key that damage may have taken is an error.
type Store interface {
	// Get calls fn with the value of a key, which is valid during the call, and reports whether there is one.
	Get(key []byte, fn func(value []byte) error) (found bool, err error)
	// Scan calls fn for the keys in [from, to) in order, until it returns false. Key and value are valid during the call.
	Scan(from, to []byte, fn func(key, value []byte) (more bool)) error
}

// Batch is changes of a Store that take effect together, in their order. It keeps nothing of its arguments.
type Batch interface {
	Set(key, value []byte)
	Delete(key []byte)
	DeletePrefix(prefix []byte)
	DeleteRange(from, to []byte)
}

// draft is the keys under one prefix, as the last checkpoint has left them. It keeps that checkpoint's changes until
// their commit has succeeded, and reads see them. Its keys lack the prefix.
type draft struct {
	store   Store
	prefix  []byte
	changes []change // sorted by key
	serial  int      // of the last change
	// cleared says that the stored keys do not count. clearIsStaged says that the running commit deletes them.
	cleared, clearIsStaged bool
	// These say the same of the notes and links, which are only cleared together with the rest.
	notesCleared, notesClearIsStaged bool
}

// isNoteOrLink reports whether a key is one of those that a table can keep when it is cleared.
func isNoteOrLink(key string) bool { return key != "" && (key[0] == kindNote || key[0] == kindLink) }

// hides reports whether the stored key does not count.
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

func (d *draft) storedKey(key string) []byte {
	return append(append(make([]byte, 0, len(d.prefix)+len(key)), d.prefix...), key...)
}

// set keeps value. stage must follow before the next read.
func (d *draft) set(key string, value []byte) { d.add(change{key: key, value: value}) }

// delete is like set.
func (d *draft) delete(key string) { d.add(change{key: key, deleted: true}) }

func (d *draft) add(c change) {
	d.serial++
	c.serial = d.serial
	d.changes = append(d.changes, c)
}

// clear deletes all keys, or all but the notes and links.
func (d *draft) clear(keepsNotes bool) {
	d.changes = nil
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

// get is Store.Get.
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

// scan is Store.Scan.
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

// stage adds all changes to b. If b is committed, saved must follow.
func (d *draft) stage(b Batch) {
	// Of the changes of one key, the last counts.
	slices.SortFunc(d.changes, func(a, b change) int {
		if a.key == b.key {
			return b.serial - a.serial
		}
		return strings.Compare(a.key, b.key)
	})
	d.changes = slices.CompactFunc(d.changes, func(a, b change) bool { return a.key == b.key })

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
		if c.deleted {
			b.Delete(key)
		} else {
			b.Set(key, c.value)
		}
	}
}

// saved forgets the changes, which the store now has.
func (d *draft) saved() {
	d.changes = nil
	d.serial = 0
	d.cleared = d.cleared && !d.clearIsStaged
	d.clearIsStaged = false
	d.notesCleared = d.notesCleared && !d.notesClearIsStaged
	d.notesClearIsStaged = false
}
