package tables

import (
	"github.com/runnelmq/runnel/internal/processor/cache"
	"github.com/runnelmq/runnel/internal/processor/form"
)

// This file derives the records of due keys from their entries. A due key has no slot: its record changes when a batch is sealed in
// which its entry's listedAs has changed.

// listedAs is what an entry says of its due key.
type listedAs struct {
	at       int64 // form.Never: it has none
	isByWall bool
}

var notListed = listedAs{at: form.Never}

// listedAsOf returns how a record is listed. Its value may be nil.
func listedAsOf(key string, value []byte) listedAs {
	if value == nil || !form.KindOf(key).HasEntries() {
		return notListed
	}
	at, isByWall := form.ListedOf(value)
	return listedAs{at, isByWall}
}

func (l listedAs) key(entryKey string) string {
	return form.DueKey(form.ListOf(entryKey, l.isByWall), entryKey, l.at)
}

// relistSize returns the number of changes that take an entry from one due key to another, and the bytes of their keys and values.
func relistSize(entryKey string, from, to listedAs) (records, bytes int) {
	if from == to {
		return 0, 0
	}
	if from != notListed {
		records++
	}
	if to != notListed {
		records++
		bytes = len(form.DueKeyValue)
	}
	return records, bytes + records*(len(entryKey)+form.DueKeyOverhead)
}

// relist adds those changes to records, and counts them in a digest.
func relist(records *cache.Batch, digest *form.Digest, entryKey string, from, to listedAs) {
	if from == to {
		return
	}
	if from != notListed {
		key := from.key(entryKey)
		digest.Remove(key, form.DueKeyValue)
		records.Set(key, nil)
	}
	if to != notListed {
		key := to.key(entryKey)
		digest.Add(key, form.DueKeyValue)
		records.Set(key, form.DueKeyValue)
	}
}

// IsListed reports whether an entry is still listed as it was when it fell due.
func (s *State) IsListed(d *DueEntry) (bool, error) {
	value, err := s.work.peek(d.key)
	return listedAsOf(d.key, value).at == d.listed, err
}
