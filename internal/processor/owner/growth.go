package owner

import (
	"context"

	"github.com/runnelmq/runnel/internal/processor/poll"
	"github.com/runnelmq/runnel/internal/processor/watermark"
)

// growth tells since when a partition's records are known to have been there. So a record of a backlog does not count as fresh, just
// because it was polled late.
type growth struct {
	// first is from the start of the term. The other two are at least watermark.Moment apart.
	first, older, newer sighting
}

// sighting is a partition's end at a wall time.
type sighting struct{ end, wall int64 }

func (g *growth) note(s sighting) {
	if s.wall-g.newer.wall >= watermark.Moment {
		g.older, g.newer = g.newer, s
	}
}

// seenAt returns watermark.Record.SeenAt for a record that is polled at a wall time.
func (g *growth) seenAt(offset, wall int64) int64 {
	for _, s := range [...]sighting{g.first, g.older, g.newer} {
		if offset < s.end {
			return min(s.wall, wall)
		}
	}
	return wall
}

// findBacklog notes what the partitions have at the start. After an error, all their records count as seen when they are polled.
func (in *inputs) findBacklog(ctx context.Context) {
	if len(in.partitions) < 2 {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, poll.Patience)
	defer cancel()
	ends, _ := in.host.Admin.EndOffsets(ctx, namesOf(in.partitions)...)
	wall := in.host.Wall()
	for _, p := range in.partitions {
		p.growth.first = sighting{ends[p.tp].Offset, wall}
	}
}
