package meta

import (
	"encoding/binary"
	"math"
)

// MaxJobID is the greatest length of a job's id in bytes.
const MaxJobID = math.MaxUint8

// The ids of a topic stand under this partition number, so that they go with the topic.
const allPartitions = -1

const (
	kindOwner  = 'i'
	kindDeadID = 'd'
)

// JobIDs finds the jobs of one queue in one topic by their ids. The topic's JobBooks keep it up to date. Not safe for
// concurrent use.
type JobIDs struct{ draft draft }

// JobPlace is where a job is in its topic.
type JobPlace struct {
	Partition int32
	Offset    int64
}

// IDOwner is the job that blocks an id: an open one, or an accepted one that is remembered.
type IDOwner struct {
	JobPlace
	Accepted bool
	Time     int64 // wall clock in ms at which it was accepted
	Attempts int32 // that it had then
}

// NewJobIDs opens the ids without reading them.
func (s *Store) NewJobIDs(topic TopicID, queue string) *JobIDs {
	return &JobIDs{draft{store: s, prefix: PartitionID{topic, allPartitions}.jobsPrefix(queue)}}
}

func ownerKey(id string) string { return string(rune(kindOwner)) + id }

func deadIDPrefix(id string) []byte { return append([]byte{kindDeadID, byte(len(id))}, id...) }

const jobPlaceLength = 12

func deadIDKey(id string, at JobPlace) string {
	k := binary.BigEndian.AppendUint32(deadIDPrefix(id), uint32(at.Partition))
	return string(binary.BigEndian.AppendUint64(k, uint64(at.Offset)))
}

func (ids *JobIDs) set(id string, owner IDOwner) {
	v := appendVarints(make([]byte, 0, 24), int64(owner.Partition), owner.Offset)
	if owner.Accepted {
		v = appendVarints(v, owner.Time, int64(owner.Attempts))
	}
	ids.draft.set(ownerKey(id), v)
}

func (ids *JobIDs) free(id string) { ids.draft.delete(ownerKey(id)) }

func decodeIDOwner(v []byte) (owner IDOwner, err error) {
	var partition, attempts int64
	rest, ok := readVarints(v, &partition, &owner.Offset)
	owner.Accepted = len(rest) > 0
	if owner.Accepted {
		_, ok = readVarints(rest, &owner.Time, &attempts)
	}
	if !ok || !within(partition, math.MaxInt32) || !within(attempts, math.MaxInt32) {
		return IDOwner{}, corrupt("owner of a job id", v)
	}
	owner.Partition = int32(partition)
	owner.Attempts = int32(attempts)
	return owner, nil
}

// follow keeps the ids in step with a change of a job.
func (ids *JobIDs) follow(partition int32, old, job *Job) {
	id := max(old.ID, job.ID) // one of them has none if its state is NoJob
	if id == "" {
		return
	}
	at := JobPlace{partition, job.Offset}
	switch {
	case job.IsOpen() && !old.IsOpen():
		ids.set(id, IDOwner{JobPlace: at})
	case old.IsOpen() && !job.IsOpen():
		ids.free(id)
	}
	switch {
	case job.IsDead() && !old.IsDead():
		ids.draft.set(deadIDKey(id, at), nil)
	case old.IsDead() && !job.IsDead():
		ids.draft.delete(deadIDKey(id, at))
	}
}

// Owner returns the job that blocks an id.
func (ids *JobIDs) Owner(id string) (owner IDOwner, found bool, err error) {
	found, err = ids.draft.get(ownerKey(id), func(v []byte) (err error) {
		owner, err = decodeIDOwner(v)
		return err
	})
	return owner, found, err
}

// Dead returns the places of the dead and dying jobs with an id, in order.
func (ids *JobIDs) Dead(id string) ([]JobPlace, error) {
	prefix := deadIDPrefix(id)
	found, err := ids.draft.scan(string(prefix), string(prefixEnd(prefix)), math.MaxInt)
	if err != nil {
		return nil, err
	}
	places := make([]JobPlace, len(found))
	for i, c := range found {
		k := []byte(c.key[len(prefix):])
		if len(k) != jobPlaceLength {
			return nil, corrupt("id of a dead job", k)
		}
		places[i] = JobPlace{int32(binary.BigEndian.Uint32(k)), int64(binary.BigEndian.Uint64(k[4:]))}
	}
	return places, nil
}

// Clear removes all ids.
func (ids *JobIDs) Clear() { ids.draft.clear() }

// Stage adds the changes to the batch that has those of the books. If that is committed, Saved must follow.
func (ids *JobIDs) Stage(b *Batch) { ids.draft.stage(b) }

// Saved follows the commit of the last batch of Stage.
func (ids *JobIDs) Saved() { ids.draft.saved() }
