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

// This file has what a transaction needs to know about the member whose offsets it commits.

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

// processMembers is the set of the *member values of all clients in the process. A group's generation can rise between two polls,
// whenever other members join or leave, and only the member itself always knows whether it has kept its partitions. A transaction
// of another client has only the GroupMetadata to find the member by, so this set cannot belong to one client.
var processMembers sync.Map

// renewIdentity returns g with a newer generation, if the member is known to have owned the partitions of o ever since g. It is
// called when the coordinator has refused offsets under g. It waits for a running rebalance to end.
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

// renewRemoteIdentity does the work of renewIdentity for a member in another process, using only the group's description.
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

// ownership is what a group's description proves about the partitions that a member has kept. Kafka keeps no history, so the proof
// covers only the last generations. Before those, a partition may have gone to another member and returned.
type ownership struct {
	isRebalancing bool  // nothing is known yet
	generation    int32 // the member's current one
	// A member that owned one of partitions in the generation since has owned it without interruption from then on.
	since      int32
	partitions []stream.TopicPartition
}

// classicOwnership returns the ownership of a member of a classic group. It covers the last two generations, which is one
// cooperative rebalance, because the member's subscription lists the partitions that it kept through the previous generation. An
// eager member keeps no partitions.
func classicOwnership(state string, s group.Subscription, assigned []stream.TopicPartition) ownership {
	gained := without(assigned, s.Owned)
	return ownership{
		isRebalancing: state != "Stable", generation: s.Generation + 1,
		since: s.Generation - 1, partitions: without(assigned, gained),
	}
}

// consumerOwnership returns the ownership of a member of a KIP-848 group. It covers one epoch, since losing a partition and getting
// it back takes two. For a classic member of such a group it proves nothing, because that member may be eager.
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

// identitySince returns the consumer's current identity. kept reports whether g is an identity of the same member, and the member
// has owned the partitions of o ever since g.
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
