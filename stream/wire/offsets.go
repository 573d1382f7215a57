package wire

import (
	"cmp"
	"errors"
	"maps"
	"slices"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/runnelmq/runnel/group"
	"github.com/runnelmq/runnel/internal/broker"
	"github.com/runnelmq/runnel/internal/kafka"
)

var offsetAPIs = []api{
	durable(handler(0, 10, (*conn).offsetCommit)),
	handler(0, 10, (*conn).offsetFetch),
	durable(inTurn(groupTurns, handler(0, 0, (*conn).offsetDelete))),
}

// commitSet collects the offsets of one request. Of two for a partition, the later counts.
type commitSet struct {
	offsets map[*broker.Partition]broker.Commit
	codes   []*int16 // in the response, of the offsets that were taken
}

// add adds an offset to the set, or sets code to the reason why the offset is refused. err is the error from looking up
// o.Partition.
func (s *commitSet) add(o broker.Commit, err error, code *int16) {
	if err == nil && len(o.Metadata) > broker.MaxMetadata {
		err = kafka.ErrMetadataTooLarge
	}
	if err == nil {
		_, err = o.Partition.Log()
	}
	*code = coordinatorCode(err)
	if err != nil {
		return
	}
	if s.offsets == nil {
		s.offsets = map[*broker.Partition]broker.Commit{}
	}
	o.External = true
	s.offsets[o.Partition], s.codes = o, append(s.codes, code)
}

// commit passes the offsets to store, and gives each of them its code.
func (c *conn) commit(group string, s *commitSet, store func([]broker.Commit) int16) {
	code := kerr.InvalidGroupID.Code
	if storable(group) {
		code = store(slices.Collect(maps.Values(s.offsets)))
	}
	for _, to := range s.codes {
		*to = code
	}
	c.witnessCommit(group, s, code)
}

// offsetPartition finds a partition of OffsetCommit or OffsetFetch, which name topics by id from version 10 on.
func (c *conn) offsetPartition(version int16, name string, id [16]byte, n int32) (*broker.Partition, error) {
	return (&topicRef{name, id, version >= 10}).partition(c.b.Catalog, n)
}

func (c *conn) offsetCommit(req *kmsg.OffsetCommitRequest, resp *kmsg.OffsetCommitResponse) {
	var set commitSet
	for _, t := range req.Topics {
		out := make([]kmsg.OffsetCommitResponseTopicPartition, len(t.Partitions))
		for i, o := range t.Partitions {
			out[i].Partition = o.Partition
			p, err := c.offsetPartition(req.Version, t.Topic, t.TopicID, o.Partition)
			set.add(broker.Commit{Partition: p, Offset: o.Offset, LeaderEpoch: o.LeaderEpoch, Metadata: orEmpty(o.Metadata)},
				err, &out[i].ErrorCode)
		}
		resp.Topics = append(resp.Topics, kmsg.OffsetCommitResponseTopic{Topic: t.Topic, TopicID: t.TopicID, Partitions: out})
	}
	c.commit(req.Group, &set, func(cs []broker.Commit) int16 {
		err := c.b.Offsets.CommitOffsets(c.ctx, memberOf(req.Group, req.MemberID, req.InstanceID, req.Generation), cs)
		if errors.Is(err, kafka.ErrUnknownMember) && req.Generation < 0 && req.MemberID != "" {
			// Without a generation, an empty group takes a commit under any member id.
			err = c.b.Offsets.CommitOffsets(c.ctx, memberOf(req.Group, "", nil, -1), cs)
		}
		if errors.Is(err, kafka.ErrStaleEpoch) && req.Version < 9 {
			err = kafka.ErrIllegalGeneration
		}
		return coordinatorCode(err)
	})
}

func (c *conn) offsetFetch(req *kmsg.OffsetFetchRequest, resp *kmsg.OffsetFetchResponse) {
	if req.Version >= 8 {
		seen := seenSet[string]{}
		for _, g := range req.Groups {
			if seen.first(g.Group) {
				resp.Groups = append(resp.Groups, c.groupOffsets(req, g))
			}
		}
		return
	}
	g := kmsg.OffsetFetchRequestGroup{Group: req.Group}
	if req.Topics != nil || req.Version < 2 {
		g.Topics = make([]kmsg.OffsetFetchRequestGroupTopic, len(req.Topics))
	}
	for i, t := range req.Topics {
		g.Topics[i].Topic, g.Topics[i].Partitions = t.Topic, t.Partitions
	}
	got := c.groupOffsets(req, g)
	resp.ErrorCode = got.ErrorCode
	for _, t := range got.Topics {
		out := kmsg.OffsetFetchResponseTopic{Topic: t.Topic}
		for _, p := range t.Partitions {
			out.Partitions = append(out.Partitions, kmsg.OffsetFetchResponseTopicPartition(p))
		}
		resp.Topics = append(resp.Topics, out)
	}
}

// groupOffsets answers for one group. Null topics mean all that have offsets. An unknown group or partition is no error.
func (c *conn) groupOffsets(req *kmsg.OffsetFetchRequest, g kmsg.OffsetFetchRequestGroup) kmsg.OffsetFetchResponseGroup {
	resp := kmsg.OffsetFetchResponseGroup{Group: g.Group}
	err := c.ctx.Err()
	if len(g.Group) > maxName {
		err = kafka.ErrInvalidGroup
	}
	if member := orEmpty(g.MemberID); err == nil && member != "" {
		err = c.groups.CheckReader(memberOf(g.Group, member, nil, g.MemberEpoch))
	}
	if err == nil && g.Topics == nil {
		g.Topics, err = c.committedTopics(g.Group)
	}
	resp.ErrorCode = coordinatorCode(err)
	if err != nil {
		return resp
	}
	seen := seenSet[*broker.Partition]{}
	for _, t := range g.Topics {
		out := kmsg.OffsetFetchResponseGroupTopic{Topic: t.Topic, TopicID: t.TopicID}
		for _, n := range t.Partitions {
			o := kmsg.OffsetFetchResponseGroupTopicPartition{Partition: n, Offset: -1, LeaderEpoch: -1, Metadata: new("")}
			p, err := c.offsetPartition(req.Version, t.Topic, t.TopicID, n)
			if err == nil {
				if !seen.first(p) {
					continue
				}
				err = c.readOffset(g.Group, p, req.RequireStable, &o)
			}
			if !errors.Is(err, kafka.ErrUnknownTopic) {
				o.ErrorCode = coordinatorCode(err)
			}
			if o.ErrorCode == kerr.CoordinatorNotAvailable.Code {
				resp.ErrorCode = o.ErrorCode // clients know it only as an error of the group
			}
			out.Partitions = append(out.Partitions, o)
		}
		resp.Topics = append(resp.Topics, out)
	}
	return resp
}

func (c *conn) readOffset(
	group string, p *broker.Partition, stable bool, out *kmsg.OffsetFetchResponseGroupTopicPartition,
) error {
	// The order matters: a transaction stores its offset before it stops being pending.
	if stable && c.b.Transactions.PendingOffsetTxn(group, p) != "" {
		return kafka.ErrUnstableOffset
	}
	o, ok, err := c.b.Offsets.OffsetWithSafeEpoch(group, p)
	if ok && err == nil {
		out.Offset = o.Offset
		out.LeaderEpoch = o.LeaderEpoch
		out.Metadata = &o.Metadata
	}
	p.NoteOffsetAsked(group)
	return err
}

// committedTopics lists the partitions in which a group has offsets.
func (c *conn) committedTopics(group string) (ts []kmsg.OffsetFetchRequestGroupTopic, err error) {
	if err := c.takeTurn(groupTurns); err != nil {
		return nil, err
	}
	defer c.endTurn(groupTurns)
	ds, err := c.b.GroupAdmin.DescribeGroupsOrDead([]string{group})
	if err := cmp.Or(err, c.b.GroupAdmin.CheckOffsets(group)); err != nil {
		return nil, err
	}
	for _, o := range ds[0].Offsets {
		if t := o.Partition.Topic(); len(ts) == 0 || ts[len(ts)-1].TopicID != t.ID() {
			ts = append(ts, kmsg.OffsetFetchRequestGroupTopic{Topic: t.Name(), TopicID: t.ID()})
		}
		last := &ts[len(ts)-1]
		last.Partitions = append(last.Partitions, o.Partition.TopicPartition().Partition)
	}
	return ts, nil
}

func (c *conn) offsetDelete(req *kmsg.OffsetDeleteRequest, resp *kmsg.OffsetDeleteResponse) {
	ds, err := c.b.GroupAdmin.DescribeGroups(req.Group)
	if err == nil && len(ds[0].Members) > 0 && ds[0].ProtocolType != group.ConsumerProtocol {
		err = kafka.ErrGroupNotEmpty // its subscriptions cannot be read
	}
	resp.ErrorCode = coordinatorCode(err)
	if err != nil {
		return
	}
	for _, t := range req.Topics {
		out := make([]kmsg.OffsetDeleteResponseTopicPartition, len(t.Partitions))
		var ps []*broker.Partition
		for i, n := range t.Partitions {
			p, err := c.partitionNamed(t.Topic, n.Partition)
			out[i].Partition, out[i].ErrorCode = n.Partition, coordinatorCode(err)
			if err == nil {
				ps = append(ps, p)
			}
		}
		err := c.ctx.Err()
		if err == nil && len(ps) > 0 {
			err = c.b.GroupAdmin.DeleteOffsets(req.Group, distinct(ps))
		}
		switch {
		case errors.Is(err, kafka.ErrGroupSubscribed):
			for i := range out {
				out[i].ErrorCode = cmp.Or(out[i].ErrorCode, coordinatorCode(err))
			}
		case err != nil && !errors.Is(err, kafka.ErrUnknownGroup): // the group may have gone with its last offset
			resp.ErrorCode, resp.Topics = coordinatorCode(err), nil
			return
		}
		resp.Topics = append(resp.Topics, kmsg.OffsetDeleteResponseTopic{Topic: t.Topic, Partitions: out})
	}
}
