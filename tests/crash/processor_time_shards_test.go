package crash

import (
	"fmt"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/state"
)

// A keyed program gives the results of the plain computation with one shard, with several, and if it is split on the way: with the
// faults of TestEventTimeAsAModel, and while instances come, go and freeze. The runs of a seed have the same program and input. (P9, P10)
func TestShardsAsAModel(t *testing.T) {
	first := kit.SeedOr(1)
	counts := map[string]int{}
	for seed := first; seed < first+uint64(kit.Rounds(1, 20)); seed++ {
		layouts := []timeLayout{timeManyShards, timeSplit, timeOneShard}
		if !kit.Long() {
			layouts = []timeLayout{layouts[seed/2%2]} // the lowest bit chooses between an engine and a server
		}
		for _, layout := range layouts {
			t.Run(fmt.Sprint(seed, "/", layout), func(t *testing.T) {
				synctest.Test(t, func(t *testing.T) { playShards(t, seed, layout, counts) })
			})
		}
	}
	t.Log(counts)
}

// A timeLayout says how many shards a run has.
type timeLayout string

const (
	timeOneShard   timeLayout = "one"
	timeManyShards timeLayout = "many"
	timeSplit      timeLayout = "split"
)

const timeMaxInstances = 5

type timeSharding struct {
	partitioner stream.Partitioner // of the source
	splits      []int              // the numbers of shards that are still to come
}

func playShards(t *testing.T, seed uint64, layout timeLayout, counts map[string]int) {
	r := random(seed, 81)
	growth := pickFrom(r, []int{1, 2}, []int{1, 3}, []int{1, 2, 4}, []int{2, 4}, []int{2, 6})
	most := slices.Max(growth)
	plan := kit.Must(drawTimePlan(r, timeFeeds[seed%uint64(len(timeFeeds))]))(t)
	plan.linkGrace = plan.linkDelay // a shard of the first stage can be behind another by all its input
	for i := range plan.inputs {
		plan.inputs[i].partitions = most * between(r, 1, 2)
	}
	partitioner := pickFrom(r, stream.KeyPartitioner(), stream.CRC32Partitioner(), stream.FNV1aPartitioner())
	byHash := func(key, partitions int) int {
		return int(partitioner.Partition(&stream.Record{Key: []byte(timeKey(key))}, partitions))
	}

	op := newTimeOperator(t, r, plan, byHash, counts)
	op.isRemote = seed%2 == 1
	op.faultRate = pickFrom(r, 0.2, 0.5)
	op.sharding = &timeSharding{partitioner: partitioner}
	op.shards = map[string]int{procName: 1, timeSecondStage: 1}
	switch layout {
	case timeManyShards:
		op.shards[procName] = most
		op.shards[timeSecondStage] = 2
	case timeSplit:
		op.shards[procName] = growth[0]
		op.sharding.splits = growth[1:]
	}
	op.log.Logger().Info("the world begins", "shards", op.shards, "splits", op.sharding.splits)
	op.play(seed)
}

// partitioner returns the service's Config.Partitioner.
func (op *timeOperator) partitioner() stream.Partitioner {
	if op.sharding == nil {
		return nil
	}
	return op.sharding.partitioner
}

// changeInstances freezes an instance, adds one, or ends one for good.
func (op *timeOperator) changeInstances() {
	last := len(op.instances) - 1
	switch {
	case op.isRemote && chance(op.r, 0.5):
		op.do("freezes", func() { op.freeze(pickFrom(op.r, op.instances...)) })
	case op.roles[last] == timeScript, len(op.slotsOf(op.roles[last])) > 1 && chance(op.r, 0.4):
		op.do("departures", op.removeLast)
	case len(op.instances) < timeMaxInstances:
		op.do("arrivals", func() { op.add(timeService) })
	}
}

// perhapsSplit multiplies the shards while the source goes on. If a fault keeps the import from beginning, a later call tries again.
func (op *timeOperator) perhapsSplit() {
	if op.sharding == nil || len(op.sharding.splits) == 0 || !chance(op.r, 0.25) {
		return
	}
	if slices.Contains(op.roles, timeScript) {
		op.removeLast()
	}
	killsBefore := op.counts["kills"]
	for _, slot := range op.slotsOf(timeService) {
		op.end(op.instances[slot])
	}
	if op.counts["kills"] > killsBefore {
		time.Sleep(11 * time.Second) // an import needs an empty group
	}
	options := state.ImportOptions{
		Shards:      op.sharding.splits[0],
		ByKey:       []string{"tumbling", "hopping", "session", "hour", "day", "month", "pairs", "unpaired", "linked"},
		ByFirstPart: []string{"unpaid", timePaidAt.Name},
		Copy:        []string{timeOrdered.Name, "notes"},
	}
	if op.reimport(options) {
		op.do("splits", func() { op.shards[procName] = options.Shards })
		op.sharding.splits = op.sharding.splits[1:]
	}
	for _, slot := range op.slotsOf(timeService) {
		op.start(slot)
	}
}
