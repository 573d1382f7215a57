package keeper

import (
	"context"
	"time"

	"github.com/runnelmq/runnel/internal/bound"
)

// roomCall asks how many more jobs the queues of a topic take. On Kafka, a keeper knows only its own queue.
type roomCall struct {
	topic   string
	refused int64         // records that the client has refused since its last call, for the keeper's metrics
	place   bound.PlaceID // the client's in the keeper's line; 0 unless its producers wait

	reading    bound.Reading
	boundsKeys bool // the queue has MaxOpenJobsPerKey
}

func (r *roomCall) arguments(c *codec) {
	c.text(&r.topic)
	number(c, &r.refused)
	c.require(r.refused >= 0)
	number(c, &r.place)
}

func (r *roomCall) results(c *codec) {
	full := &r.reading.Full
	number(c, &r.reading.Room)
	c.text(&full.Bound)
	number(c, &full.Limit)
	c.text(&full.Reader)
	number(c, &full.RetryAfter)
	c.text(&full.Key)
	c.flag(&r.boundsKeys)
}

// roomCatchUp is how long a call for room waits for the feed, so that it counts the jobs that the client has just stored.
const roomCatchUp = 100 * time.Millisecond

func (in *incoming) catchUpForRoom(ctx context.Context) {
	if in.feed != nil {
		brief, cancel := context.WithTimeout(ctx, roomCatchUp)
		defer cancel()
		_ = in.feed.CatchUp(brief) // for the queue as a whole, the records that it has heard of count even without their copies
	}
}

func (r *roomCall) serve(ctx context.Context, in *incoming) error {
	q, err := in.queue()
	if err != nil {
		return err
	}
	q.Gate().CountRefused(r.refused)
	gates := in.broker.QueueGates(r.topic)
	if gates != nil {
		in.catchUpForRoom(ctx)
	}
	r.boundsKeys = q.BoundsKeys()
	r.reading, err = gates.Read(ctx)
	// Without a turn, calls in the keeper's process, or a client that always asks just before this one, could take all room.
	if err == nil && r.place != 0 && gates.AskForTurn(ctx, r.place) == nil {
		r.reading.Room = max(r.reading.Room, 1)
	}
	return err
}
