package meta

import (
	"encoding/binary"
	"encoding/json"
	"math"
)

// This file serves repair and import, which use a store without an engine.

// EngineState is what the store knows of the engine.
type EngineState struct {
	Clean          bool // the last shutdown was clean
	Incarnation    int32
	NextProducerID int64
}

// EngineState reads the engine's keys. Those that are absent read as zero.
func (s *Store) EngineState() (e EngineState, err error) {
	if e.Clean, err = s.get(keyClean, func([]byte) error { return nil }); err != nil {
		return e, err
	}
	if _, e.Incarnation, err = s.incarnation(); err != nil {
		return e, err
	}
	e.NextProducerID, err = s.nextProducerID()
	return e, err
}

// MayIssue reports whether the store has handed out this producer id, or may do so later.
func (e EngineState) MayIssue(id int64) bool {
	return id >= firstProducerID || (id >= 0 && e.NextProducerID < firstProducerID)
}

// KeysLost reports whether the known damage may have taken any key.
func (s *Store) KeysLost() bool { return s.knownDamage().find(allKeys) != nil }

// idMargin is more producer ids than an outdated store can have missed.
const idMargin = 1 << 32

// Distrust makes a store safe to use even though any of its values may be outdated, by the rules of Repair. epoch and producerID
// are the highest values known to be used. New values begin well above them, since higher ones may have been used without a
// trace.
func (s *Store) Distrust(epoch int32, producerID int64) error {
	b := s.NewBatch()
	b.set(keyIncarnation, binary.BigEndian.AppendUint32(nil, uint32(epoch+epochMargin)))
	b.set(keyProducerID, putInt64(max(producerID, firstProducerID)+idMargin))
	b.set(keyClock, encodeClock(lostClock))
	b.set(keyOutdated, putInt64(0))
	b.delete(keyClean)
	b.deletePrefix([]byte{spaceJobs})
	if err := s.scan(nil, func(k, v []byte) error {
		switch k[0] {
		case spaceGroup, spaceAmendment, spaceSubscription, spaceTxn:
			b.delete(k)
		case spaceName:
			b.set(k, binary.BigEndian.AppendUint16(append([]byte(nil), v[:min(len(v), 8)]...), math.MaxInt16))
		case spaceQueueState:
			e, err := decodeQueueEntry(k[min(len(k), partitionPrefix):], v)
			if err == nil && e.isFloor {
				e.floor.Jobs = nil
				b.set(k, e.floor.encode())
			} else {
				b.delete(k) // even a finished run may cover jobs of a job table
			}
		}
		return nil
	}); err != nil {
		return err
	}
	return b.Commit(true)
}

// MarkUnclean makes the next engine start as after a crash.
func (b *Batch) MarkUnclean() { b.delete(keyClean) }

// MarkDirty makes the next engine recover p's log.
func (b *Batch) MarkDirty(p PartitionID) { b.set(p.dirtyKey(), nil) }

// ClosedLog describes a log that is durable, has no damage and needs no recovery.
type ClosedLog struct {
	Start, End int64
	Epochs     []Epoch
	TxnIndexes map[int64]TxnIndex
}

// SetClosedLog replaces the checkpoints of p's log. Committed offsets, sequences and queue state stay.
func (b *Batch) SetClosedLog(p PartitionID, l ClosedLog) {
	b.delete(p.dirtyKey())
	for _, kind := range []byte{kindSkip, kindEpoch, kindTxnIndex} {
		b.deletePrefix(p.key(kind, ""))
	}
	b.set(p.key(kindStart, ""), putInt64(l.Start))
	b.set(p.key(kindRecovery, ""), putInt64(l.End))
	for _, e := range l.Epochs {
		b.set(p.key(kindEpoch, string(binary.BigEndian.AppendUint32(nil, uint32(e.Epoch)))), putInt64(e.Start))
	}
	for base, t := range l.TxnIndexes {
		b.set(p.key(kindTxnIndex, string(putInt64(base))), putInt64(int64(t.Entries)<<32|int64(t.CRC)))
	}
}

// PublishTopic adds a live topic to the batch, in place of a pending deletion of its id. So a topic can be filled under
// BeginDeletion, and a crash before the batch leaves nothing of it.
func (b *Batch) PublishTopic(t Topic) {
	t.State = Live
	v, _ := json.Marshal(t) // strings and numbers cannot fail
	b.set(topicKey(t.Name), v)
	b.delete(deletionKey(t.ID))
}

// PartitionsWithKeys returns the partitions that have any key, or nil if damage may have taken keys.
func (s *Store) PartitionsWithKeys() (map[PartitionID]bool, error) {
	found := map[PartitionID]bool{}
	for _, space := range []byte{spacePartition, spaceDirty, spaceQueueState} {
		err := s.scan([]byte{space}, func(k, _ []byte) error {
			if len(k) >= partitionPrefix-1 {
				found[PartitionID{TopicID(k), int32(binary.BigEndian.Uint32(k[len(TopicID{}):]))}] = true
			}
			return nil
		})
		if err != nil || s.KeysLost() {
			return nil, err
		}
	}
	return found, nil
}
