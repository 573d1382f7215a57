package cluster

import (
	"context"
	"errors"
	"math/rand/v2"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"

	"github.com/runnelmq/runnel/internal/base/chans"
	"github.com/runnelmq/runnel/internal/client"
	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/stream"
)

const (
	// fetchWait is how long a broker holds a fetch without records. A partition that is added, resumed or moved
	// meanwhile waits for the next fetch.
	fetchWait = 100 * time.Millisecond
	// retryInterval is the time between attempts that no event triggers.
	retryInterval = 100 * time.Millisecond
	maxFetchBytes = 50 << 20
)

// fetchBytes returns the limit of a response, for a consumer that is opened with ctx. Small polls share a larger response, which saves
// requests. A processor's polls are small only if many shards share its memory, so there the responses are small too.
func fetchBytes(ctx context.Context, pollBytes int) int32 {
	if client.ProcessorReaderOf(ctx).Name == "" {
		pollBytes = max(pollBytes, partitionFetchBytes)
	}
	return int32(min(pollBytes, maxFetchBytes))
}

// startFetches sends a fetch to each leader that has none in flight; mu is held.
func (c *consumer) startFetches() {
	byLeader := map[int32][]*partitionConsumer{}
	for tp, pc := range c.mu.partitions {
		switch leader := c.mu.subscription.metadata.leader(tp); {
		case pc.stopped() || pc.position < 0 || c.mu.fetching[leader]:
		case leader < 0:
			c.logOutage(pc, kerr.LeaderNotAvailable)
			c.mu.subscription.expireIn(retryInterval)
		default:
			byLeader[leader] = append(byLeader[leader], pc)
		}
	}
	for leader, pcs := range byLeader {
		c.startFetch(leader, pcs)
	}
}

// startFetch fetches partitions from their leader in the background; mu is held. The result for a partition is dropped
// if its version has changed meanwhile, as by a Seek.
func (c *consumer) startFetch(leader int32, pcs []*partitionConsumer) {
	rand.Shuffle(len(pcs), func(i, j int) { pcs[i], pcs[j] = pcs[j], pcs[i] }) // the first ones may fill the response
	parts := make([]*partitionFetch, len(pcs))
	versions := make([]int, len(pcs))
	now := time.Now()
	for i, pc := range pcs {
		epoch := c.mu.subscription.metadata[pc.tp.Topic].epochs[pc.tp.Partition]
		parts[i] = &partitionFetch{
			tp: pc.tp, topicID: pc.topicID, offset: pc.next, batchEpoch: pc.nextEpoch,
			leaderEpoch: epoch, newLeader: epoch != pc.leaderEpoch, cutBatchBytes: pc.cutBatchBytes,
		}
		versions[i] = pc.version
		pc.supply.askedAt = now
	}

	o := fetchOptions{isCommittedOnly: c.config.Isolation == stream.ReadCommitted, wait: fetchWait, minBytes: 1, maxBytes: c.fetchBytes}

	// Only a consumer that asks for MinBytes lets the broker hold a fetch for all of MaxWait.
	if c.config.MinBytes > 1 && c.config.MaxWait > 0 {
		o.wait = c.config.MaxWait
		o.minBytes = int32(min(c.config.MinBytes, int(o.maxBytes)))
	}

	session := c.mu.sessions[leader]
	o.session = &session
	c.mu.fetching[leader] = true
	go func() {
		ctx := c.conn.Context()
		start := time.Now()
		broker := c.conn.Broker(int(leader))
		if intact := findTruncations(ctx, broker, parts); len(intact) > 0 {
			c.client.fetch(ctx, c.conn, leader, o, intact...)
		}
		c.confirmOutOfRange(ctx, parts)
		c.mu.Lock()
		defer c.mu.Unlock()
		c.mu.sessions[leader] = session
		progress := false
		for i, pc := range pcs {
			progress = progress || pc.version != versions[i] || parts[i].offset != pc.next
			pc.supply.note(parts[i])
			if pc.version == versions[i] {
				c.onFetched(pc, parts[i])
			}
		}
		if rest := min(retryInterval, o.wait) - time.Since(start); !progress && rest > 0 { // errors come back at once
			c.unlocked(func() { chans.Sleep(ctx, rest) })
		}
		delete(c.mu.fetching, leader)
		c.mu.changed.Broadcast()
	}()
}

// logOutage reports a partition whose fetches have failed for RequestTimeout, since polls just wait; mu is held.
func (c *consumer) logOutage(pc *partitionConsumer, err error) {
	switch {
	case !isTransient(err):
		pc.failingSince = time.Time{}
	case pc.failingSince.IsZero():
		pc.failingSince = time.Now()
	case time.Since(pc.failingSince) >= c.conn.timeout:
		pc.failingSince = time.Now()
		c.client.options.Logger.Warn("cannot fetch records; will retry", "partition", pc.tp, "error", err)
	}
}

// onFetched stores a partition's result; mu is held.
func (c *consumer) onFetched(pc *partitionConsumer, f *partitionFetch) {
	c.logOutage(pc, f.err)
	switch cut, isCut := errors.AsType[*truncation](f.err); {
	case isCut:
		c.truncate(pc, cut.end)
	case f.err == nil:
		pc.leaderEpoch = f.leaderEpoch
		pc.isSought = false
		if f.offset == pc.next {
			pc.verified = true
			return
		}
		pc.version++ // a former leader may have been asked for the same offset
		if len(pc.buffered) == 0 && len(f.records) > 0 {
			c.mu.ready = append(c.mu.ready, pc)
		}
		pc.buffered = append(pc.buffered, f.records...)
		if c.commitsAutomatically() {
			pc.earlyCommit.NoteRead(pc.next, f.offset, f.readBytes, f.bound)
		}
		pc.next = f.offset
		pc.nextEpoch = f.batchEpoch
		pc.cutBatchBytes = f.cutBatchBytes
		pc.verified = true
		if len(pc.buffered) == 0 { // only markers and aborted records
			pc.position = pc.next
			pc.epoch = pc.nextEpoch
			c.commitEarlyIfDue(pc)
		}
	case isTransient(f.err) || isAny(f.err, kafka.ErrUnknownTopic, kerr.InconsistentTopicID):
		// The leader has moved or the topic is gone. The next poll finds out which.
		c.mu.subscription.expireIn(0)
	case len(pc.buffered) > 0: // the error returns when they have been delivered
	case errors.Is(f.err, kafka.ErrOffsetOutOfRange) && c.config.Reset != stream.ResetNone:
		pc.skip = client.Skip{Group: c.config.Group, TopicPartition: pc.tp, From: pc.position, LogStart: f.logStart, IsSought: pc.isSought}
		c.moveTo(pc, -1, false)
		pc.outOfRange = true
	default:
		c.fail(pc, f.err)
	}
}
