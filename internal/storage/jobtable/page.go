package jobtable

import (
	"math"
	"slices"
)

// The store spends about as much on a row of 500 bytes as on an empty one, and a backlog has several entries for each job. So
// neighbouring entries of an index share a row, a page. A page is stored under its last entry, so the first row at or after
// any entry is the one that may contain it. Pages do not overlap. An entry that is stored alone is a page of one.

// storedEntry is an entry with its value.
type storedEntry struct {
	Entry
	value []byte
}

// isPaged reports whether entries of the index may share a row. To change a page, a checkpoint has to read it. That pays in the
// indexes whose entries come and go nearly in order, but not in one that is ordered by due times.
func (i Index) isPaged() bool {
	switch i {
	case ByOffset, ByAge, UndatedByOffset, Fresh.Index(), Ready.Index(), Held.Index(), AcceptedIDs, FreedIDs, HistoryByOffset:
		return true
	}
	return false
}

// An index is divided into cells, and a page lies within one. Without that limit, a search for an entry that is missing would have to
// pass all tombstones up to the next row. The sizes of the cells are part of the format.
const (
	jobCellBits = 5 // ByOffset has small cells, since they are read and cached whole
	cellBits    = 8
)

// cellEnd returns the last position in the cell of an entry.
func (i Index) cellEnd(e Entry) Entry {
	switch i {
	case ByOffset:
		return Entry{e.At, e.Offset | (1<<jobCellBits - 1)}
	case Fresh.Index(), UndatedByOffset, HistoryByOffset:
		return Entry{e.At, e.Offset | (1<<cellBits - 1)}
	case Held.Index():
		return Entry{e.At, math.MaxInt64}
	}
	return Entry{e.At | (1<<cellBits - 1), math.MaxInt64}
}

// pageMark follows the entry in the key of a page that has several entries.
const pageMark = 0

// afterPage returns the first key after a page that ends at e.
func (e Entry) afterPage(i Index) string { return e.key(i) + string(rune(pageMark+1)) }

// appendToPage appends an entry to the value of a page. previous is the entry before it, or for the first entry the page's last.
func appendToPage(page []byte, previous Entry, e storedEntry) []byte {
	return append(appendVarints(page, e.At-previous.At, e.Offset-previous.Offset, int64(len(e.value))), e.value...)
}

// appendRow appends the entries of a row of an index. Their values point into value.
func appendRow(entries []storedEntry, key, value []byte) ([]storedEntry, error) {
	isPage := len(key) == entryKeyLength+1 && key[entryKeyLength] == pageMark && Index(key[0]).isPaged()
	if isPage {
		key = key[:entryKeyLength]
	}
	last, err := decodeEntry(key)
	if err != nil {
		return entries, err
	}
	if !isPage {
		return append(entries, storedEntry{last, value}), nil
	}

	before := len(entries)
	r := reader{rest: value}
	for previous := last; len(r.rest) > 0 && !r.failed; {
		e := Entry{previous.At + r.number(), previous.Offset + r.number()}
		r.require(e.Offset >= 0 && (len(entries) == before || previous.before(e)))
		entries = append(entries, storedEntry{e, r.slice(math.MaxInt32)})
		previous = e
	}
	i := Index(key[0])
	if r.failed || len(entries) == before || entries[len(entries)-1].Entry != last || i.cellEnd(entries[before].Entry) != i.cellEnd(last) {
		return entries[:before], corrupt("page of jobs", value)
	}
	return entries, nil
}

// pageWriter turns entries, which it gets in order, into rows.
type pageWriter struct {
	batch    Batch
	index    Index
	prefix   []byte
	maxBytes int // of a page

	entries []storedEntry // of the page that is being filled
	bytes   int
	key     []byte // of the last row
	value   []byte
	// lastPage is the last entry of the last page that has several. hasPage says whether there is one.
	lastPage Entry
	hasPage  bool
}

// entryOverhead is about what a page spends on an entry besides its value.
const entryOverhead = 4

// add adds an entry to the page, or begins a new page if the entry does not fit. It keeps e.value until flush.
func (w *pageWriter) add(e storedEntry) {
	size := entryOverhead + len(e.value)
	if len(w.entries) > 0 && (w.bytes+size > w.maxBytes || w.index.cellEnd(w.entries[0].Entry).before(e.Entry)) {
		w.flush()
	}
	w.entries = append(w.entries, e)
	w.bytes += size
}

// addNew writes changes that no stored row lies between. Unless mayShare is set, each entry gets a row of its own.
func (w *pageWriter) addNew(changes []entryChange, mayShare bool) {
	for _, c := range changes {
		if c.isDeleted {
			w.batch.Delete(w.keyOf(c.Entry))
			continue
		}
		if !mayShare || w.leavesGapInHistory(c.storedEntry) {
			w.flush()
		}
		w.add(c.storedEntry)
	}
	w.flush()
}

// leavesGapInHistory reports whether e is a run of the history that does not begin where the page ends. The job in such a gap may
// finish while a keeper on Kafka has yet to read the history. That keeper would not see the page, and would write a row inside it.
func (w *pageWriter) leavesGapInHistory(e storedEntry) bool {
	if w.index != HistoryByOffset || len(w.entries) == 0 {
		return false
	}
	run, _ := decodeRun(e.Entry, e.value) // the table has just encoded it
	return run.Offset != w.entries[len(w.entries)-1].Offset+1
}

// rewrite replaces a stored row by its entries with the changes applied.
func (w *pageWriter) rewrite(key []byte, entries []storedEntry, changes []entryChange) {
	w.key = w.key[:0]
	overlay(entries, changes, func(e storedEntry) bool {
		w.add(e)
		return true
	})
	w.flush()
	if !slices.Equal(w.key, key) {
		w.batch.Delete(key)
	}
}

// flush writes the page that is being filled.
func (w *pageWriter) flush() {
	if len(w.entries) == 0 {
		return
	}
	last := w.entries[len(w.entries)-1]
	if len(w.entries) == 1 {
		w.batch.Set(w.keyOf(last.Entry), last.value)
	} else {
		w.value = w.value[:0]
		previous := last.Entry
		for _, e := range w.entries {
			w.value = appendToPage(w.value, previous, e)
			previous = e.Entry
		}
		w.key = append(w.keyOf(last.Entry), pageMark)
		w.batch.Set(w.key, w.value)
		w.lastPage, w.hasPage = last.Entry, true
	}
	w.entries = w.entries[:0]
	w.bytes = 0
}

// keyOf returns the key of an entry in the store. It is valid until the next call.
func (w *pageWriter) keyOf(e Entry) []byte {
	w.key = e.appendKey(append(w.key[:0], w.prefix...), w.index)
	return w.key
}
