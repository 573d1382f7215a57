package cluster

import (
	"errors"
	"time"

	"github.com/runnelmq/runnel/stream"
)

// supply is what the fetches of a partition have shown about its further records.
type supply struct {
	askedAt   time.Time // of the fetch in flight, or zero
	isKnown   bool      // the last fetch has succeeded
	isFailing bool
	stable    int64 // the last stable offset
}

// note takes the result of a fetch. A response that was given up for a smaller one is no failure.
func (s *supply) note(f *partitionFetch) {
	s.askedAt = time.Time{}
	s.isKnown = f.err == nil
	s.isFailing = f.err != nil && !errors.Is(f.err, errSlowResponse)
	if f.highWatermark > 0 { // a session leaves out a partition that has not changed
		s.stable = f.stableOffset
	}
}

// IsFetching implements client.Fetcher.
func (c *consumer) IsFetching(tp stream.TopicPartition) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	pc := c.mu.partitions[tp]
	if pc == nil || pc.stopped() || pc.supply.isFailing || c.mu.subscription.metadata.leader(tp) < 0 {
		return false
	}
	s := pc.supply
	if !s.isKnown || s.stable > pc.position {
		return true
	}

	// The partition has had nothing more, but a long response may be bringing something.
	return !s.askedAt.IsZero() && time.Since(s.askedAt) > judgeAfter && c.client.links.isBusy()
}
