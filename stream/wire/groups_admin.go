package wire

import (
	"cmp"
	"strings"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/runnelmq/runnel/group"
)

func (c *conn) describeGroups(req *kmsg.DescribeGroupsRequest, resp *kmsg.DescribeGroupsResponse) {
	names := distinct(req.Groups)
	ds, err := c.b.GroupAdmin.DescribeGroupsOrDead(names)
	for i, name := range names {
		g := kmsg.DescribeGroupsResponseGroup{Group: name, ErrorCode: coordinatorCode(err), ErrorMessage: errorMessage(err)}
		if err == nil {
			g = describedGroup(ds[i].Description)
			if ds[i].State == group.Dead && req.Version >= 6 {
				g.ErrorCode, g.ErrorMessage = kerr.GroupIDNotFound.Code, new("Group "+name+" not found.")
			}
		}
		g.AuthorizedOperations = operationsIf(req.IncludeAuthorizedOperations, allOnGroup)
		resp.Groups = append(resp.Groups, g)
	}
}

// describedGroup converts a group's description for DescribeGroups. Like Kafka, it shows the protocol, metadata and assignments of
// a classic group only while the group is stable. Unlike Kafka, it also shows incremental groups, so that older tools see the
// engine's own consumers.
func describedGroup(d group.Description) kmsg.DescribeGroupsResponseGroup {
	g := kmsg.DescribeGroupsResponseGroup{Group: d.Group, State: d.State.String(), ProtocolType: d.ProtocolType}
	for _, m := range d.Members {
		out := kmsg.DescribeGroupsResponseGroupMember{
			MemberID: m.ID, InstanceID: orNull(m.InstanceID), ClientID: m.ClientID, ClientHost: m.Host,
		}
		if d.State == group.Stable || d.Incremental {
			g.Protocol = d.Protocol
			out.ProtocolMetadata = m.Metadata
			out.MemberAssignment = m.Assignment
		}
		g.Members = append(g.Members, out)
	}
	return g
}

func (c *conn) consumerGroupDescribe(req *kmsg.ConsumerGroupDescribeRequest, resp *kmsg.ConsumerGroupDescribeResponse) {
	for _, name := range distinct(req.Groups) {
		d, err := c.groups.Describe(name)
		if err == nil && !d.Incremental { // clients then try DescribeGroups
			err = refusef(kerr.GroupIDNotFound, "Group %s not found, or it is a classic group.", name)
		}
		g := kmsg.ConsumerGroupDescribeResponseGroup{
			Group: name, ErrorCode: coordinatorCode(err), ErrorMessage: errorMessage(err),
			AuthorizedOperations: operationsIf(req.IncludeAuthorizedOperations && err == nil, allOnGroup),
		}
		if err == nil {
			g.State = consumerState(d)
			g.Epoch = d.Generation
			g.AssignmentEpoch = d.TargetEpoch
			g.AssignorName = cmp.Or(d.Protocol, group.Uniform().Name())
			for _, m := range d.Members {
				g.Members = append(g.Members, describedConsumer(m, d.Topics))
			}
		}
		resp.Groups = append(resp.Groups, g)
	}
}

func describedConsumer(
	m group.MemberDescription, topics map[string]group.Topic,
) kmsg.ConsumerGroupDescribeResponseGroupMember {
	const classic, consumer = 0, 1
	out := kmsg.ConsumerGroupDescribeResponseGroupMember{
		MemberID: m.ID, InstanceID: orNull(m.InstanceID), RackID: orNull(m.Rack), MemberEpoch: m.Epoch,
		ClientID: m.ClientID, ClientHost: m.Host, SubscribedTopics: m.Topics, SubscribedTopicRegex: &m.Regexp,
		Assignment: assignmentOf(m.Owned, topics), TargetAssignment: assignmentOf(m.Target, topics),
		MemberType: consumer,
	}
	if m.Classic {
		out.MemberType = classic
	}
	if m.Away {
		out.MemberEpoch = group.StaticLeaveEpoch
	}
	return out
}

// consumerState returns KIP-848's name for the state of an incremental group.
func consumerState(d group.Description) string {
	switch {
	case d.TargetEpoch != d.Generation:
		return "Assigning"
	case d.State == group.PreparingRebalance || d.State == group.CompletingRebalance:
		return "Reconciling"
	}
	return d.State.String()
}

// listGroups lists the groups that match the request's filters. The state of an incremental group has a classic name and a KIP-848
// name. A filter matches either, and the response uses the name in the filter. Without a filter, a client that is older than
// KIP-848 gets the classic name.
func (c *conn) listGroups(req *kmsg.ListGroupsRequest, resp *kmsg.ListGroupsResponse) {
	hasState, hasType := filterOf(lowered(req.StatesFilter)), filterOf(lowered(req.TypesFilter))
	ds, err := c.b.GroupAdmin.DescribeGroups()
	resp.ErrorCode = coordinatorCode(err)
	for _, d := range ds {
		kind, state := "classic", d.State.String()
		if d.Incremental {
			kind = "consumer"
			s := consumerState(d.Description)
			if hasState(strings.ToLower(s)) && (req.Version >= 5 || len(req.StatesFilter) > 0) {
				state = s
			}
		}
		if hasType(kind) && hasState(strings.ToLower(state)) && storable(d.Group) {
			resp.Groups = append(resp.Groups, kmsg.ListGroupsResponseGroup{
				Group: d.Group, ProtocolType: d.ProtocolType, GroupState: state, GroupType: kind,
			})
		}
	}
	// An older client cannot see the type, and would take a queue for a consumer group.
	if req.Version >= 5 && hasType(shareType) {
		resp.Groups = append(resp.Groups, c.listedShareGroups(hasState)...)
	}
}

// lowered changes words to lower case, in place.
func lowered(words []string) []string {
	for i, w := range words {
		words[i] = strings.ToLower(strings.TrimSpace(w))
	}
	return words
}

func (c *conn) deleteGroups(req *kmsg.DeleteGroupsRequest, resp *kmsg.DeleteGroupsResponse) {
	for _, name := range distinct(req.Groups) {
		err := c.ctx.Err()
		if queues := c.b.Queues(); err == nil && queues.Has(name) {
			err = queues.Delete(c.ctx, name)
		} else if err == nil {
			err = c.b.GroupAdmin.DeleteGroup(name)
		}
		resp.Groups = append(resp.Groups, kmsg.DeleteGroupsResponseGroup{Group: name, ErrorCode: coordinatorCode(err)})
	}
}
