package meta

import (
	"bytes"
	"encoding/binary"
	"slices"

	"github.com/runnelmq/runnel/internal/storage/jobtable"
)

// The keys of a job table are only valid together: an offset without a job counts as finished, and an index entry needs its job.
// So a repair does not try to fix a table that has lost keys, and only marks it. When the queue finds the mark, it drops its
// state in that partition and restarts from an offset below all its jobs. This repeats work, but loses none.

// JobsLost reports whether a repair has marked the queue's job table in p, and returns the offset to go back to. Clearing the
// table removes the mark.
func (s *Store) JobsLost(p PartitionID, queue string) (from int64, lost bool, err error) {
	err = s.readIsolating(func(db database) (err error) {
		lost, err = getFrom(db, append(p.jobsPrefix(queue), kindLostJobs), func(v []byte) (err error) {
			from, err = getInt64("mark of lost jobs", v)
			return err
		})
		return err
	})
	return max(from, 0), lost, err
}

// queuePartition names the state of a queue in a partition.
type queuePartition struct {
	partition PartitionID
	queue     string
}

// addQueuePartitions adds to found each queue and partition that has keys under root. root ends with spaceQueueState or spaceJobs.
func (s *Store) addQueuePartitions(root []byte, found map[queuePartition]bool) error {
	nameAt := len(root) + partitionPrefix - 1
	return s.eachPrefix(root, nameAt, func(it iterator, partition []byte) {
		id := partition[len(root):]
		p := PartitionID{TopicID(id), int32(binary.BigEndian.Uint32(id[len(TopicID{}):]))}
		for ok := true; ok && bytes.HasPrefix(it.Key(), partition); {
			k := it.Key()
			if len(k) <= nameAt || len(k) <= nameAt+int(k[nameAt]) {
				ok = it.Next()
				continue
			}
			end := nameAt + 1 + int(k[nameAt])
			if p.Partition != jobtable.AllPartitions {
				found[queuePartition{p, string(k[nameAt+1 : end])}] = true
			}
			ok = it.SeekGE(prefixEnd(k[:end]))
		}
	})
}

// markLostJobs marks each job table that may have lost keys: its own keys, its floor, or the ids or deltas of its topic.
func (r *Repair) markLostJobs() error {
	withJobs := map[queuePartition]bool{}
	all := map[queuePartition]bool{}
	if err := r.s.addQueuePartitions([]byte{spaceJobs}, withJobs); err != nil {
		return err
	}
	for _, root := range [][]byte{{spaceQueueState}, olderKey([]byte{spaceQueueState}), {spaceJobs}} {
		if err := r.s.addQueuePartitions(root, all); err != nil {
			return err
		}
	}

	for qp := range all {
		floorKey := qp.partition.floorKey(qp.queue)
		jobs := qp.partition.jobsPrefix(qp.queue)
		ids := PartitionID{qp.partition.Topic, jobtable.AllPartitions}.jobsPrefix(qp.queue)
		isDamaged := func(prefix []byte) bool { return r.damage.find(prefixSpan(prefix...)) != nil }
		if !slices.ContainsFunc([][]byte{floorKey, jobs, ids}, isDamaged) {
			continue
		}

		floor, isCurrent, err := r.lastFloor(floorKey)
		if err != nil {
			return err
		}
		if withJobs[qp] || floor.Jobs != nil || (!isCurrent && isDamaged(jobs)) {
			// This bypasses propose, because the mark's key need not be lost. An earlier mark stays, and its offset is no higher.
			r.values[string(append(jobs, kindLostJobs))] = putInt64(floor.Offset)
		}
	}
	return nil
}

// lastFloor returns the floor under key. If that is absent, it returns the last readable value, or zero, and isCurrent is false.
func (r *Repair) lastFloor(key []byte) (floor QueueFloor, isCurrent bool, err error) {
	decode := func(v []byte) error {
		floor, _ = decodeQueueFloor(v)
		return nil
	}
	isCurrent, err = r.s.get(key, decode)
	if err == nil && !isCurrent {
		_, err = r.s.get(olderKey(key), decode)
	}
	return floor, isCurrent, err
}
