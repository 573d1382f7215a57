package succession

import (
	"testing"

	"github.com/runnelmq/runnel/internal/storage/jobtable"
	"github.com/runnelmq/runnel/internal/test/kit"
)

type store map[int64]jobtable.Successor

func (s store) SetSuccessor(successor jobtable.Successor) { s[successor.Offset] = successor }
func (s store) RemoveSuccessor(offset int64)              { delete(s, offset) }

func TestOnlyTheLastAnnouncementCounts(t *testing.T) {
	var lines Lines
	firstStore, secondStore := store{}, store{}
	first, second := lines.Open(firstStore, nil), lines.Open(secondStore, nil)
	first.Expect(jobtable.Successor{Offset: 7, ID: "a"})
	second.Expect(jobtable.Successor{Offset: 1, ID: "a", IsNextRound: true})
	second.Expect(jobtable.Successor{Offset: 3, ID: "b"})
	second.Expect(jobtable.Successor{Offset: 2, ID: "a"})
	second.SupersedeEarlier("a")

	kit.Eq(t, "first partition", firstStore, store{7: {Offset: 7, ID: "a", IsSuperseded: true}})
	kit.Eq(t, "next round", second.At(1, "a").IsSuperseded, true)
	kit.Eq(t, "announced record", second.At(2, "a"), jobtable.Successor{Offset: 2, ID: "a"})
	kit.Eq(t, "another id at its offset", second.At(2, "c"), jobtable.Successor{})
	kit.Eq(t, "a is announced", lines.IsAnnounced("a"), true)

	second.Remove(0, 3)
	kit.Eq(t, "a is announced once that is read", lines.IsAnnounced("a"), false)
	second.Close()
	kit.Eq(t, "b is announced after Close", lines.IsAnnounced("b"), false)
	kit.Eq(t, "second partition", secondStore, store{3: {Offset: 3, ID: "b"}})
}
