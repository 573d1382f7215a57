package meta

import (
	"bytes"
	"encoding/binary"
	"slices"

	"github.com/cockroachdb/pebble/v2"

	"github.com/runnelmq/runnel/internal/storage/batch"
	"github.com/runnelmq/runnel/internal/storage/jobtable"
)

// The cache of a queue on Kafka can be used before it has its history, that is, the keys of finished jobs and the copies of their
// records. The cache first gets an extract, which has all other keys. A backfill adds the history later. See package statelog.

// NeededRecords returns the first offset at or after from whose record the queue needs to run its jobs.
type NeededRecords func(p PartitionID, from int64) int64

// skipHistory returns nil if a key belongs in an extract. Otherwise it returns the next key that may belong there.
func skipHistory(key, value []byte, needed NeededRecords) (next []byte) {
	if !isCopyKey(key) {
		prefix, rest := cutTablePrefix(key)
		if end := jobtable.EndOfHistory(rest); end != "" {
			return slices.Concat(prefix, []byte(end))
		}
		return nil
	}
	if len(value) < batch.HeaderSize {
		return nil // Copies reports the damage when it reads this key
	}
	p := PartitionID{TopicID(key[1:]), int32(binary.BigEndian.Uint32(key[partitionPrefix-4:]))}
	if first := p.copyKey(needed(p, batch.Batch(value).BaseOffset())); bytes.Compare(first, key) > 0 {
		return first
	}
	return nil
}

func isCopyKey(key []byte) bool { return len(key) == partitionPrefix+8 && key[0] == spaceMirror }

// cutTablePrefix splits a key of a job table into the table's prefix and the rest. It returns nil for any other key.
func cutTablePrefix(key []byte) (prefix, rest []byte) {
	if len(key) <= partitionPrefix || key[0] != spaceJobs {
		return nil, nil
	}
	length := partitionPrefix + 1 + int(key[partitionPrefix])
	if len(key) < length || int32(binary.BigEndian.Uint32(key[partitionPrefix-4:])) == jobtable.AllPartitions {
		return nil, nil
	}
	return key[:length], key[length:]
}

// mayBeHistory reports whether an extract can lack a key.
func mayBeHistory(key []byte) bool {
	_, rest := cutTablePrefix(key)
	return isCopyKey(key) || jobtable.EndOfHistory(rest) != ""
}

// backfill tracks the keys that have been set or deleted since the extract began. Older changes of these keys are outdated, and
// Backfill skips them.
type backfill struct {
	keys   map[string]struct{}
	ranges []span
}

func (f *backfill) note(changes []byte) error {
	return eachChange(changes, func(kind byte, key, value []byte) {
		if kind == changeDeleteRange {
			f.ranges = append(f.ranges, span{bytes.Clone(key), bytes.Clone(value)})
		} else if mayBeHistory(key) {
			f.keys[string(key)] = struct{}{}
		}
	})
}

func (f *backfill) lacks(key []byte) bool {
	if !mayBeHistory(key) {
		return false
	}
	_, isCurrent := f.keys[string(key)]
	return !isCurrent && !slices.ContainsFunc(f.ranges, func(r span) bool { return r.contains(key) })
}

// BeginBackfill starts to track which keys of the history are changed, so that Backfill does not overwrite them with older
// values. Call it on an empty store with a Recorder, before replaying an extract. Call EndBackfill when the backfill is over.
func (s *Store) BeginBackfill() {
	s.order.Lock()
	defer s.order.Unlock()
	s.backfill = &backfill{keys: map[string]struct{}{}}
}

// EndBackfill frees the memory of a backfill, if there is one.
func (s *Store) EndBackfill() {
	s.order.Lock()
	defer s.order.Unlock()
	s.backfill = nil
}

// Backfill applies changes from before the extract while the store is in use. It applies only the changes of the history that the
// store lacks, and does not pass them to the Recorder. It ignores range deletions, so there must be none before the extract.
func (s *Store) Backfill(changes []byte) error {
	err := s.write(func(db database) error {
		s.order.Lock()
		defer s.order.Unlock()
		b := s.NewBatch()
		invalid := eachChange(changes, func(kind byte, key, value []byte) {
			switch {
			case kind == changeSet && s.backfill.lacks(key):
				b.set(key, value)
			case kind == changeDelete && s.backfill.lacks(key):
				b.delete(key)
			}
		})
		if invalid != nil {
			return invalid
		}
		return db.Apply(b.b, pebble.NoSync)
	})
	if err != nil {
		return err
	}
	return s.awaitFlushes()
}

// DeletesRange reports whether one of the changes is a range deletion. It stops at the first invalid change.
func DeletesRange(changes []byte) (found bool) {
	_ = eachChange(changes, func(kind byte, _, _ []byte) { found = found || kind == changeDeleteRange })
	return found
}

// eachChange calls fn with each change in a slice. Unlike readChanges, it copies nothing.
func eachChange(changes []byte, fn func(kind byte, key, value []byte)) error {
	for r := changes; len(r) > 0; {
		kind := r[0]
		if kind != changeSet && kind != changeDelete && kind != changeDeleteRange {
			return errInvalidChange
		}
		key, rest, ok := cutString(r[1:])
		var value []byte
		if ok && kind != changeDelete {
			value, rest, ok = cutString(rest)
		}
		if !ok {
			return errInvalidChange
		}
		fn(kind, key, value)
		r = rest
	}
	return nil
}

// cutString undoes appendString.
func cutString(b []byte) (s, rest []byte, ok bool) {
	length, n := binary.Uvarint(b)
	if n <= 0 || length > uint64(len(b)-n) {
		return nil, nil, false
	}
	return b[n : n+int(length)], b[n+int(length):], true
}
