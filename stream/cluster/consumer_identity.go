package cluster

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"sync"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/runnelmq/runnel/group"
	"github.com/runnelmq/runnel/internal/base/chans"
	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/stream"
)

// This file is what a transaction needs to know of the member whose offsets it commits.

// checkOwner returns an error if g is a consumer of this client that lacks a partition of o, or reads a deleted topic.
// Otherwise it returns that consumer's fetchedPositions, or nil if it does not know g.
func (c *clusterClient) checkOwner(
	ctx context.Context, g stream.GroupMetadata, o stream.Offsets,
) (fetched stream.Offsets, err error) {
	c.mu.Lock()
	open := slices.Collect(maps.Keys(c.mu.open))
	c.mu.Unlock()
	for _, co := range childrenOfType[*consumer](open) {
		if g.MemberID == "" || co.Group().MemberID != g.MemberID {
			continue
		}
		if others := without(partitionsOf(o), co.Assignment()); len(others) > 0 {
			return nil, fmt.Errorf("%w: %s", kafka.ErrNotAssigned, others[0])
		}
		co.mu.Lock()
		call := co.newCommit(o)
		co.mu.Unlock()
		return call.fetched, co.checkTopics(ctx, call)
	}
	return nil, nil
}

// processMembers is the set of the *member of all clients. A generation rises between polls, whenever other members come
// or go, and only the member always knows whether its partitions have stayed. A transaction of another client has
// nothing but the GroupMetadata to find it by, so this set cannot belong to a client.
var processMembers sync.Map

// renewIdentity is for offsets that the coordinator has refused under g. It returns g with a newer generation, if that
// member is known to have had the partitions of o ever since g. It waits for a running rebalance.
func (c *conn) renewIdentity(ctx context.Context, g stream.GroupMetadata, o stream.Offsets) (_ stream.GroupMetadata, ok bool) {
	isLocal := false
	for m := range processMembers.Range {
		co := m.(*member).consumer
		joins := co.joins()
		now, kept := co.identitySince(g, o)
		isLocal = isLocal || now.MemberID == g.MemberID
		if !kept || !co.awaitRebalance(ctx, g, joins) {
			continue
		}
		if now, kept := co.identitySince(g, o); kept && now.Generation > g.Generation {
			return now, true
		}
	}
	if isLocal {
		return g, false
	}
	return c.renewRemoteIdentity(ctx, g, o)
}

// renewRemoteIdentity is renewIdentity for a member of another process, of which only the group's description tells.
func (c *conn) renewRemoteIdentity(
	ctx context.Context, g stream.GroupMetadata, o stream.Offsets,
) (_ stream.GroupMetadata, ok bool) {
	ctx, cancel := context.WithTimeout(ctx, c.timeout)
	defer cancel()
	for ctx.Err() == nil {
		described, err := describeBy(ctx, g.Group, c.describeConsumerGroup, c.describeClassicGroup)
		owned, isMember := described.ownership[g.MemberID]
		switch {
		case err != nil || !isMember:
			return g, false
		case owned.isRebalancing:
			chans.Sleep(ctx, retryInterval)
		case owned.covers(g.Generation, partitionsOf(o)):
			g.Generation = owned.generation
			return g, true
		default:
			return g, false
		}
	}
	return g, false
}

// ownership is what a group's description proves of a member's past. Kafka keeps no history, so further back a partition
// may have gone to another member and returned.
type ownership struct {
	isRebalancing bool  // nothing is known yet
	generation    int32 // the member's current one
	// If the member had one of the partitions in the generation since, it has not given that one up.
	since      int32
	partitions []stream.TopicPartition
}

// classicOwnership reaches two generations back, which is one cooperative rebalance: the subscription names the partitions
// that the member had kept through the generation before this one. An eager member keeps none.
func classicOwnership(state string, s group.Subscription, assigned []stream.TopicPartition) ownership {
	gained := without(assigned, s.Owned)
	return ownership{
		isRebalancing: state != "Stable", generation: s.Generation + 1,
		since: s.Generation - 1, partitions: without(assigned, gained),
	}
}

// consumerOwnership reaches one epoch back, since it takes two to lose a partition and get it again. That does not hold
// for a classic member in a group of KIP-848, which may be an eager one.
func consumerOwnership(m *kmsg.ConsumerGroupDescribeResponseGroupMember, assigned []stream.TopicPartition) ownership {
	const consumerProtocol = 1
	if m.MemberType != consumerProtocol {
		return ownership{}
	}
	return ownership{generation: m.MemberEpoch, since: m.MemberEpoch - 1, partitions: assigned}
}

// covers reports whether the member has come from that generation to a later one, and has kept the partitions.
func (o ownership) covers(generation int32, tps []stream.TopicPartition) bool {
	return max(o.since, 0) <= generation && generation < o.generation && len(without(tps, o.partitions)) == 0
}

// identitySince returns the consumer's identity, and whether it was g and has had the partitions of o ever since.
func (c *consumer) identitySince(g stream.GroupMetadata, o stream.Offsets) (now stream.GroupMetadata, kept bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	now = c.identity()
	for tp := range o {
		if pc := c.mu.partitions[tp]; pc == nil || pc.generation > g.Generation {
			return now, false
		}
	}
	sameMember := now.Group == g.Group && now.MemberID == g.MemberID && g.MemberID != ""
	return now, sameMember && now.Generation >= g.Generation
}
