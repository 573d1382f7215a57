package wire

import (
	"strings"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/runnelmq/runnel/group"
)

func (c *conn) describeGroups(req *kmsg.DescribeGroupsRequest, resp *kmsg.DescribeGroupsResponse) {
	names := distinct(req.Groups)
	ds, err := c.b.LookupGroups(names)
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

// describedGroup shows protocol, metadata and assignments only for a stable group, as Kafka does.
func describedGroup(d group.Description) kmsg.DescribeGroupsResponseGroup {
	g := kmsg.DescribeGroupsResponseGroup{Group: d.Group, State: d.State.String(), ProtocolType: d.ProtocolType}
	for _, m := range d.Members {
		out := kmsg.DescribeGroupsResponseGroupMember{
			MemberID: m.ID, InstanceID: orNull(m.InstanceID), ClientID: m.ClientID, ClientHost: m.Host,
		}
		if d.State == group.Stable {
			g.Protocol, out.ProtocolMetadata, out.MemberAssignment = d.Protocol, m.Metadata, m.Assignment
		}
		g.Members = append(g.Members, out)
	}
	return g
}

func (c *conn) listGroups(req *kmsg.ListGroupsRequest, resp *kmsg.ListGroupsResponse) {
	const classic = "classic"
	hasState, hasType := filterOf(lowered(req.StatesFilter)), filterOf(lowered(req.TypesFilter))
	ds, err := c.b.DescribeGroups()
	resp.ErrorCode = coordinatorCode(err)
	for _, d := range ds {
		if hasType(classic) && hasState(strings.ToLower(d.State.String())) && storable(d.Group) {
			resp.Groups = append(resp.Groups, kmsg.ListGroupsResponseGroup{
				Group: d.Group, ProtocolType: d.ProtocolType, GroupState: d.State.String(), GroupType: classic,
			})
		}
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
		if err == nil {
			err = c.b.DeleteGroup(name)
		}
		resp.Groups = append(resp.Groups, kmsg.DeleteGroupsResponseGroup{Group: name, ErrorCode: coordinatorCode(err)})
	}
}
