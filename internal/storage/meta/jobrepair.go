package meta

import (
	"bytes"
	"encoding/binary"
	"slices"

	"github.com/runnelmq/runnel/internal/storage/jobtable"
)

// The keys of a job table are true only together: an offset without a job is finished, and an index needs its job. So a
// repair does not mend a table that has lost keys. It leaves a mark, at which the queue drops its state in that partition
// and goes back to an offset below all its jobs. That repeats work and loses none.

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

// addQueuePartitions adds the pairs that have keys under root, which ends with spaceQueueState or spaceJobs.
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

// markLostJobs marks the job tables that may have lost keys, or whose floors, ids or deltas may have.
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
		if withJobs[qp] || floor.Jobs != nil || !isCurrent && isDamaged(jobs) {
			// Unlike a proposal this need not be a lost key. An earlier mark stays, and is no higher.
			r.values[string(append(jobs, kindLostJobs))] = putInt64(floor.Offset)
		}
	}
	return nil
}

// lastFloor returns a floor or else its last readable value, which may be zero.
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
