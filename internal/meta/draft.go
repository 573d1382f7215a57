package meta

import (
	"bytes"
	"slices"

	"github.com/cockroachdb/pebble/v2"
	"github.com/google/btree"
)

// draft is the keys under one prefix, with changes that the store may not have yet. Reads see the changes. They stay
// until a commit of them has succeeded, so a failed store loses none. Its keys lack the prefix. Not safe for concurrent
// use, but it may be used while a batch that it has filled is being committed.
type draft struct {
	store   *Store
	prefix  []byte
	changes *btree.BTreeG[change] // created on first use
	// generation counts the calls of stage.
	generation int64
	// cleared says that the stored keys do not count. clearedIn is the generation of that.
	cleared   bool
	clearedIn int64
}

type change struct {
	key        string
	value      []byte
	generation int64
	deleted    bool
	inserted   bool // the store did not have the key in that generation
}

func (d *draft) storedKey(key string) []byte {
	return append(append(make([]byte, 0, len(d.prefix)+len(key)), d.prefix...), key...)
}

// record adds a change, and returns the one that it replaces.
func (d *draft) record(c change) (old change, replaced bool) {
	if d.changes == nil {
		d.changes = btree.NewG(16, func(a, b change) bool { return a.key < b.key })
	}
	c.generation = d.generation
	return d.changes.ReplaceOrInsert(c)
}

// set keeps value.
func (d *draft) set(key string, value []byte) { d.record(change{key: key, value: value}) }

// insert is set for a key that does not exist. If it is deleted before the next commit, the store never sees it.
func (d *draft) insert(key string, value []byte) {
	_, replaced := d.record(change{key: key, value: value, inserted: true})
	if replaced { // a deletion, so the store may still have the key
		d.set(key, value)
	}
}

func (d *draft) delete(key string) {
	old, _ := d.record(change{key: key, deleted: true})
	if old.inserted && old.generation == d.generation {
		d.changes.Delete(old)
	}
}

// clear deletes all keys.
func (d *draft) clear() {
	d.changes = nil
	d.cleared = true
	d.clearedIn = d.generation
}

// get is Store.get. A key that may be lost is an error.
func (d *draft) get(key string, fn func(v []byte) error) (found bool, err error) {
	if d.changes != nil {
		if c, ok := d.changes.Get(change{key: key}); ok {
			if c.deleted {
				return false, nil
			}
			return true, fn(c.value)
		}
	}
	if d.cleared {
		return false, nil
	}
	return d.store.get(d.storedKey(key), fn)
}

// scan returns the first keys in [from, to) with their values, up to limit, which is at least 1. Keys that may be lost
// are an error.
func (d *draft) scan(from, to string, limit int) (found []change, err error) {
	var pending []change
	if d.changes != nil {
		live := 0
		d.changes.AscendRange(change{key: from}, change{key: to}, func(c change) bool {
			pending = append(pending, c)
			if !c.deleted {
				live++
			}
			return live < limit
		})
	}
	takePending := func() {
		if !pending[0].deleted {
			found = append(found, pending[0])
		}
		pending = pending[1:]
	}

	if !d.cleared {
		err = d.store.scanSpan(span{d.storedKey(from), d.storedKey(to)}, func(k, v []byte) (more bool) {
			key := string(k[len(d.prefix):])
			replaced := false
			for len(pending) > 0 && pending[0].key <= key {
				replaced = pending[0].key == key
				takePending()
			}
			if !replaced {
				found = append(found, change{key: key, value: bytes.Clone(v)})
			}
			return len(found) < limit
		})
	}
	for len(pending) > 0 && len(found) < limit {
		takePending()
	}
	return found[:min(len(found), limit)], err
}

// scanSpan calls fn for the keys in order, until it returns false. Key and value are valid during the call. Keys that
// may be lost in the part that was read are an error.
func (s *Store) scanSpan(keys span, fn func(k, v []byte) (more bool)) error {
	before := s.knownDamage()
	read := keys
	next := bytes.Clone(keys.From) // a second attempt goes on from here
	err := s.readIsolating(func(db *pebble.DB) error {
		it, err := db.NewIter(&pebble.IterOptions{LowerBound: bytes.Clone(next), UpperBound: keys.To})
		if err != nil {
			return readError(err)
		}
		for ok := it.First(); ok; ok = it.Next() {
			next = append(append(next[:0], it.Key()...), 0)
			if !fn(it.Key(), it.Value()) {
				read.To = next
				break
			}
		}
		return readError(it.Close())
	})
	if err != nil {
		return err
	}
	return s.checkLost(before, read)
}

// stage adds all changes to b. If b is committed, saved must follow before the next stage.
func (d *draft) stage(b *Batch) {
	d.generation++
	if d.cleared {
		b.deletePrefix(d.prefix)
	}
	if d.changes == nil {
		return
	}
	key := slices.Clip(d.prefix)
	d.changes.Ascend(func(c change) bool {
		key = append(key[:len(d.prefix)], c.key...)
		if c.deleted {
			b.delete(key)
		} else {
			b.set(key, c.value)
		}
		return true
	})
}

// saved forgets the changes that the store now has.
func (d *draft) saved() {
	d.cleared = d.cleared && d.clearedIn == d.generation
	if d.changes == nil {
		return
	}
	var later []change
	d.changes.Ascend(func(c change) bool {
		if c.generation == d.generation {
			later = append(later, c)
		}
		return true
	})
	d.changes.Clear(true)
	for _, c := range later {
		d.changes.ReplaceOrInsert(c)
	}
}
