package meta

import (
	"bytes"
	"encoding/binary"
	"encoding/json"
	"errors"
	"fmt"
	"math"

	"github.com/runnelmq/runnel/internal/kafka"
)

// Repair collects safe values for lost keys. Once it is committed, the keys no longer count as lost: a key that got no value is
// absent from then on. Only one Repair may be in use at a time.
type Repair struct {
	s      *Store
	damage *damageList
	values map[string][]byte
}

// NewRepair begins a repair of the damage that is known now.
func (s *Store) NewRepair() *Repair {
	return &Repair{s: s, damage: s.damage.Load(), values: map[string][]byte{}}
}

// propose offers a value for a key. The value is written only if the key is still lost at the commit.
func (r *Repair) propose(k, v []byte) {
	if r.damage.covers(k) {
		r.values[string(k)] = bytes.Clone(v)
	}
}

// commit writes the values and the remaining damage in one synced batch.
func (r *Repair) commit(rest damageList) error {
	s := r.s
	defer s.offsetIndex.drop()
	return s.readIsolating(func(db database) error {
		s.writes.Lock()
		defer s.writes.Unlock()
		if s.damage.Load() != r.damage {
			return fmt.Errorf("%w: more damage was found during the repair; run it again", kafka.ErrCorrupt)
		}
		b := s.NewBatch()
		for k, v := range r.values {
			found, err := getFrom(db, []byte(k), func([]byte) error { return nil })
			if err != nil {
				return err
			}
			if !found {
				b.set([]byte(k), v)
			}
		}
		if len(rest) > 0 {
			b.set(keyDamage, rest.encode())
		} else {
			b.delete(keyDamage)
			b.deletePrefix([]byte{spaceOlder})
		}
		if err := s.writeError(s.apply(db, b, true)); err != nil {
			return err
		}
		r.damage = &rest
		clear(r.values)
		s.damage.Store(r.damage)
		return nil
	})
}

// engineKeys are the keys that a running engine has in memory.
var engineKeys = span{[]byte{spaceEngine}, []byte{spacePartition}}

// NeedsRestore reports whether keys are lost that Restore can write again.
func (s *Store) NeedsRestore() bool {
	return s.markedOpen.Load() && s.knownDamage().find(engineKeys) != nil
}

// Restore writes the lost keys of the engine and its topics again, durably. topics are all live topics; neither they
// nor the incarnation may change during the call.
func (r *Repair) Restore(incarnation int32, topics []Topic) error {
	if r.damage.find(engineKeys) == nil {
		return nil
	}
	r.propose(keyIncarnation, binary.BigEndian.AppendUint32(nil, uint32(incarnation)))
	r.propose(keyProducerID, putInt64(r.s.unreservedID.Load()))
	r.propose(keyDueEpoch, binary.BigEndian.AppendUint32(nil, uint32(r.s.dueEpoch.Load())))
	r.propose(keyClock, encodeClock(lostClock))
	for _, t := range topics {
		v, err := json.Marshal(t)
		if err != nil {
			return err
		}
		r.propose(topicKey(t.Name), v)
	}
	return r.commit(r.damage.without(engineKeys))
}

// ExemptTopic records that a new topic id has lost no keys, even if it falls into a lost range. It counts as a Repair.
func (s *Store) ExemptTopic(id TopicID) error {
	r := s.NewRepair()
	rest := *r.damage
	isAffected := false
	for _, space := range []byte{spacePartition, spaceQueueState, spaceJobs} {
		keys := prefixSpan(append([]byte{space}, id[:]...)...)
		isAffected = isAffected || rest.find(keys) != nil
		rest = rest.without(keys)
	}
	if !isAffected {
		return nil
	}
	return r.commit(rest)
}

// PartitionLoss says which of a partition's keys may be lost to damage.
type PartitionLoss struct {
	Offsets      bool     // committed offsets may be lost
	OlderOffsets []string // groups whose offset falls back to the last readable one
	Sequences    bool     // checkpoints of named producers may be lost
	// RecoveryPoint and LogStart are set if that key is lost. The caller must then call SetBounds.
	RecoveryPoint, LogStart bool
	Known                   Partition // the current values; for lost keys, lower bounds
}

// Partition proposes values for the lost keys of p, as far as the store can without the log, and reports what is lost.
func (r *Repair) Partition(p PartitionID) (loss PartitionLoss, err error) {
	r.propose(p.dirtyKey(), nil) // recovering a clean log changes nothing
	prefix := p.key(0, "")[:partitionPrefix]
	if r.damage.find(prefixSpan(prefix...)) == nil {
		return loss, nil
	}
	loss.Offsets = r.damage.find(prefixSpan(p.key(kindOffset, "")...)) != nil
	loss.Sequences = r.damage.find(prefixSpan(p.key(kindName, "")...)) != nil
	var groups []string
	err = r.s.scan(olderKey(prefix), func(suffix, v []byte) error {
		// The older values of these kinds are still true. The log rebuilds other kinds, or does without them.
		switch kind, rest := suffix[0], string(suffix[1:]); kind {
		case kindOffset:
			groups = append(groups, rest)
			fallthrough
		case kindCleaned, kindEpoch, kindName, kindSkip, kindGCWatermark:
			r.propose(p.key(kind, rest), v)
		}
		return nil
	})
	if err != nil {
		return loss, err
	}
	for _, g := range groups {
		if _, _, err := r.s.Offset(p, g); isLost(err) {
			loss.OlderOffsets = append(loss.OlderOffsets, g)
		} else if err != nil {
			return loss, err
		}
	}
	if loss.Known.Dirty, err = r.s.dirty(p); err != nil {
		return loss, err
	}
	if loss.Known.RecoveryPoint, loss.RecoveryPoint, err = r.lowerBound(p.key(kindRecovery, "")); err != nil {
		return loss, err
	}
	loss.Known.LogStart, loss.LogStart, err = r.lowerBound(p.key(kindStart, ""))
	return loss, err
}

// lowerBound reads an offset that only rises: its value or, if that is lost, an older one or 0.
func (r *Repair) lowerBound(k []byte) (n int64, lost bool, err error) {
	decode := func(v []byte) (err error) {
		n, err = getInt64("log checkpoint", v)
		return err
	}
	_, err = r.s.get(k, decode)
	if lost = isLost(err); lost {
		_, err = r.s.get(olderKey(k), decode)
	}
	return n, lost, err
}

// isLost reports whether a read has failed because its key may be lost.
func isLost(err error) bool {
	var d *kafka.CorruptError
	return errors.As(err, &d)
}

// SetBounds proposes p's log start offset and recovery point. The log is recovered when it is next opened.
func (r *Repair) SetBounds(p PartitionID, logStart, recoveryPoint int64) {
	r.propose(p.key(kindStart, ""), putInt64(logStart))
	r.propose(p.key(kindRecovery, ""), putInt64(recoveryPoint))
	r.values[string(p.dirtyKey())] = nil
}

// Names proposes values for named producers, and reports whether any may be lost. open has the producers that the engine holds in
// memory. A producer that falls back to an older value gets the highest epoch, so that its next instance takes a new producer id
// and no epoch is used twice.
func (r *Repair) Names(open map[string]ProducerIdentity) (lost bool, err error) {
	err = r.s.scan(olderKey([]byte{spaceName}), func(name, v []byte) error {
		if len(v) == 10 {
			r.propose(nameKey(string(name)), ProducerIdentity{int64(binary.BigEndian.Uint64(v)), math.MaxInt16}.encode())
		}
		return nil
	})
	for name, n := range open {
		r.propose(nameKey(name), n.encode())
	}
	return r.damage.find(prefixSpan(spaceName)) != nil, err
}

// Groups reports whether the state of groups may be lost. Older states are dropped: their members are gone.
func (r *Repair) Groups() bool {
	return r.damage.find(prefixSpan(spaceGroup)) != nil || r.damage.find(prefixSpan(spaceAmendment)) != nil
}

// QueueSettings reports whether the settings of a queue, which include its list of topics, may be lost.
func (r *Repair) QueueSettings() bool { return r.damage.find(prefixSpan(spaceQueue)) != nil }

// Queues proposes values for the keys of queues, and reports whether any may be lost. It proposes older settings, and older
// floors and finished runs, which are still true. The records of all other lost runs become available again. For a queue with a
// job table, see markLostJobs.
func (r *Repair) Queues() (lost bool, err error) {
	for _, space := range []byte{spaceQueue, spaceQueueState} {
		lost = lost || r.damage.find(prefixSpan(space)) != nil
		if err := r.s.scan(olderKey([]byte{space}), func(suffix, v []byte) error {
			k := append([]byte{space}, suffix...)
			e, err := decodeQueueEntry(k[min(len(k), partitionPrefix):], v)
			if space == spaceQueue || (err == nil && (e.isFloor || e.run.State == Finished)) {
				r.propose(k, v)
			}
			return nil
		}); err != nil {
			return lost, err
		}
	}
	lost = lost || r.damage.find(prefixSpan(spaceJobs)) != nil
	if !lost {
		return false, nil
	}
	return true, r.markLostJobs()
}

// CommitExceptTxns is like Commit, but the keys of transactional ids still count as lost afterwards.
func (r *Repair) CommitExceptTxns() error {
	txns := prefixSpan(spaceTxn)
	return r.commit(r.damage.without(span{allKeys.From, txns.From}).without(span{txns.To, allKeys.To}))
}

// Commit durably writes the proposed values, accepts the loss of all other lost keys, and clears the damage list. Older states of
// transactional ids are dropped: they could repeat an epoch or a decision.
func (r *Repair) Commit() error { return r.commit(nil) }
