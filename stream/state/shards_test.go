package state_test

import (
	"errors"
	"testing"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream/state"
)

// Each shard has one owner and one standby, and any instance can wait for any record.
func TestShardsSpreadOverInstances(t *testing.T) {
	everywhere(t, func(r *rig) {
		a := r.join("a", 6, summing)
		a.catchUp()
		r.sendMany(60, 30)
		r.settle()
		a.wantEach(30, 2)

		b := r.join("b", 6, summing)
		r.spread()
		before := a.owners()
		c := r.join("c", 6, summing)
		r.spread()
		a.wantOwners("aabbcc")
		for i, owner := range c.owners() {
			if owner != "c" {
				kit.Eq(r, "the owner of a shard that need not move", owner, before[i])
			}
		}

		for shard, owner := range b.owners() {
			key := a.keyIn(shard)
			receipt := kit.Must(events.Send(r.Context(), c.For(""), key, event{N: 1}))(r)
			copies := 0
			for _, m := range []*member{a, b, c} {
				kit.Check(r, m.For("").Wait(r.Context(), receipt))
				n, err := m.sumOf(key)
				if other, ok := errors.AsType[*state.NotOwnerError](err); ok {
					kit.Eq(r, "the address", other.Address, owner)
					continue
				}
				kit.Eq(r, "the sum", kit.Must(n, err)(r), 3)
				copies++
			}
			kit.Eq(r, "copies", copies, 2)
			r.send(key, -1)
		}

		a.run.stop()
		r.sendMany(30, 30)
		r.spread()
		b.wantOwners("bbbccc")
		b.catchUp()
		b.wantEach(30, 3)
	})
}
