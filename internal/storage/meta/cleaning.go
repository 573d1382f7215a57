package meta

import (
	"encoding/binary"
	"slices"
)

// AppendTime says that the last append to the segment that holds Offset was not after Time, in ms.
type AppendTime struct{ Offset, Time int64 }

func appendTimeKey(p PartitionID, offset int64) []byte {
	return p.key(kindAppendTime, string(putInt64(offset)))
}

// SetAppendTime records an append time of p's log.
func (s *Store) SetAppendTime(p PartitionID, t AppendTime, sync bool) error {
	return s.set(appendTimeKey(p, t.Offset), putInt64(t.Time), sync)
}

// DropAppendTime forgets the append time at an offset. Not synced.
func (s *Store) DropAppendTime(p PartitionID, offset int64) error {
	b := s.NewBatch()
	b.delete(appendTimeKey(p, offset))
	return b.Commit(false)
}

// AppendTimes calls fn with the append times of p's log, by offset.
func (s *Store) AppendTimes(p PartitionID, fn func(AppendTime)) error {
	return s.scan(p.key(kindAppendTime, ""), func(suffix, v []byte) error {
		offset, err := getInt64("append time", suffix)
		if err != nil {
			return err
		}
		time, err := getInt64("append time", v)
		if err == nil {
			fn(AppendTime{offset, time})
		}
		return err
	})
}

// MissedTombstone is the last tombstone that compaction has removed before every group had passed it.
type MissedTombstone struct {
	Offset int64
	Time   int64 // of the removal, in ms
}

// SetMissedTombstone durably records m for p.
func (s *Store) SetMissedTombstone(p PartitionID, m MissedTombstone) error {
	return s.set(p.key(kindMissed, ""), slices.Concat(putInt64(m.Offset), putInt64(m.Time)), true)
}

// MissedTombstone returns what SetMissedTombstone has recorded, or the zero value.
func (s *Store) MissedTombstone(p PartitionID) (m MissedTombstone, err error) {
	_, err = s.get(p.key(kindMissed, ""), func(v []byte) error {
		if len(v) != 16 {
			return corrupt("missed tombstone", v)
		}
		m = MissedTombstone{int64(binary.BigEndian.Uint64(v)), int64(binary.BigEndian.Uint64(v[8:]))}
		return nil
	})
	return m, err
}
