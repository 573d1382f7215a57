package meta

import (
	"encoding/binary"
	"slices"
	"time"
)

// This file deals with stores and logs that have gone back in time, while Kafka clients remember what came later.

var (
	// keyOutdated marks a store that may lack writes which clients have seen: a backup, or a rebuilt store. The value is the time
	// of the backup in ms, or 0 if it is unknown.
	keyOutdated = []byte("\x00outdated")
	keyRestored = []byte("\x00restored")
	// keyAcknowledged, beside keyOutdated, says that the store lacks nothing that was acknowledged as synced.
	keyAcknowledged = []byte("\x00acknowledged")
	// keyUnknownProducers holds Restored.UnknownProducers, if the value differs from Restored.FirstProducerID.
	keyUnknownProducers = []byte("\x00unknown-producers")
)

// Loss says that a log may have lost its end, so that its offsets now stand for other records.
type Loss struct {
	Epoch int32 // the first leader epoch afterwards; 0: there was no loss
	Time  int64 // ms, when it was noticed
}

const lossBytes = 4 + 8

func (l Loss) encode() []byte {
	return append(binary.BigEndian.AppendUint32(nil, uint32(l.Epoch)), putInt64(l.Time)...)
}

func decodeLoss(v []byte) Loss {
	return Loss{Epoch: int32(binary.BigEndian.Uint32(v)), Time: int64(binary.BigEndian.Uint64(v[4:]))}
}

// SetLoss adds the latest loss of p's log to the batch.
func (b *Batch) SetLoss(p PartitionID, l Loss) { b.set(p.key(kindLoss, ""), l.encode()) }

// Loss returns what SetLoss has recorded, or the zero value if it has recorded nothing.
func (s *Store) Loss(p PartitionID) (l Loss, err error) {
	_, err = s.get(p.key(kindLoss, ""), func(v []byte) error {
		if len(v) != lossBytes {
			return corrupt("loss", v)
		}
		l = decodeLoss(v)
		return nil
	})
	return l, err
}

// Restored describes the last time that an engine has started on an outdated store. It is zero if that has never happened.
type Restored struct {
	Loss                  // of all logs
	FirstProducerID int64 // lower ids were issued before
	// UnknownProducers is the FirstProducerID of the last restore that may have lost acknowledged steps of transactions.
	UnknownProducers int64
}

// Restored returns what CatchUp has recorded.
func (s *Store) Restored() (r Restored, err error) {
	_, err = s.get(keyRestored, func(v []byte) error {
		if len(v) != lossBytes+8 {
			return corrupt("restored", v)
		}
		r = Restored{Loss: decodeLoss(v), FirstProducerID: int64(binary.BigEndian.Uint64(v[lossBytes:]))}
		return nil
	})
	if isLost(err) {
		return Restored{}, nil
	}
	if err != nil {
		return r, err
	}
	r.UnknownProducers = r.FirstProducerID
	_, err = s.get(keyUnknownProducers, func(v []byte) (err error) {
		r.UnknownProducers, err = getInt64("unknown-producers", v)
		return err
	})
	return r, err
}

// markOutdated makes the next engine on this store call CatchUp. A copy of a backup keeps the time of the backup.
func (s *Store) markOutdated(since time.Time) error {
	marked, err := s.get(keyOutdated, func([]byte) error { return nil })
	if marked || err != nil {
		return err
	}
	return s.set(keyOutdated, putInt64(since.UnixMilli()), false)
}

// These constants say how far CatchUp skips. The original engine has continued after the backup, and engines on earlier restores
// of the same backup may have too. The store knows nothing of them, so the distance grows with the age of the backup.
const (
	epochMargin  = 1000                 // and one more for each second
	idsPerMilli  = idBlock              // on top of idMargin
	maxBackupAge = 180 * 24 * time.Hour // a wrong clock must not use up the epochs
)

// CatchUp advances an outdated store, in one synced batch, past all that clients may remember from the time that the store lacks.
// It does nothing to a store that is not marked as outdated, unless isBackup is set, since the backups of earlier versions have
// no mark. now is the wall clock in ms. Call it before MarkOpen.
//
// Leader epochs, producer ids and generations continue far ahead. Members of other processes are removed, so they join
// again and start from the committed offsets.
func (s *Store) CatchUp(isBackup bool, now int64) error {
	var since int64
	marked, err := s.get(keyOutdated, func(v []byte) (err error) {
		since, err = getInt64("outdated", v)
		return err
	})
	if err != nil && !isLost(err) {
		return err
	}
	if !marked && !isBackup {
		return nil
	}
	var age int64 // ms
	if since != 0 {
		age = min(max(now-since, 0), maxBackupAge.Milliseconds())
	}
	margin := int32(epochMargin + age/1000)
	engine, err := s.EngineState()
	if err != nil {
		return err
	}
	restored := Restored{
		Epoch: engine.Incarnation + margin, Time: now,
		FirstProducerID: engine.NextProducerID + age*idsPerMilli,
	}
	b := s.NewBatch()
	b.set(keyIncarnation, binary.BigEndian.AppendUint32(nil, uint32(restored.Epoch)))
	b.set(keyProducerID, putInt64(restored.FirstProducerID))
	b.set(keyRestored, append(restored.Loss.encode(), putInt64(restored.FirstProducerID)...))
	b.delete(keyOutdated)
	if err := s.noteUnknownProducers(b); err != nil {
		return err
	}
	groups, err := s.Groups()
	if err != nil {
		return err
	}
	for name, g := range groups {
		if err := b.SetGroup(name, g.afterRestore(margin)); err != nil {
			return err
		}
	}
	return b.Commit(true)
}

// noteUnknownProducers adds the new value of Restored.UnknownProducers to b. If the store has all that was acknowledged, the
// value stays as it was, so that the transactions of Kafka clients can continue.
func (s *Store) noteUnknownProducers(b *Batch) error {
	hasAll, err := s.get(keyAcknowledged, func([]byte) error { return nil })
	if err != nil {
		return err
	}
	b.delete(keyAcknowledged)
	if !hasAll {
		b.delete(keyUnknownProducers)
		return nil
	}
	before, err := s.Restored()
	b.set(keyUnknownProducers, putInt64(before.UnknownProducers))
	return err
}

// afterRestore returns the group without the members of other processes, and margin generations later.
func (g Group) afterRestore(margin int32) Group {
	g.Generation = max(g.Generation, g.Reserved) + margin
	if len(g.Members) > 0 || g.Reserved > 0 {
		g.Reserved = g.Generation // says that members have gone
	}
	g.Members = slices.DeleteFunc(g.Members, func(m GroupMember) bool { return !m.Local })
	return g
}
