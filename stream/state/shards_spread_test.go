package state_test

import (
	"bytes"
	"compress/flate"
	"fmt"
	"io"
	"math/rand/v2"
	"slices"
	"testing"

	"github.com/runnelmq/runnel/internal/processor/spread"
	"github.com/runnelmq/runnel/internal/test/kit"
)

// fleet plays the instances of a group, without any processor.
type fleet struct {
	*testing.T
	random  *rand.Rand
	shards  int
	members []spread.Member
	plan    spread.Plan
	owners  []string
	moves   int // from an owner that is still there
}

func (f *fleet) join() {
	f.members = append(f.members, spread.Member{ID: fmt.Sprint(f.random.Uint64())})
}

func (f *fleet) member(id string) *spread.Member {
	if i := slices.IndexFunc(f.members, func(m spread.Member) bool { return m.ID == id }); i >= 0 {
		return &f.members[i]
	}
	return nil
}

func (f *fleet) warmCopies(shard int) (count int) {
	for _, m := range f.members {
		if slices.Contains(m.Warm, shard) {
			count++
		}
	}
	return count
}

// rebalance makes a plan and follows it. Some copies then get warm. It reports whether any had to be loaded.
func (f *fleet) rebalance() (isLoading bool) {
	f.plan = spread.Make(f.members, f.shards)
	for shard, crew := range f.plan.Shards {
		owner, before := f.plan.Instances[crew.Owner].ID, f.warmCopies(shard)
		hasMoved := owner != f.owners[shard] && f.member(f.owners[shard]) != nil
		if hasMoved {
			f.moves++
		}
		if (hasMoved || before > 0) && !slices.Contains(f.member(owner).Warm, shard) {
			f.Fatalf("shard %d has gone to a cold instance", shard)
		}
		f.owners[shard] = owner
		for i, in := range f.plan.Instances {
			m := f.member(in.ID)
			isThis := func(s int) bool { return s == shard }
			m.Cached = slices.DeleteFunc(m.Cached, isThis)
			if crew.Has(i) {
				m.Cached = append(m.Cached, shard)
			} else {
				m.Warm = slices.DeleteFunc(m.Warm, isThis)
			}
		}
		kit.Eq(f, "warm copies, up to two", min(f.warmCopies(shard), 2), min(before, 2))
	}
	for i := range f.members {
		m := &f.members[i]
		f.plan.Repeat(&m.Report)
		isLoading = isLoading || len(m.Warm) < len(m.Cached)
		if f.random.IntN(2) == 0 {
			m.Warm = slices.Clone(m.Cached)
		}
	}
	return isLoading
}

// rebalanceUntilWarm rebalances as long as an instance would ask for that.
func (f *fleet) rebalanceUntilWarm() {
	for rounds := 0; f.rebalance(); rounds++ {
		if rounds > 100 {
			f.Fatal("the rebalances do not end")
		}
	}
}

// settle lets the group come to rest, and checks the result.
func (f *fleet) settle() {
	f.rebalanceUntilWarm()
	moves := f.moves
	f.rebalanceUntilWarm() // it may relieve a standby that has more than its share
	kit.Eq(f, "moves in a further rebalance", f.moves, moves)
	kit.Eq(f, "a further plan", spread.Make(f.members, f.shards), f.plan)
	least, most := f.shards/len(f.members), (f.shards+len(f.members)-1)/len(f.members)
	for _, m := range f.members {
		if len(m.Owner) < least || len(m.Owner) > most || len(m.Standby) > 2*most {
			f.Fatalf("one of %d instances owns %d of %d shards, and stands by for %d", len(f.members), len(m.Owner), f.shards, len(m.Standby))
		}
	}
	for shard := range f.shards {
		kit.Eq(f, "copies", f.warmCopies(shard), min(len(f.members), 2))
	}
}

// The plans keep the invariants of package spread, while instances come and go at any moment.
func TestSpread(t *testing.T) {
	t.Parallel()
	kit.EachSeed(t, kit.Size(30, 3000), func(t *testing.T, random *rand.Rand) {
		f := &fleet{T: t, random: random, shards: 2 + random.IntN(30)}
		f.owners = make([]string, f.shards)
		for range 5 {
			for range 1 + random.IntN(5) {
				if len(f.members) < 2 || random.IntN(2) == 0 {
					f.join()
				} else {
					gone := random.IntN(len(f.members))
					f.members = slices.Delete(f.members, gone, gone+1)
				}
				f.rebalance()
			}
			f.settle()

			f.moves = 0
			f.join()
			f.settle()
			kit.Eq(t, "moves for one more instance", f.moves, f.shards/len(f.members))
		}
	})
}

// Instances of later releases must understand these messages. Of two owners, the one that has been away loses.
func TestSpreadKeepsItsForm(t *testing.T) {
	const report = `{"id":"b","address":"Yjo4MA==","has_inputs":true,"cached":[0],"warm":[0],"owner":[0],"target":[0],"standby":[1]}`
	b := kit.Must(spread.ParseReport([]byte(report)))(t)
	kit.Eq(t, "the report", string(b.Encode()), report)
	a := b
	a.Instance = spread.Instance{ID: "a"}
	encoded := spread.Make([]spread.Member{{Report: b, Generation: 5}, {Report: a, Generation: 4}}, 1).Encode()
	kit.Eq(t, "the plan", string(kit.Must(io.ReadAll(flate.NewReader(bytes.NewReader(encoded))))(t)),
		`{"instances":[{"id":"a"},{"id":"b","address":"Yjo4MA=="}],"shards":[{"owner":1,"target":1,"standby":0}]}`+"\n")
}

// Any two reports give a plan that parses, and any plan that parses has its owners.
func FuzzSpread(f *testing.F) {
	f.Add([]byte(`{"id":"a","warm":[0,-1,9],"owner":[0,0,1]}`), []byte(`{"id":"a","owner":[1],"has_inputs":true}`))
	f.Add(spread.Plan{Shards: make([]spread.Crew, 3)}.Encode(), []byte{})
	f.Fuzz(func(t *testing.T, a, b []byte) {
		first, _ := spread.ParseReport(a)
		second, _ := spread.ParseReport(b)
		kit.Must(spread.ParsePlan(spread.Make([]spread.Member{{Report: first}, {Report: second}}, 3).Encode(), 3))(t)
		plan, _ := spread.ParsePlan(a, 3)
		for _, crew := range plan.Shards {
			kit.Eq(t, "the owner exists", crew.Owner >= 0 && crew.Owner < len(plan.Instances), true)
		}
	})
}
