package pages

import (
	"cmp"
	"fmt"
	"slices"

	"github.com/runnelmq/runnel/internal/tool/ops"
)

// firstShards is how many shards the screen of a processor lists unless all are asked for.
const firstShards = 16

// shardTable lists the shards of a processor, with those first that need attention.
type shardTable struct {
	Rows       []shardRow
	HighestLag int64
	Count      int
	AllAddress string // "": no row is left out
}

type shardRow struct {
	processorCard
	Number int
}

// lag returns -1 if it is not known.
func (r shardRow) lag() int64 { return *cmp.Or(r.Lag, new(int64(-1))) }

// shardTableOf returns nil for a processor without shards.
func (v *visit) shardTableOf(p ops.ProcessorSummary) *shardTable {
	if len(p.Shards) == 0 {
		return nil
	}
	table := &shardTable{Count: len(p.Shards)}
	for i, shard := range p.Shards {
		row := shardRow{v.cardOf(shard), i}
		table.Rows = append(table.Rows, row)
		table.HighestLag = max(table.HighestLag, row.lag())
	}
	slices.SortStableFunc(table.Rows, func(a, b shardRow) int {
		return cmp.Or(cmp.Compare(b.urgency(), a.urgency()), cmp.Compare(b.lag(), a.lag()))
	})
	if table.Count > firstShards && !v.query.Has("shards") {
		table.Rows = table.Rows[:firstShards]
		table.AllAddress = v.here("shards", "all")
	}
	return table
}

// urgency is 1 for a shard that is stuck or fails. One whose commit the page could not read in time must not push a hot one out of sight.
func (r shardRow) urgency() int {
	if r.Trouble() != "" && !r.IsAbsent {
		return 1
	}
	return 0
}

// ownShare says how much of a processor this instance owns.
func (c processorCard) ownShare() string {
	owned := 0
	for _, shard := range c.Shards {
		if shard.IsOwner {
			owned++
		}
	}
	if owned == len(c.Shards) {
		return "this instance"
	}
	return fmt.Sprintf("this instance, for %d of %d shards", owned, len(c.Shards))
}
