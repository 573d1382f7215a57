package meta

import (
	"encoding/binary"
	"encoding/json"
	"fmt"
	"slices"

	"github.com/runnelmq/runnel/internal/kafka"
)

// spaceAmendment holds the members of large groups that have changed since the whole group was written.
const spaceAmendment = 0x0a

func amendmentPrefix(group string) []byte {
	return append(binary.BigEndian.AppendUint32([]byte{spaceAmendment}, uint32(len(group))), group...)
}

// AmendGroup adds the new state of one member to the batch; nil says that the member has left. The stored group must be
// Amendable. Group and Groups return the group with its amendments applied.
func (b *Batch) AmendGroup(group, memberID string, m *GroupMember) (err error) {
	var v []byte
	if m != nil {
		if v, err = json.Marshal(m); err != nil {
			return err
		}
	}
	b.set(append(amendmentPrefix(group), memberID...), v)
	return nil
}

// DropAmendments adds the removal of a group's amendments to the batch.
func (b *Batch) DropAmendments(group string) { b.deletePrefix(amendmentPrefix(group)) }

// amended returns g with its amendments applied. If an amendment may be lost, the result has no members, since older member
// states could give a partition two owners.
func (s *Store) amended(name string, g Group) (Group, error) {
	index := make(map[string]int, len(g.Members))
	for i, m := range g.Members {
		index[m.ID] = i
	}
	gone := map[string]bool{}
	prefix := amendmentPrefix(name)
	err := s.scan(prefix, func(id, v []byte) error {
		if len(v) == 0 {
			gone[string(id)] = true
			return nil
		}
		var m GroupMember
		if err := json.Unmarshal(v, &m); err != nil {
			return fmt.Errorf("%w: metadata of a group member: %w", kafka.ErrCorrupt, err)
		}
		if i, ok := index[string(id)]; ok {
			g.Members[i] = m
		} else {
			g.Members = append(g.Members, m)
		}
		return nil
	})
	lost := s.knownDamage().find(prefixSpan(prefix...)) != nil
	g.Members = slices.DeleteFunc(g.Members, func(m GroupMember) bool { return lost || gone[m.ID] })
	if len(g.Members) == 0 {
		g.Reserved = max(g.Reserved, g.Generation) // says that members have gone
	}
	return g, err
}
