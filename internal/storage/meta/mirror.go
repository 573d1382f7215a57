package meta

import (
	"bytes"
	"cmp"
	"encoding/binary"
	"encoding/json"
	"math"

	"github.com/runnelmq/runnel/internal/storage/batch"
	"github.com/runnelmq/runnel/internal/storage/jobtable"
)

// Only the cache of a queue on Kafka has these keys. They hold its copies of the cluster's records; see package mirror.
const (
	spaceMirroredTopic = 0x0c
	spaceMirror        = 0x0d
)

// MirroredTopic is a topic of the cluster.
type MirroredTopic struct {
	ID         TopicID
	Partitions int
}

// MirrorPosition says which part of a partition has been copied.
type MirrorPosition struct {
	Start int64 `json:"start"`
	End   int64 `json:"end"`
	Epoch int32 `json:"epoch"` // the leader epoch before End, or -1
	// LostFrom, if set, is the offset from which the cluster has lost records that are still among the copies.
	LostFrom *int64 `json:"lostFrom,omitempty"`
}

func mirroredTopicKey(name string) []byte { return append([]byte{spaceMirroredTopic}, name...) }

// mirrorKey returns the key of the partition's MirrorPosition. It is also the prefix of the keys of the copies.
func (p PartitionID) mirrorKey() []byte {
	k := p.queuePrefix(8)
	k[0] = spaceMirror
	return k
}

// copyKey returns the key of a copied batch. The key has the batch's last offset, so that one seek finds the batch of any offset.
func (p PartitionID) copyKey(last int64) []byte {
	return binary.BigEndian.AppendUint64(p.mirrorKey(), uint64(last))
}

// MirroredTopics returns the topics by name.
func (s *Store) MirroredTopics() (map[string]MirroredTopic, error) {
	const idBytes = len(TopicID{})
	topics := map[string]MirroredTopic{}
	err := s.scan([]byte{spaceMirroredTopic}, func(name, v []byte) error {
		if len(v) != idBytes+4 || binary.BigEndian.Uint32(v[idBytes:]) > math.MaxInt32 {
			return corrupt("mirrored topic", v)
		}
		topics[string(name)] = MirroredTopic{TopicID(v), int(binary.BigEndian.Uint32(v[idBytes:]))}
		return nil
	})
	return topics, err
}

// SetMirroredTopic adds a topic to the batch. Each of its partitions needs a position.
func (b *Batch) SetMirroredTopic(name string, t MirroredTopic) {
	b.set(mirroredTopicKey(name), binary.BigEndian.AppendUint32(t.ID[:], uint32(t.Partitions)))
}

// DeleteMirroredTopic adds the removal of a topic, its copies and its jobs to the batch.
func (b *Batch) DeleteMirroredTopic(name string, id TopicID) {
	b.delete(mirroredTopicKey(name))
	for _, space := range []byte{spaceMirror, spaceQueueState, spaceJobs} {
		b.deletePrefix(append([]byte{space}, id[:]...))
	}
}

// hiddenQueuesKey returns the key of a topic's hidden queues. It is a prefix of the keys of the topic's partitions, and is
// removed together with them.
func hiddenQueuesKey(id TopicID) []byte { return append([]byte{spaceMirror}, id[:]...) }

// HiddenQueue is what the keeper, on Kafka, knows of another queue that it has found only by its group.
type HiddenQueue struct {
	WorksOnTopic bool `json:"worksOnTopic"`
	// RanAt is the last time at which the queue is known to have had an instance, in ms. It is 0 unless WorksOnTopic.
	RanAt int64 `json:"ranAt,omitempty"`
}

// HiddenQueues returns the hidden queues that have shown whether they work on a topic, by name. The map is not nil, and belongs to
// the caller.
func (s *Store) HiddenQueues(id TopicID) (map[string]HiddenQueue, error) {
	queues := map[string]HiddenQueue{}
	_, err := s.get(hiddenQueuesKey(id), func(v []byte) error {
		if json.Unmarshal(v, &queues) != nil || queues == nil {
			return corrupt("hidden queues", v)
		}
		return nil
	})
	return queues, err
}

// SetHiddenQueues adds a topic's hidden queues to the batch. The map must not be nil.
func (b *Batch) SetHiddenQueues(id TopicID, queues map[string]HiddenQueue) {
	v, _ := json.Marshal(queues) // strings, numbers and booleans cannot fail
	b.set(hiddenQueuesKey(id), v)
}

// MirrorPosition returns the position of a partition, or kafka.ErrCorrupt if it has none.
func (s *Store) MirrorPosition(p PartitionID) (at MirrorPosition, err error) {
	isValid := false
	_, err = s.get(p.mirrorKey(), func(v []byte) error {
		isValid = json.Unmarshal(v, &at) == nil && 0 <= at.Start && at.Start <= at.End
		return nil
	})
	if err == nil && !isValid {
		err = corrupt("mirror position", nil)
	}
	return at, err
}

// SetMirrorPosition adds a position to the batch.
func (b *Batch) SetMirrorPosition(p PartitionID, at MirrorPosition) {
	v, _ := json.Marshal(at) // numbers cannot fail
	b.set(p.mirrorKey(), v)
}

// SetCopy adds uncompressed records to the batch. They replace the copy with the same last offset.
func (b *Batch) SetCopy(p PartitionID, records batch.Batch) {
	b.set(p.copyKey(records.LastOffset()), records)
}

// DeleteCopy adds the removal of the copy with this last offset to the batch.
func (b *Batch) DeleteCopy(p PartitionID, last int64) { b.delete(p.copyKey(last)) }

// DeleteCopiesFrom adds the removal of all copies that end at or after an offset to the batch.
func (b *Batch) DeleteCopiesFrom(p PartitionID, offset int64) {
	b.deleteRange(p.copyKey(offset), prefixEnd(p.mirrorKey()))
}

// Copies returns up to limit copies that end at or after an offset, and stops once it has 1 MiB. The copies have been checked,
// and belong to the caller.
func (s *Store) Copies(p PartitionID, offset int64, limit int) (copies []batch.Batch, err error) {
	size := 0
	scanErr := jobStore{s}.Scan(p.copyKey(offset), prefixEnd(p.mirrorKey()), func(_, v []byte) bool {
		records := batch.Batch(bytes.Clone(v))
		if batch.Check(records) != nil || records.Codec() != batch.None || records.LastOffset() < offset {
			err = corrupt("copy of records", v)
			return false
		}
		copies = append(copies, records)
		size += len(records)
		return len(copies) < limit && size < 1<<20
	})
	return copies, cmp.Or(scanErr, err)
}

// queueKeys covers all keys that the cache of a queue has to keep. The range includes the amendments of groups, but a cache has
// no groups.
var queueKeys = span{[]byte{spaceQueue}, []byte{spaceMirror + 1}}

// ChangesQueue reports whether a batch's changes belong to a queue, and not to the engine itself. It looks only at the first key.
func ChangesQueue(changes []byte) bool {
	_, n := binary.Uvarint(changes[1:])
	return changes[1+n] >= spaceQueue && changes[1+n] <= spaceMirror
}

// ClearQueues removes all keys of queues and their copies.
func (s *Store) ClearQueues() error {
	b := s.NewBatch()
	b.deleteRange(queueKeys.From, queueKeys.To)
	return b.Commit(false)
}

// ExportQueues exports the keys of queues and their copies in parts. Each call passes emit the changes that set about limit bytes
// of keys and values. Pass nil as from at first, and then the returned next, which is nil at the end. No batch is recorded or
// applied between the reads and the return of emit. If needed is not nil, the export leaves out the history, and the copies
// without a needed record.
func (s *Store) ExportQueues(from []byte, limit int, needed NeededRecords, emit func(changes []byte)) (next []byte, err error) {
	if from == nil {
		from = queueKeys.From
	}
	err = s.read(func(db database) error {
		s.order.Lock()
		defer s.order.Unlock()
		it, err := db.Iterate(from, queueKeys.To)
		if err != nil {
			return readError(err)
		}
		var changes []byte
		for it.First(); it.Valid() && len(changes) < limit; {
			if needed != nil {
				if later := skipHistory(it.Key(), it.Value(), needed); later != nil {
					it.SeekGE(later)
					continue
				}
			}
			changes = appendString(append(changes, changeSet), it.Key())
			changes = appendString(changes, it.Value())
			it.Next()
		}
		if it.Valid() {
			next = bytes.Clone(it.Key())
		}
		if err := cmp.Or(readError(it.Close()), s.Err(), s.checkLost(nil, queueKeys)); err != nil {
			return err
		}
		emit(changes)
		return nil
	})
	return next, err
}

// Room returns the size of the store, and the bytes that will be free on the disk once the replaced tables are deleted. Call it
// after a large write to a cache: it first waits for a flush if too many memtables have piled up.
func (s *Store) Room() (used, free int64, err error) {
	if err := s.awaitFlushes(); err != nil {
		return 0, 0, err
	}
	err = s.read(func(db database) error {
		used = db.Usage().tableBytes
		return nil
	})
	files, _ := s.tableFileBytes()
	free, _, freeErr := s.o.FS.Free(s.o.Dir)
	if freeErr != nil {
		return used, math.MaxInt64, err // a write will tell
	}
	return used, free + max(files-used, 0), err
}

// CompactQueues compacts all keys of queues and their copies; see Compact.
func (s *Store) CompactQueues() error {
	_, err := s.Compact(jobtable.KeyRange{From: queueKeys.From, To: queueKeys.To})
	return err
}
