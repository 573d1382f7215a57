package meta

import (
	"bytes"
	"encoding/json"
	"fmt"
	"path"
	"slices"

	"github.com/runnelmq/runnel/internal/kafka"
)

// keyDamage holds the damage list as a JSON array. It is the key of a topic without a name on purpose: a version that
// does not know the list fails to decode it and refuses the store, instead of taking lost keys for absent ones.
var keyDamage = []byte{spaceTopic}

// spaceOlder holds the last readable value of keys whose current value may be lost.
const spaceOlder = 0xfe

func olderKey(k []byte) []byte { return append([]byte{spaceOlder}, k...) }

// damage is one damaged place in a table.
type damage struct {
	File   string `json:"file"` // base name
	Pos    int64  `json:"pos"`
	Reason string `json:"reason"`
	// Lost are the ranges of keys that the damaged place may have held. If the store has a key in such a range, the key was
	// written later, and is valid.
	Lost []span `json:"lost,omitempty"`
}

// damageList is the damage that no repair has resolved yet. A list is never changed once the store holds it.
type damageList []damage

// find returns damage that may have held some of the keys, or nil.
func (l damageList) find(keys span) *damage {
	for i := range l {
		if slices.ContainsFunc(l[i].Lost, keys.overlaps) {
			return &l[i]
		}
	}
	return nil
}

func (l damageList) covers(k []byte) bool { return len(l) > 0 && l.find(keySpan(k)) != nil }

// without returns a list in which the keys no longer count as lost.
func (l damageList) without(keys span) damageList {
	l = slices.Clone(l)
	for i := range l {
		l[i].Lost = subtract(l[i].Lost, keys)
	}
	return l
}

func (l damageList) encode() []byte {
	v, _ := json.Marshal(l) // strings, numbers and bytes cannot fail
	return v
}

func decodeDamage(v []byte) (l damageList, err error) {
	if json.Unmarshal(v, &l) != nil {
		return nil, corrupt("damage list", v)
	}
	return l, nil
}

func (s *Store) knownDamage() damageList { return *s.damage.Load() }

// loadDamage reads the damage list when the store is opened, and reports it.
func (s *Store) loadDamage() error {
	_, err := s.get(keyDamage, func(v []byte) error {
		l, err := decodeDamage(v)
		s.damage.Store(&l)
		return err
	})
	s.report(s.knownDamage())
	return err
}

func (s *Store) damageError(d *damage) *kafka.CorruptError {
	effect := "no key is lost"
	if len(d.Lost) > 0 {
		effect = "keys are lost"
	}
	return &kafka.CorruptError{
		From: -1, To: -1, File: path.Join(s.o.Origin, d.File), Pos: d.Pos,
		Reason: fmt.Errorf("%s; %s", d.Reason, effect),
	}
}

// report calls Options.Corrupt once for each place.
func (s *Store) report(l damageList) {
	for _, d := range l {
		if _, seen := s.reported.LoadOrStore(fmt.Sprint(d.File, d.Pos), true); !seen && s.o.Corrupt != nil {
			s.o.Corrupt(s.damageError(&d))
		}
	}
}

// checkLost returns an error if some of the keys may be lost. It checks the current damage list, and before, the list from before
// the keys were read, since damage may have been found or repaired during the read.
func (s *Store) checkLost(before damageList, keys span) error {
	for _, l := range []damageList{before, s.knownDamage()} {
		if d := l.find(keys); d != nil {
			return s.damageError(d)
		}
	}
	return nil
}

// partitionKind returns the kind of a partition's key, 0 for any other key.
func partitionKind(k []byte) byte {
	if len(k) <= partitionPrefix || k[0] != spacePartition {
		return 0
	}
	return k[partitionPrefix]
}

// essential reports whether reading this key must fail if the key may be lost. Other lost keys read as absent.
func essential(k []byte) bool {
	switch k[0] {
	case spaceEngine:
		optional := [][]byte{keyClean, keyClockJump, keyLatestClock, keyCacheID, keyDueEpoch, keyLineage, keyAcknowledged, keyUnknownProducers}
		return !slices.ContainsFunc(optional, func(o []byte) bool { return bytes.Equal(k, o) })
	case spaceTopic, spaceName, spaceDirty, spaceTxn, spaceJobs:
		return true
	}
	return slices.Contains([]byte{kindName, kindOffset, kindRecovery, kindStart}, partitionKind(k))
}

// essentialScan reports whether lost keys fail a scan of the prefix. Other scans return what is readable.
func essentialScan(prefix []byte) bool {
	return bytes.Equal(prefix, []byte{spaceTopic}) || partitionKind(prefix) == kindEpoch
}

// TxnsLost reports whether the state of some transactional id may be lost.
func (s *Store) TxnsLost() bool { return s.knownDamage().find(prefixSpan(spaceTxn)) != nil }

// GroupLost reports whether the state of a group may have been lost.
func (s *Store) GroupLost(name string) bool { return s.knownDamage().covers(groupKey(name)) }

// OffsetLost reports whether an offset of the group in p may have been lost. Call Offset to see whether a newer one has been committed.
func (s *Store) OffsetLost(p PartitionID, group string) bool {
	l := s.knownDamage()
	return len(l) > 0 && l.covers(p.key(kindOffset, group))
}

// Damaged reports whether the store knows of damage that no repair has resolved yet.
func (s *Store) Damaged() bool { return len(s.knownDamage()) > 0 }
