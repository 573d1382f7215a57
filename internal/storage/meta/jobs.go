package meta

import (
	"bytes"
	"encoding/binary"

	"github.com/runnelmq/runnel/internal/storage/jobtable"
)

// spaceJobs has the same prefixes as spaceQueueState: a partition and a queue's name. Package jobtable defines the rest of each
// key, except for kindLostJobs.
const (
	spaceJobs    = 0x0b
	kindLostJobs = 'x'
)

func (p PartitionID) jobsPrefix(queue string) []byte {
	prefix := p.floorKey(queue)
	prefix[0] = spaceJobs
	return prefix
}

// checkJobKey returns an error if a key of spaceJobs does not decode.
func checkJobKey(k, v []byte) error {
	if len(k) <= partitionPrefix || len(k) <= partitionPrefix+1+int(k[partitionPrefix]) {
		return corrupt("job", k)
	}
	partition := int32(binary.BigEndian.Uint32(k[partitionPrefix-4:]))
	suffix := k[partitionPrefix+1+int(k[partitionPrefix]):]
	if suffix[0] == kindLostJobs {
		_, err := getInt64("mark of lost jobs", v)
		return err
	}
	return jobtable.CheckKey(partition, suffix, v)
}

// NewJobTopic opens the jobs of a queue in a topic; see jobtable.NewTopic.
func (s *Store) NewJobTopic(topic TopicID, queue string, limits jobtable.Limits) *jobtable.Topic {
	return jobtable.NewTopic(jobStore{s}, jobsPrefixes(topic, queue), limits)
}

func jobsPrefixes(topic TopicID, queue string) func(partition int32) []byte {
	return func(partition int32) []byte { return PartitionID{topic, partition}.jobsPrefix(queue) }
}

// StageJobs adds the changes of a topic's jobs to the batch; see jobtable.Topic.Stage.
func (b *Batch) StageJobs(t *jobtable.Topic) ([]*jobtable.Table, error) { return t.Stage(jobBatch{b}) }

// SetJobVoucher adds a voucher of a queue's job in p to the batch.
func (b *Batch) SetJobVoucher(p PartitionID, queue string, r *jobtable.Voucher) {
	b.set(append(p.jobsPrefix(queue), r.Key()...), r.Encode())
}

// HasJobVoucher reports whether a batch with SetJobVoucher has been committed, and the voucher not removed since.
func (s *Store) HasJobVoucher(p PartitionID, queue string, r *jobtable.Voucher) (bool, error) {
	return s.get(append(p.jobsPrefix(queue), r.Key()...), func([]byte) error { return nil })
}

// SetUndoJob adds an UndoJobNote to the batch. u is an undo of the job at offset, and job is what was enqueued for u.
func (b *Batch) SetUndoJob(p PartitionID, queue string, offset int64, u *jobtable.Undo, job *jobtable.UndoJob) {
	b.set(append(p.jobsPrefix(queue), jobtable.UndoJobKey(offset, u.NoteName())...), job.Encode())
}

// HasUndoJob reports whether a batch with SetUndoJob has been committed.
func (s *Store) HasUndoJob(p PartitionID, queue string, offset int64, u *jobtable.Undo) (bool, error) {
	return s.get(append(p.jobsPrefix(queue), jobtable.UndoJobKey(offset, u.NoteName())...), func([]byte) error { return nil })
}

// SpendStart adds a spent start to the batch. It proves that a message of the queue in this topic has started its job.
func (b *Batch) SpendStart(topic TopicID, queue string, s jobtable.MessageStart) {
	s.IsSpent = true
	b.set(append(PartitionID{topic, jobtable.AllPartitions}.jobsPrefix(queue), s.Key()...), s.Encode())
}

// HasSpentStart reports whether a batch with SpendStart has been committed, and the start not removed since.
func (s *Store) HasSpentStart(topic TopicID, queue string, start *jobtable.MessageStart) (isSpent bool, err error) {
	_, err = s.get(append(PartitionID{topic, jobtable.AllPartitions}.jobsPrefix(queue), start.Key()...), func(value []byte) error {
		isSpent = jobtable.IsSpentStart(value)
		return nil
	})
	return isSpent, err
}

// deleteNotesFrom adds the removal of the notes of a queue's jobs in p, from an offset on, to the batch.
func (b *Batch) deleteNotesFrom(p PartitionID, queue string, offset int64) {
	for _, keys := range jobtable.NotesFrom(offset) {
		b.deleteRange(append(p.jobsPrefix(queue), keys.From...), append(p.jobsPrefix(queue), keys.To...))
	}
}

// jobBatch implements jobtable.Batch.
type jobBatch struct{ b *Batch }

func (j jobBatch) Set(key, value []byte)       { j.b.set(key, value) }
func (j jobBatch) Delete(key []byte)           { j.b.delete(key) }
func (j jobBatch) DeletePrefix(prefix []byte)  { j.b.deletePrefix(prefix) }
func (j jobBatch) DeleteRange(from, to []byte) { j.b.deleteRange(from, to) }

func (j jobBatch) Seek(from, to []byte, fn func(key, value []byte) (next []byte)) error {
	next := from // a second attempt continues from here
	return j.b.s.readIsolating(func(db database) error {
		it, err := db.Iterate(from, to)
		if err != nil {
			return readError(err)
		}
		for next != nil && it.SeekGE(next) {
			next = fn(it.Key(), it.Value())
		}
		return readError(it.Close())
	})
}

// jobStore implements jobtable.Store.
type jobStore struct{ s *Store }

func (j jobStore) Get(key []byte, fn func(value []byte) error) (found bool, err error) {
	return j.s.get(key, fn)
}

func (j jobStore) HasRaisedFormat() bool { return j.s.HasRaisedFormat() }

// Scan implements jobtable.Store. Keys that may be lost cause an error only if they lie in the range that it has visited.
func (j jobStore) Scan(from, to []byte, fn func(key, value []byte) (more bool)) error {
	before := j.s.knownDamage()
	read := span{from, to}
	next := bytes.Clone(from) // a second attempt continues from here
	err := j.s.readIsolating(func(db database) error {
		it, err := db.Iterate(bytes.Clone(next), to)
		if err != nil {
			return readError(err)
		}
		for ok := it.First(); ok; ok = it.Next() {
			next = append(append(next[:0], it.Key()...), 0)
			if !fn(it.Key(), it.Value()) {
				read.To = next
				break
			}
		}
		return readError(it.Close())
	})
	if err != nil {
		return err
	}
	return j.s.checkLost(before, read)
}

// ScanBack implements jobtable.Store, as Scan does.
func (j jobStore) ScanBack(from, to []byte, fn func(key, value []byte) (more bool)) error {
	before := j.s.knownDamage()
	read := span{from, to}
	end := bytes.Clone(to) // a second attempt continues below it
	err := j.s.readIsolating(func(db database) error {
		it, err := db.Iterate(from, bytes.Clone(end))
		if err != nil {
			return readError(err)
		}
		for ok := it.Last(); ok; ok = it.Prev() {
			end = append(end[:0], it.Key()...)
			if !fn(it.Key(), it.Value()) {
				read.From = end
				break
			}
		}
		return readError(it.Close())
	})
	if err != nil {
		return err
	}
	return j.s.checkLost(before, read)
}
