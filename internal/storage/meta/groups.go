package meta

import (
	"encoding/json"
	"fmt"

	"github.com/runnelmq/runnel/internal/kafka"
)

// Group is the stored state of a consumer group, without its offsets.
type Group struct {
	// Type is the members' protocol type, such as "consumer"; "" before the first join.
	Type       string        `json:"type"`
	Protocol   string        `json:"protocol"` // the assignor
	Generation int32         `json:"generation"`
	Leader     string        `json:"leader,omitempty"`
	EmptySince int64         `json:"emptySince,omitempty"` // ms, 0 while it has members
	Members    []GroupMember `json:"members,omitempty"`

	Incremental bool `json:"incremental,omitempty"` // it uses the protocol of KIP-848; Generation is the group epoch
	// Reserved is set if the group also has members that are not stored. They may have seen epochs up to this one.
	Reserved  int32 `json:"reserved,omitempty"`
	Unsettled bool  `json:"unsettled,omitempty"` // the members' assignments are not the assignor's target
	// Amendable says that later changes of members may be stored in keys of their own; see Batch.AmendGroup.
	Amendable bool `json:"amendable,omitempty"`
}

// GroupMember is the stored state of a member.
type GroupMember struct {
	ID               string `json:"id"`
	InstanceID       string `json:"instance,omitempty"`
	ClientID         string `json:"client,omitempty"`
	Host             string `json:"host,omitempty"`
	Local            bool   `json:"native,omitempty"` // it ran in the process that wrote this
	RebalanceTimeout int64  `json:"rebalanceMs"`
	SessionTimeout   int64  `json:"sessionMs"`
	Metadata         []byte `json:"metadata,omitempty"` // of the protocol
	Assignment       []byte `json:"assignment,omitempty"`
	// Incarnation is the engine's incarnation in which this instance of the member joined.
	Incarnation int32 `json:"incarnation,omitempty"`

	// In an incremental group:
	Classic   bool     `json:"classic,omitempty"` // it uses the classic protocol
	Away      bool     `json:"away,omitempty"`    // a static member has closed
	Epoch     int32    `json:"epoch,omitempty"`
	Seen      int32    `json:"seen,omitempty"` // the member knows this epoch or a later one
	Regexp    string   `json:"regexp,omitempty"`
	Protocols [][]byte `json:"protocols,omitempty"` // the names of its assignors
	Revoking  []byte   `json:"revoking,omitempty"`  // partitions that it was told to give up, encoded as Assignment
}

func groupKey(name string) []byte { return append([]byte{spaceGroup}, name...) }

// Group returns a group, if it was ever written.
func (s *Store) Group(name string) (g Group, ok bool, err error) {
	ok, err = s.get(groupKey(name), func(v []byte) error { return decodeGroup(v, &g) })
	if err == nil && g.Amendable {
		g, err = s.amended(name, g)
	}
	return g, ok, err
}

// Groups returns all groups that were written, by name.
func (s *Store) Groups() (map[string]Group, error) {
	all := map[string]Group{}
	err := s.scan([]byte{spaceGroup}, func(name, v []byte) error {
		var g Group
		if err := decodeGroup(v, &g); err != nil {
			return err
		}
		all[string(name)] = g
		return nil
	})
	for name, g := range all {
		if err == nil && g.Amendable {
			all[name], err = s.amended(name, g)
		}
	}
	return all, err
}

func decodeGroup(v []byte, g *Group) error {
	if err := json.Unmarshal(v, g); err != nil {
		return fmt.Errorf("%w: metadata of a group: %w", kafka.ErrCorrupt, err)
	}
	return nil
}

// SetGroup adds a group to the batch. Earlier amendments no longer count.
func (b *Batch) SetGroup(name string, g Group) error {
	v, err := json.Marshal(g)
	if err != nil {
		return err
	}
	b.set(groupKey(name), v)
	if g.Amendable {
		b.DropAmendments(name)
	}
	return nil
}

// DeleteGroup adds the removal of a group and its subscription, but not of its offsets, to the batch.
func (b *Batch) DeleteGroup(name string) {
	b.delete(groupKey(name))
	b.delete(subscriptionKey(name))
}

// DeleteOffset adds the removal of a group's committed offset in p to the batch.
func (b *Batch) DeleteOffset(p PartitionID, group string) {
	k := p.key(kindOffset, group)
	b.delete(k)
	b.deleted = append(b.deleted, p)
	if b.s.knownDamage().covers(k) {
		b.delete(olderKey(k)) // a repair must not bring it back
	}
}

// Offsets calls fn with every committed offset, of all groups. It goes through the keys of all partitions.
func (s *Store) Offsets(fn func(p PartitionID, group string, o Offset) error) error {
	return s.offsetsUnder(nil, fn)
}

// TopicOffsets calls fn with the committed offsets of all groups in one topic.
func (s *Store) TopicOffsets(id TopicID, fn func(p PartitionID, group string, o Offset) error) error {
	return s.offsetsUnder(id[:], fn)
}

// offsetsUnder calls fn with the offsets in the topics whose ids begin with prefix.
func (s *Store) offsetsUnder(prefix []byte, fn func(p PartitionID, group string, o Offset) error) error {
	var key []byte
	return s.scan(append([]byte{spacePartition}, prefix...), func(rest, v []byte) error {
		key = append(append(key[:0], prefix...), rest...)
		p, kind, suffix, ok := splitPartitionKey(key)
		if !ok || kind != kindOffset {
			return nil
		}
		o, err := decodeOffset(v)
		if err != nil {
			return err
		}
		return fn(p, string(suffix), o)
	})
}
