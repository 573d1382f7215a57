package meta

import (
	"bytes"
	"encoding/binary"
	"slices"

	"github.com/cockroachdb/pebble/v2"
)

// PartitionID identifies a partition by topic id, so it differs for a recreated topic.
type PartitionID struct {
	Topic     TopicID `json:"topic"`
	Partition int32   `json:"partition"`
}

const (
	kindAppendTime  = 'a'
	kindCleaned     = 'c'
	kindSketch      = 'd'
	kindEpoch       = 'e'
	kindMissed      = 'g'
	kindLoss        = 'l'
	kindRemoved     = 'm'
	kindName        = 'n'
	kindOffset      = 'o'
	kindCacheID     = 'p'
	kindRecovery    = 'r'
	kindSkip        = 'k'
	kindStart       = 's'
	kindGCWatermark = 'w'
	kindTxnIndex    = 't'
)

const partitionPrefix = 1 + 16 + 4

func (p PartitionID) key(kind byte, suffix string) []byte {
	k := make([]byte, 0, partitionPrefix+1+len(suffix))
	k = append(k, spacePartition)
	k = append(k, p.Topic[:]...)
	k = binary.BigEndian.AppendUint32(k, uint32(p.Partition))
	k = append(k, kind)
	return append(k, suffix...)
}

// splitPartitionKey is the inverse of key. k lacks the first byte.
func splitPartitionKey(k []byte) (p PartitionID, kind byte, suffix []byte, ok bool) {
	if len(k) < partitionPrefix {
		return p, 0, nil, false
	}
	n := copy(p.Topic[:], k)
	p.Partition = int32(binary.BigEndian.Uint32(k[n:]))
	return p, k[n+4], k[n+5:], true
}

func (p PartitionID) dirtyKey() []byte {
	k := append([]byte{spaceDirty}, p.Topic[:]...)
	return binary.BigEndian.AppendUint32(k, uint32(p.Partition))
}

// DirtyPartitions returns the partitions that were appended to since they were last closed cleanly.
func (s *Store) DirtyPartitions() (ps []PartitionID, err error) {
	err = s.scan([]byte{spaceDirty}, func(suffix, v []byte) error {
		if len(suffix) != partitionPrefix-1 {
			return corrupt("dirty partition", suffix)
		}
		p := PartitionID{Partition: int32(binary.BigEndian.Uint32(suffix[16:]))}
		copy(p.Topic[:], suffix)
		ps = append(ps, p)
		return nil
	})
	return ps, err
}

// Partition is what the store knows of a partition's log.
type Partition struct {
	Dirty         bool  // appended to since it was last closed cleanly
	RecoveryPoint int64 // the log is durable up to this offset
	LogStart      int64
	Cleaned       int64 // compacted up to this offset
	GCWatermark   int64 // finished records may have been removed below this offset
}

// TxnIndex is what is known of a segment's transaction index.
type TxnIndex struct {
	Entries int32
	CRC     uint32
}

// dirty reports whether p has its dirty mark, or may have lost it.
func (s *Store) dirty(p PartitionID) (bool, error) {
	found, err := s.get(p.dirtyKey(), func([]byte) error { return nil })
	if isLost(err) {
		return true, nil
	}
	return found, err
}

// Partition reads what is known of p; zero for one that was never appended to.
func (s *Store) Partition(p PartitionID) (st Partition, err error) {
	if st.Dirty, err = s.dirty(p); err != nil {
		return st, err
	}
	if _, err = s.get(p.key(kindRecovery, ""), func(v []byte) (err error) {
		st.RecoveryPoint, err = getInt64("recovery point", v)
		return err
	}); err != nil {
		return st, err
	}
	if _, err = s.get(p.key(kindStart, ""), func(v []byte) (err error) {
		st.LogStart, err = getInt64("log start offset", v)
		return err
	}); err != nil {
		return st, err
	}
	if _, err = s.get(p.key(kindGCWatermark, ""), func(v []byte) (err error) {
		st.GCWatermark, err = getInt64("GC watermark", v)
		return err
	}); err != nil {
		return st, err
	}
	_, err = s.get(p.key(kindCleaned, ""), func(v []byte) (err error) {
		st.Cleaned, err = getInt64("cleaner point", v)
		return err
	})
	return st, err
}

// TxnIndexes returns what is known of the transaction indexes of p's segments, by base offset; nil: nothing.
func (s *Store) TxnIndexes(p PartitionID) (all map[int64]TxnIndex, err error) {
	err = s.scan(p.key(kindTxnIndex, ""), func(suffix, v []byte) error {
		if len(suffix) != 8 || len(v) != 8 {
			return corrupt("transaction index", v)
		}
		if all == nil {
			all = map[int64]TxnIndex{}
		}
		all[int64(binary.BigEndian.Uint64(suffix))] = TxnIndex{
			int32(binary.BigEndian.Uint32(v)), binary.BigEndian.Uint32(v[4:]),
		}
		return nil
	})
	return all, err
}

// SetTxnIndex records what is known of the transaction index of p's segment with this base offset.
func (s *Store) SetTxnIndex(p PartitionID, base int64, t TxnIndex, sync bool) error {
	v := binary.BigEndian.AppendUint32(nil, uint32(t.Entries))
	return s.set(p.key(kindTxnIndex, string(putInt64(base))), binary.BigEndian.AppendUint32(v, t.CRC), sync)
}

// DropTxnIndexes forgets the transaction indexes of p's segments below base. Not synced.
func (s *Store) DropTxnIndexes(p PartitionID, base int64) error {
	b := s.NewBatch()
	b.deleteRange(p.key(kindTxnIndex, string(putInt64(0))), p.key(kindTxnIndex, string(putInt64(base))))
	return b.Commit(false)
}

// MarkDirty records that p is about to be appended to, and that its batches carry this leader epoch from offset start
// on. Durable when it returns nil: until then no append may be acknowledged.
func (s *Store) MarkDirty(p PartitionID, epoch int32, start int64) error {
	b := s.NewBatch()
	b.set(p.dirtyKey(), nil)
	k := p.key(kindEpoch, string(binary.BigEndian.AppendUint32(nil, uint32(epoch))))
	known, err := s.get(k, func([]byte) error { return nil })
	if err != nil {
		return err
	}
	if !known {
		b.set(k, putInt64(start))
	}
	return b.Commit(true)
}

// Epoch is a leader epoch of a partition and the first offset that carries it.
type Epoch struct {
	Epoch int32
	Start int64
}

// Epochs returns p's leader epochs, rising.
func (s *Store) Epochs(p PartitionID) ([]Epoch, error) {
	var es []Epoch
	err := s.scan(p.key(kindEpoch, ""), func(suffix, v []byte) error {
		start, err := getInt64("leader epoch", v)
		if err != nil || len(suffix) != 4 {
			return corrupt("leader epoch", v)
		}
		es = append(es, Epoch{int32(binary.BigEndian.Uint32(suffix)), start})
		return nil
	})
	return es, err
}

// SetRecoveryPoint records that p's log is durable up to offset (exclusive).
func (s *Store) SetRecoveryPoint(p PartitionID, offset int64, sync bool) error {
	return s.set(p.key(kindRecovery, ""), putInt64(offset), sync)
}

// RemovedEnds says where the removed records before a log start ended. The offsets from those ends up to the log start held only
// transaction markers, or nothing.
type RemovedEnds struct {
	LogStart  int64
	Records   int64 // the offset after the last record
	Committed int64 // the offset after the last record that was not aborted
}

// SetLogStart durably records p's log start offset. It stores the ends too, but only if Committed lies before the log start.
func (s *Store) SetLogStart(p PartitionID, ends RemovedEnds) error {
	b := s.NewBatch()
	b.set(p.key(kindStart, ""), putInt64(ends.LogStart))
	if ends.Committed < ends.LogStart {
		b.set(p.key(kindRemoved, ""), slices.Concat(putInt64(ends.LogStart), putInt64(ends.Records), putInt64(ends.Committed)))
	}
	return b.Commit(true)
}

// RemovedEnds returns the last ends that SetLogStart has kept. The log start may have moved on since.
func (s *Store) RemovedEnds(p PartitionID) (ends RemovedEnds, ok bool, err error) {
	ok, err = s.get(p.key(kindRemoved, ""), func(v []byte) error {
		if len(v) != 24 {
			return corrupt("ends of removed records", v)
		}
		ends.LogStart = int64(binary.BigEndian.Uint64(v))
		ends.Records = int64(binary.BigEndian.Uint64(v[8:]))
		ends.Committed = int64(binary.BigEndian.Uint64(v[16:]))
		return nil
	})
	return ends, ok, err
}

// SetCleaned records that p's log is compacted up to offset (exclusive). Not synced: losing it only repeats work.
func (s *Store) SetCleaned(p PartitionID, offset int64) error {
	return s.set(p.key(kindCleaned, ""), putInt64(offset), false)
}

// SetGCWatermark durably records that finished records may be removed from p's log below offset.
func (s *Store) SetGCWatermark(p PartitionID, offset int64) error {
	return s.set(p.key(kindGCWatermark, ""), putInt64(offset), true)
}

// Range is a range of offsets, To exclusive.
type Range struct{ From, To int64 }

// SetSkip durably records that p's readers skip damage within r. Calls must not be concurrent.
func (s *Store) SetSkip(p PartitionID, r Range) error {
	k := p.key(kindSkip, string(putInt64(r.From)))
	if _, err := s.get(k, func(v []byte) error {
		to, err := getInt64("skipped range", v)
		r.To = max(r.To, to)
		return err
	}); err != nil {
		return err
	}
	return s.set(k, putInt64(r.To), true)
}

// Skips returns the ranges of SetSkip, by From.
func (s *Store) Skips(p PartitionID) ([]Range, error) {
	var rs []Range
	err := s.scan(p.key(kindSkip, ""), func(suffix, v []byte) error {
		from, err := getInt64("skipped range", suffix)
		if err != nil {
			return err
		}
		to, err := getInt64("skipped range", v)
		rs = append(rs, Range{from, to})
		return err
	})
	return rs, err
}

// Sync makes everything durable that was written before.
func (s *Store) Sync() error {
	return s.write(func(db database) error { return db.LogData(nil, pebble.Sync) })
}

// Offset is a position that a group has committed.
type Offset struct {
	Offset      int64
	LeaderEpoch int32
	Time        int64 // commit time in ms
	Metadata    string
}

// UnsetEpoch is stored for a leader epoch of 0 that may be only the zero value of a field that was left out.
const UnsetEpoch = -2

// AsGiven returns the offset as the application has given it, with 0 for UnsetEpoch.
func (o Offset) AsGiven() Offset {
	if o.LeaderEpoch == UnsetEpoch {
		o.LeaderEpoch = 0
	}
	return o
}

// SetOffset adds the committed offset of a group in p to the batch.
func (b *Batch) SetOffset(p PartitionID, group string, o Offset) {
	v := binary.BigEndian.AppendUint64(nil, uint64(o.Offset))
	v = binary.BigEndian.AppendUint32(v, uint32(o.LeaderEpoch))
	v = binary.BigEndian.AppendUint64(v, uint64(o.Time))
	b.set(p.key(kindOffset, group), append(v, o.Metadata...))
	b.offsets = append(b.offsets, offsetKey{p, group})
}

// Offset returns the offset that group has committed in p, if any.
func (s *Store) Offset(p PartitionID, group string) (o Offset, ok bool, err error) {
	ok, err = s.get(p.key(kindOffset, group), func(v []byte) (err error) {
		o, err = decodeOffset(v)
		return err
	})
	return o, ok, err
}

// OffsetsIn calls fn with the committed offsets of all groups in p.
func (s *Store) OffsetsIn(p PartitionID, fn func(group string, o Offset) error) error {
	return s.scan(p.key(kindOffset, ""), func(group, v []byte) error {
		o, err := decodeOffset(v)
		if err != nil {
			return err
		}
		return fn(string(group), o)
	})
}

func decodeOffset(v []byte) (o Offset, err error) {
	if len(v) < 20 {
		return o, corrupt("committed offset", v)
	}
	o.Offset = int64(binary.BigEndian.Uint64(v))
	o.LeaderEpoch = int32(binary.BigEndian.Uint32(v[8:]))
	o.Time = int64(binary.BigEndian.Uint64(v[12:]))
	o.Metadata = string(v[20:])
	return o, nil
}

// SetCacheID records in which page cache p is about to be written (vfs.FS.CacheID). It does not sync: the id becomes durable with
// the dirty mark, which the caller writes next.
func (s *Store) SetCacheID(p PartitionID, id string) error {
	return s.set(p.key(kindCacheID, ""), []byte(id), false)
}

// CacheID returns what SetCacheID has recorded, "" if nothing.
func (s *Store) CacheID(p PartitionID) (id string, err error) {
	_, err = s.get(p.key(kindCacheID, ""), func(v []byte) error {
		id = string(v)
		return nil
	})
	return id, err
}

// SetSketch records the sketch of p's log (log.Log.Sketch). Not synced: it only serves metrics.
func (s *Store) SetSketch(p PartitionID, sketch []byte) error {
	return s.set(p.key(kindSketch, ""), sketch, false)
}

// Sketch returns what SetSketch has recorded, nil if nothing. The caller owns it.
func (s *Store) Sketch(p PartitionID) (sketch []byte, err error) {
	_, err = s.get(p.key(kindSketch, ""), func(v []byte) error {
		sketch = bytes.Clone(v)
		return nil
	})
	return sketch, err
}
