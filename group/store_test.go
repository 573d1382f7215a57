package group

import (
	"math"
	"testing"

	"github.com/runnelmq/runnel/internal/storage/meta"
	"github.com/runnelmq/runnel/internal/test/kit"
)

// Epochs rise across a power cut, on both sides of the end of a reserve (E2).
func TestEpochsRiseAcrossCuts(t *testing.T) {
	bubble(t, Options{}, func(b *fixture) {
		p, last := b.peer("p", local), int32(0)
		for _, epochs := range []int{5, epochReserve + 1, epochReserve + 5, 1} {
			p.reset()
			for range epochs {
				r := p.request()
				r.Rebalance = true
				if p.epoch = kit.Must(b.c.ConsumerHeartbeat(r))(b).Epoch; p.epoch <= last {
					b.Fatalf("epoch %d after %d", p.epoch, last)
				}
				last = p.epoch
			}
			b.restart(power)
		}
	})
}

// A static local member of an earlier version gets its partitions back, and an external member beside it notices nothing.
func TestOldRecordWithAStaticLocalMember(t *testing.T) {
	bubble(t, Options{}, func(b *fixture) {
		s, c := b.peer("s", cooperative).static(), b.peer("c", cooperative)
		b.pollAll(s, c)
		b.storeAsLocal(&actor{r: JoinRequest{MemberID: s.id}})
		b.restart(power)
		kit.Is(b, c.poll(), nil)
		kit.Eq(b, "incremental", b.describe().Incremental, true)
		next := b.peer("s", local).static()
		kit.Is(b, next.poll(), nil)
		kit.Eq(b, "partitions", next.assigned, s.assigned)
		kit.Eq(b, "epoch", next.epoch, s.epoch)
		kit.Is(b, c.poll(), nil)
		kit.Is(b, b.fence(c.identity(), c.reads...), nil)
	})
}

// A group recovers from a stored record that makes no sense (E6).
func TestDamagedRecord(t *testing.T) {
	type member = meta.GroupMember
	for name, damage := range map[string]func(g *meta.Group, r, c *member){
		"epochs from the future": func(_ *meta.Group, r, c *member) { r.Seen, r.Epoch, c.Seen = 99, 99, 99 },
		"negative generation":    func(g *meta.Group, _, _ *member) { g.Generation, g.Reserved = -9, -9 },
		"last generation":        func(g *meta.Group, _, _ *member) { g.Generation, g.Unsettled = math.MaxInt32, true },
		"two owners":             func(_ *meta.Group, r, c *member) { r.Assignment = c.Assignment },
		"a member twice":         func(g *meta.Group, r, _ *member) { g.Members = append(g.Members, *r) },
		"no id":                  func(_ *meta.Group, r, _ *member) { r.ID = "" },
		"away":                   func(_ *meta.Group, r, c *member) { r.Away, c.Away = true, true },
		"bad bytes": func(_ *meta.Group, r, c *member) {
			r.Metadata, r.Regexp, c.Assignment, c.Revoking, c.Protocols = []byte{1}, "(", []byte{1}, []byte{1}, nil
		},
	} {
		t.Run(name, func(t *testing.T) {
			bubble(t, Options{}, func(b *fixture) {
				r, c := b.peer("r", remote), b.peer("c", eager)
				b.pollAll(r, c)
				g, _, err := b.store.Group(groupName)
				kit.Check(b, err)
				damage(&g, &g.Members[0], &g.Members[1])
				b.put(g)
				b.restart(inOrder)
				r.loseAll()
				b.repeatFor(rebalance, func() {
					for _, p := range []*peer{r, c, r, c} {
						clear(b.grants)
						_ = p.poll()
					}
				})
				b.wantReads(map[*peer]int{r: 3, c: 3})
				kit.Is(b, r.poll(), nil)
				kit.Is(b, b.fence(r.identity(), r.reads...), nil)
				kit.Eq(b, "members", len(b.describe().Members), 2)
			})
		})
	}
}
