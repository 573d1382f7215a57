package jobtable

import (
	"cmp"
	"slices"
)

// indexDraft is the part of a draft for one index.
type indexDraft struct {
	changes []entryChange // sorted

	// No page with several entries ends after lastPage, so a later entry can be written without a read. hasPages is false if the
	// index has no such page.
	lastPage Entry
	hasPages bool
}

// entryChange is the write or the deletion of an entry.
type entryChange struct {
	storedEntry
	isDeleted bool
}

func (x *indexDraft) mayBeInPage(e Entry) bool { return x.hasPages && !x.lastPage.before(e) }

// countBefore returns the number of changes before an entry.
func countBefore(changes []entryChange, e Entry) int {
	n, _ := slices.BinarySearchFunc(changes, e, func(c entryChange, e Entry) int { return compareEntries(c.Entry, e) })
	return n
}

// mergeChanges merges two sorted lists. Of two changes of one entry, it keeps the later one.
func mergeChanges(earlier, later []entryChange) []entryChange {
	if len(earlier) == 0 {
		return later
	}
	merged := make([]entryChange, 0, len(earlier)+len(later))
	for _, c := range later {
		for ; len(earlier) > 0 && !c.before(earlier[0].Entry); earlier = earlier[1:] {
			if earlier[0].Entry != c.Entry {
				merged = append(merged, earlier[0])
			}
		}
		merged = append(merged, c)
	}
	return append(merged, earlier...)
}

// overlay visits the entries that result from applying changes to entries, in order. It reports whether visit has always returned true.
func overlay(entries []storedEntry, changes []entryChange, visit func(storedEntry) (more bool)) bool {
	for len(entries)+len(changes) > 0 {
		var next entryChange
		if len(changes) == 0 || (len(entries) > 0 && entries[0].before(changes[0].Entry)) {
			next.storedEntry, entries = entries[0], entries[1:]
		} else {
			next, changes = changes[0], changes[1:]
			if len(entries) > 0 && entries[0].Entry == next.Entry {
				entries = entries[1:]
			}
		}
		if !next.isDeleted && !visit(next.storedEntry) {
			return false
		}
	}
	return true
}

func (d *draft) index(i Index) *indexDraft {
	if d.indexes[i] == nil {
		d.indexes[i] = new(indexDraft)
	}
	return d.indexes[i]
}

// changeEntries records sorted changes of an index, and keeps the slice.
func (d *draft) changeEntries(i Index, changes []entryChange) {
	if len(changes) > 0 {
		x := d.index(i)
		x.changes = mergeChanges(x.changes, changes)
	}
}

// getEntry reads the value of an entry as Store.Get does, and sees the draft's changes.
func (d *draft) getEntry(i Index, e Entry, fn func(value []byte) error) (found bool, err error) {
	x := d.index(i)
	if n := countBefore(x.changes, e); n < len(x.changes) && x.changes[n].Entry == e {
		if x.changes[n].isDeleted {
			return false, nil
		}
		return true, fn(x.changes[n].value)
	}
	if !x.mayBeInPage(e) {
		return d.get(e.key(i), fn)
	}
	scanErr := d.scanEntries(i, e, e.Next(), func(e storedEntry) (more bool) {
		found, err = true, fn(e.value)
		return false
	})
	return found, cmp.Or(scanErr, err)
}

// scanEntries visits the entries of an index in [from, to) in order, and sees the draft's changes. A value is valid during its visit.
func (d *draft) scanEntries(i Index, from, to Entry, visit func(storedEntry) (more bool)) (err error) {
	if !from.before(to) {
		return nil
	}
	x := d.index(i)
	changes := x.changes[countBefore(x.changes, from):countBefore(x.changes, to)]
	// takeUpTo returns the changes before a position, which the scan has yet to apply.
	takeUpTo := func(position Entry) (taken []entryChange) {
		n := countBefore(changes, position)
		taken, changes = changes[:n], changes[n:]
		return taken
	}

	more := true
	if !d.cleared {
		endKey := to.key(i)
		if last := (Entry{to.At, max(to.Offset-1, 0)}); x.mayBeInPage(last) { // a page that begins before to may end after it
			endKey = i.cellEnd(last).afterPage(i)
		}
		var row []storedEntry
		scanErr := d.store.Scan(d.storedKey(from.key(i)), d.storedKey(endKey), func(key, value []byte) bool {
			if row, err = appendRow(row[:0], key[len(d.prefix):], value); err != nil {
				return false
			}
			next := row[len(row)-1].Next()
			wanted := slices.DeleteFunc(row, func(e storedEntry) bool { return e.before(from) || !e.before(to) })
			more = overlay(wanted, takeUpTo(next), visit)
			return more && next.before(to)
		})
		err = cmp.Or(scanErr, err)
	}
	if err == nil && more {
		overlay(nil, changes, visit)
	}
	return err
}

// stageIndex adds the changes of an index to b, with the pages that they change.
func (d *draft) stageIndex(b Batch, i Index, t *Topic) error {
	x := d.indexes[i]
	changes := x.changes
	w := pageWriter{batch: b, index: i, prefix: d.prefix, maxBytes: t.limits.PageBytes}
	mayShare := i.isPaged() && len(changes) >= t.limits.PagedChanges && t.askForFormat()

	// A new page must not enclose a stored row, so the rows are read for it too.
	if !d.cleared && (mayShare || x.mayBeInPage(changes[0].Entry)) {
		endKey := d.storedKey(i.cellEnd(changes[len(changes)-1].Entry).afterPage(i))
		var row []storedEntry
		err := b.Seek(d.storedKey(changes[0].key(i)), endKey, func(key, value []byte) (next []byte) {
			var damage error
			if row, damage = appendRow(row[:0], key[len(d.prefix):], value); damage != nil {
				return append(slices.Clone(key), 0) // as for a lost key, only the reads of this table fail
			}
			from, to := countBefore(changes, row[0].Entry), countBefore(changes, row[len(row)-1].Next())
			w.addNew(changes[:from], mayShare)
			if from < to {
				w.rewrite(key, row, changes[from:to])
			}
			if changes = changes[to:]; len(changes) == 0 {
				return nil
			}
			return w.keyOf(changes[0].Entry)
		})
		if err != nil {
			return err
		}
	}
	w.addNew(changes, mayShare)

	if w.hasPage && !x.mayBeInPage(w.lastPage) {
		x.lastPage, x.hasPages = w.lastPage, true
	}
	return nil
}
