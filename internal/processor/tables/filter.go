package tables

import (
	"github.com/runnelmq/runnel/internal/processor/cache"
	"github.com/runnelmq/runnel/internal/processor/form"
)

const (
	// A new filter has filterBytesPerKey for filterGrowth times the present keys, within these bounds.
	filterBytesPerKey = 2
	filterGrowth      = 8
	leastFilterBytes  = 32 << 10
	maxFilterBytes    = 8 << 20
	// maxKeysPerByte leaves each key two bits of the largest filter. With fewer, it would spare too few reads.
	maxKeysPerByte = 4

	// creditPerMiss is how many bytes of the cache are read into the filter for each read that has found nothing.
	creditPerMiss = 16 << 10
	// filterScan is how many pairs are read at a time.
	filterScan = 256
)

// entryKeys spans all tables, windows and timers.
var entryKeys = cache.Span{From: form.KindTable.Prefix(), To: form.KindDueKey.Prefix()}

// keyFilter knows most entries that do not exist. It is filled a little at each read of the cache that finds nothing. So it delays
// no start, and costs nothing to a program that has no such reads.
type keyFilter struct {
	// keys has each entry of the cache that is not in unread, and each that has changed since. It is nil before the first miss, and
	// once it is full.
	keys   cache.Filter
	unread cache.Span
	credit int   // bytes that may be read
	room   int64 // for new keys
}

// lacks reports whether an entry that has no slot is certain not to exist.
func (f *keyFilter) lacks(key string) bool {
	return f.keys != nil && form.KindOf(key).HasEntries() && !f.unread.Contains(key) && f.keys.Lacks(key)
}

// add notes a key that gets a value. Since a filter cannot forget deleted keys, it is dropped when it is full.
func (f *keyFilter) add(key string) {
	if f.keys == nil || !form.KindOf(key).HasEntries() {
		return
	}
	f.keys.Add(key)
	f.room--
	if f.room < 0 {
		f.keys = nil
	}
}

// noteMiss continues to fill the filter, after the snapshot has had no value for an entry.
func (w *workspace) noteMiss() error {
	f := &w.filter
	if f.keys == nil && !w.beginFilter() {
		return nil
	}
	if f.unread.IsEmpty() {
		return nil
	}
	f.credit += creditPerMiss
	if f.credit < 0 {
		return nil
	}
	pairs, rest, err := w.scanCache(f.unread, filterScan)
	if err != nil {
		return err
	}
	for _, p := range pairs {
		f.keys.Add(p.Key)
		f.credit -= cache.PairSize(p.Key, p.Value)
	}
	f.unread = rest
	return nil
}

// beginFilter makes a filter of the keys that the cache may lack. It reports false if the state is too large for one.
func (w *workspace) beginFilter() bool {
	keys := max(w.keys, int64(len(w.sealed)+len(w.changed)))
	largest := int64(w.cache.Budget().Share(maxFilterBytes))
	if keys > maxKeysPerByte*largest {
		return false
	}
	bytes := min(max(keys*filterGrowth*filterBytesPerKey, leastFilterBytes), largest)
	w.filter = keyFilter{keys: cache.NewFilter(int(bytes)), unread: entryKeys, room: max(bytes/filterBytesPerKey-keys, 2*keys)}
	w.eachPending(func(key string, _ *slot) { w.filter.keys.Add(key) })
	return true
}
