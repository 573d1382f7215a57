package meta

import (
	"bytes"
	"maps"
	"slices"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/batchrepr"

	"github.com/runnelmq/runnel/internal/kafka"
)

// Contents are the keys and values of a store.
type Contents map[string][]byte

// Salvage reads a store's tables and write-ahead logs, by file name, without pebble's manifest. It returns the newest
// readable value of each key. It also returns damage in the logs, which pebble may take for a torn end. cacheID is as
// in Options.
func Salvage(files map[string][]byte, cacheID string) (c Contents, found []*kafka.CorruptError) {
	names := slices.Sorted(maps.Keys(files))
	var all table
	for _, name := range names {
		if _, isTable := fileNumber(name, ".sst"); isTable {
			t := readTable(files[name], allKeys)
			all.points, all.deletions = append(all.points, t.points...), append(all.deletions, t.deletions...)
		}
		if number, isLog := fileNumber(name, ".log"); isLog {
			if pos := all.readWAL(files[name], uint32(number), false); pos >= 0 {
				found = append(found, unreadableWrite(name, pos))
			}
		}
	}
	c = all.contents()

	// Only the store itself knows whether its last engine has met a power cut. If not, its newest log is read again.
	name, number := newestLog(names)
	if name == "" || cacheID == "" || string(c[string(keyCacheID)]) != cacheID {
		return c, found
	}
	pos := all.readWAL(files[name], number, true)
	if pos < 0 {
		return c, found
	}
	found = slices.DeleteFunc(found, func(d *kafka.CorruptError) bool { return d.File == name })
	return all.contents(), append(found, unreadableWrite(name, pos))
}

// contents returns the newest value of each key.
func (t *table) contents() Contents {
	newest := map[string]point{}
	for _, p := range t.points {
		if p.seq >= newest[p.key].seq {
			newest[p.key] = p
		}
	}
	c := Contents{}
	for k, p := range newest {
		if k != "" && !p.deleted && !t.deletes([]byte(k), p.seq) {
			c[k] = p.value
		}
	}
	return c
}

// readWAL adds the writes of a log to t, and returns the position of its first damage or -1. Nothing after a torn end
// counts. See parseWAL for cacheIntact.
func (t *table) readWAL(data []byte, number uint32, cacheIntact bool) (damaged int) {
	chunks, damaged := parseWAL(data, number, cacheIntact)
	var record []byte // nil: one of its chunks is missing
	due := 0
	for _, c := range chunks {
		if c.pos != due {
			record = nil
		}
		if c.first {
			record = []byte{}
		}
		if record != nil {
			record = append(record, data[c.pos+c.header:c.end]...)
		}
		if c.last {
			t.addBatch(record)
			record = nil
		}
		due = c.next()
	}
	return damaged
}

func (t *table) addBatch(record []byte) {
	h, ok := batchrepr.ReadHeader(record)
	if !ok {
		return
	}
	for r, seq := batchrepr.Read(record), h.SeqNum; ; seq++ {
		switch kind, k, v, ok, _ := r.Next(); {
		case !ok:
			return
		case kind == pebble.InternalKeyKindRangeDelete:
			t.deletions = append(t.deletions, rangeDeletion{span{k, v}, seq})
		case kind == pebble.InternalKeyKindSet, kind == pebble.InternalKeyKindDelete:
			t.addPoint(pebble.MakeInternalKey(k, seq, kind), v)
		}
	}
}

// Contents returns all readable keys.
func (s *Store) Contents() (Contents, error) {
	c := Contents{}
	return c, s.scan(nil, func(k, v []byte) error {
		c[string(k)] = bytes.Clone(v)
		return nil
	})
}

// NewerThan reports whether c has writes that old lacks. It compares the values that can only rise.
func (c Contents) NewerThan(old Contents) bool {
	for key, v := range c {
		k := []byte(key)
		was, ok := old[key]
		rises := bytes.Equal(k, keyIncarnation) || bytes.Equal(k, keyProducerID) ||
			(ok && (partitionKind(k) == kindRecovery || partitionKind(k) == kindStart))
		if rises && bytes.Compare(v, was) > 0 {
			return true
		}
	}
	return false
}

// Load durably fills a new store. A lost key gets its last readable value, and the damage list is dropped. If anything may be
// lost, the caller must then call Distrust.
func (s *Store) Load(c Contents) error {
	b := s.NewBatch()
	for key, v := range c {
		k, older := bytes.CutPrefix([]byte(key), []byte{spaceOlder})
		if _, newer := c[string(k)]; !(older && newer) && !bytes.Equal(k, keyDamage) && checkQueueKey(k, v) == nil {
			b.set(k, v)
		}
	}
	return b.Commit(true)
}
