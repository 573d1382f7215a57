package meta

import (
	"encoding/json"
	"testing"

	"github.com/runnelmq/runnel/internal/storage/vfs"
	"github.com/runnelmq/runnel/internal/test/kit"
)

// A group reads back with its own amendments, until it is written again. If any may be lost, it has no members.
func TestAmendments(t *testing.T) {
	s := open(t, vfs.NewSim(1))
	defer s.Close()
	whole := Group{Generation: 3, Amendable: true, Members: []GroupMember{{ID: "a"}, {ID: "b"}}}
	read := func() Group {
		g, _, err := s.Group("g")
		kit.Check(t, err)
		kit.Eq(t, "among all groups", kit.Must(s.Groups())(t)["g"], g)
		return g
	}
	b := s.NewBatch()
	kit.Check(t, b.SetGroup("g", whole))
	kit.Check(t, b.AmendGroup("g", "a", nil))
	kit.Check(t, b.AmendGroup("g", "b", &GroupMember{ID: "b", Epoch: 3}))
	kit.Check(t, b.AmendGroup("g", "c", &GroupMember{ID: "c"}))
	kit.Check(t, b.AmendGroup("gg", "d", &GroupMember{ID: "d"}))
	kit.Check(t, b.Commit(true))
	kit.Eq(t, "members", read().Members, []GroupMember{{ID: "b", Epoch: 3}, {ID: "c"}})

	s.damage.Store(&damageList{{Lost: []span{keySpan(append(amendmentPrefix("g"), 'x'))}}})
	g := read()
	kit.Eq(t, "members and reserved epoch after damage", []int{len(g.Members), int(g.Reserved)}, []int{0, 3})
	kit.Eq(t, "a repair reports it", s.NewRepair().Groups(), true)
	s.damage.Store(&damageList{})

	b = s.NewBatch()
	kit.Check(t, b.SetGroup("g", whole))
	kit.Check(t, b.Commit(true))
	kit.Eq(t, "written again", read(), whole)
}

// A version that knows no amendments finds no members in an amendable group.
func TestAmendableGroupLooksEmptyToOlderReleases(t *testing.T) {
	data := kit.Must(json.Marshal(Group{Amendable: true, Members: []GroupMember{{ID: "a"}}}))(t)
	var older struct{ Members []GroupMember }
	kit.Check(t, json.Unmarshal(data, &older))
	kit.Eq(t, "members", len(older.Members), 0)
}
