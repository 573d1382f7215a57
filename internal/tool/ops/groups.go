package ops

import (
	"context"
	"fmt"
	"maps"
	"slices"

	"github.com/runnelmq/runnel/internal/broker"
	"github.com/runnelmq/runnel/internal/internals"
	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/stream"
)

// The operations on consumer groups. All but DescribeGroups serve queues too.
var (
	GroupNames     = defineOnBackend("groups.names", ReadAll, groupNames)
	DescribeGroups = define("groups.describe", ReadAll, describeGroups)
	ExplainGroups  = defineOnBackend("groups.explain", ReadAll, explainGroups)
	DeleteGroup    = defineOnBackend("groups.delete", Write, groupDeleter{execute: true}.run)
	// PlanDeleteGroup only says what DeleteGroup would destroy.
	PlanDeleteGroup = defineOnBackend("groups.plan_delete", ReadAll, groupDeleter{}.run)
)

// GroupRequest selects a consumer group or a queue. Without a name, it selects all groups or all queues.
type GroupRequest struct {
	Group Text `json:"group,omitzero"`
	Queue bool `json:"queue,omitzero"`
}

// names returns the selected names, sorted. It opens no log.
func (req GroupRequest) names(ctx context.Context, b backendClient) ([]string, error) {
	switch name := string(req.Group); {
	case req.Queue && b.cluster != nil:
		return b.queueNamesOnCluster(ctx, name)
	case req.Queue && name != "":
		_, err := b.PeekQueue(ctx, name)
		return []string{name}, err
	case req.Queue:
		return b.QueueNames(ctx)
	case b.engine == nil:
		return nil, errNeedsEngine
	}
	return consumerGroupNames(b.engine, string(req.Group))
}

// consumerGroupNames returns name, or the names of all consumer groups if name is empty. It refuses the name of a queue.
func consumerGroupNames(e *stream.Engine, name string) (names []string, _ error) {
	if internals.Broker(e).Queues().Has(name) {
		return nil, fmt.Errorf("%s is a queue; see 'runnel queues --help'", kafka.Printable(name))
	}
	if name != "" {
		return []string{name}, nil
	}
	groups, err := internals.Broker(e).GroupAdmin.DescribeGroups()
	for _, g := range groups {
		names = append(names, g.Group)
	}
	return names, err
}

func groupNames(ctx context.Context, b backendClient, req GroupRequest, out Out[Text]) error {
	names, err := req.names(ctx, b)
	for i := 0; err == nil && i < len(names); i++ {
		err = out.Send(Text(names[i]))
	}
	return err
}

// Group describes a consumer group.
type Group struct {
	Group      Text             `json:"group"`
	State      string           `json:"state"`
	Lag        *int64           `json:"lag"`       // records; nil if that of a partition is unknown
	LagMillis  int64            `json:"lag_ms"`    // age of the oldest of them
	LagBytes   *int64           `json:"lag_bytes"` // their size; nil if it is unknown
	Members    []Member         `json:"members"`
	Partitions []GroupPartition `json:"partitions"`
}

// Member describes a member of a group.
type Member struct {
	ID         Text `json:"member"`
	InstanceID Text `json:"instance_id,omitzero"`
	ClientID   Text `json:"client_id,omitzero"`
	Host       Text `json:"host,omitzero"`
	Partitions int  `json:"partitions"`
}

// GroupPartition is a group's position in a partition.
type GroupPartition struct {
	Topic     string `json:"topic"`
	Partition int32  `json:"partition"`
	Committed *int64 `json:"current_offset"` // nil: none
	End       *int64 `json:"end_offset"`     // nil, like Lag, if the log cannot be read
	Lag       *int64 `json:"lag"`
	LagMillis int64  `json:"lag_ms"`
	LagBytes  *int64 `json:"lag_bytes"`
	Member    Text   `json:"member,omitzero"`
}

func describeGroups(ctx context.Context, e *stream.Engine, req GroupRequest, out Out[Group]) error {
	names, err := consumerGroupNames(e, string(req.Group))
	if err != nil || len(names) == 0 {
		return err
	}
	described, err := internals.Broker(e).GroupAdmin.DescribeGroups(names...)
	if err != nil {
		return err
	}
	var failed failures
	for _, d := range described {
		if len(d.Members) > 0 && !out.inProgram() {
			noteStoredMembers(out, d.Group)
		}
		failed.add(internals.Broker(e).GroupAdmin.CheckOffsets(d.Group))
		view := newGroupView(internals.Broker(e), d, out)
		if err := view.addRows(ctx, view.partitions, &failed); err != nil {
			return err
		}
		if err := out.Send(view.group); err != nil {
			return err
		}
	}
	return failed.err()
}

// groupView builds a Group. Only addRows opens logs.
type groupView struct {
	broker     *broker.Broker
	group      Group
	partitions []*broker.Partition // in order
	committed  map[*broker.Partition]int64
	owners     map[stream.TopicPartition]Text
}

func newGroupView(b *broker.Broker, d broker.DescribedGroup, observer Observer) *groupView {
	v := &groupView{
		broker:    b,
		group:     Group{Text(d.Group), d.State.String(), new(int64), 0, new(int64), []Member{}, []GroupPartition{}},
		committed: map[*broker.Partition]int64{},
		owners:    map[stream.TopicPartition]Text{},
	}
	for _, o := range d.Offsets {
		v.committed[o.Partition] = o.Offset.Offset
	}
	positions := b.GroupAdmin.Positions(d)
	for _, m := range d.Members {
		assignment := broker.MemberAssignment(d.Description, m)
		member := Member{Text(m.ID), Text(m.InstanceID), Text(m.ClientID), Text(m.Host), len(assignment)}
		v.group.Members = append(v.group.Members, member)
		for _, tp := range assignment {
			v.owners[tp] = member.ID
		}
	}

	v.partitions = partitionsOfGroup(b.Catalog, slices.Collect(maps.Keys(positions)), coveredPartitions)
	for _, left := range leftOut(v.partitions, topicsOf(v.partitions)) {
		observer.Notef("%s has no offset and no lag in %s of %s, which are not listed",
			kafka.Printable(d.Group), count(left.partitions, "unused partition"), left.topic)
	}
	// The other partitions of these topics are listed only while they are empty, since the group does not read their records.
	v.partitions = slices.DeleteFunc(v.partitions, func(p *broker.Partition) bool {
		_, isRead := positions[p.TopicPartition()]
		return !isRead && v.estimateLag(p) > 0
	})
	return v
}

// estimateLag returns the group's lag in a partition as the metrics have it, or 0 if that is unknown.
func (v *groupView) estimateLag(p *broker.Partition) int64 {
	records, _, _ := p.Topic().EstimateLag(p.TopicPartition().Partition, v.committed[p]) // addRows reports a log that cannot be read
	return records
}

// addRows adds the group's positions in ps, and their lag to its total.
func (v *groupView) addRows(ctx context.Context, ps []*broker.Partition, failed *failures) error {
	g := &v.group
	for _, p := range ps {
		if err := ctx.Err(); err != nil {
			return err
		}
		tp := p.TopicPartition()
		d, _ := describePartition(p.Topic(), tp.Partition) // lagFrom has the error if it matters
		row := GroupPartition{Topic: tp.Topic, Partition: tp.Partition, End: d.End, Member: v.owners[tp]}
		offset, ok := v.committed[p]
		if ok {
			row.Committed = &offset
		}
		lag, err := lagFrom(v.broker, p, offset)
		if err == nil {
			row.Lag, row.LagMillis = &lag.Records, lag.Time.Milliseconds()
			row.LagBytes = new(lagBytesFrom(p, offset))
		} else {
			g.Lag, g.LagBytes = nil, nil
			failed.add(err)
		}
		if g.Lag != nil {
			*g.Lag += *row.Lag
			*g.LagBytes += *row.LagBytes
		}
		g.LagMillis = max(g.LagMillis, row.LagMillis)
		g.Partitions = append(g.Partitions, row)
	}
	return nil
}

// partitionsOfGroup returns, in order, the partitions in has, in which a group has an offset or a member. It adds the other partitions
// of their topics, since a group that has stopped may never have committed in some. ofTopic selects the partitions to add.
func partitionsOfGroup(
	catalog *broker.Catalog, has []stream.TopicPartition, ofTopic func(*broker.Topic) []*broker.Partition,
) (ps []*broker.Partition) {
	covered := map[*broker.Topic]bool{}
	for _, tp := range has {
		p, err := catalog.Partition(tp)
		if err != nil {
			continue // deleted
		}
		ps = append(ps, p)
		if !covered[p.Topic()] {
			covered[p.Topic()] = true
			ps = append(ps, ofTopic(p.Topic())...)
		}
	}
	slices.SortFunc(ps, func(x, y *broker.Partition) int { return x.TopicPartition().Compare(y.TopicPartition()) })
	return slices.Compact(ps)
}

// lagFrom returns the lag of a group whose position in p is offset.
func lagFrom(b *broker.Broker, p *broker.Partition, offset int64) (stream.Lag, error) {
	handle, err := p.Log()
	if err != nil {
		return stream.Lag{}, err
	}
	records, oldest, err := handle.GroupBacklog(offset)
	if err != nil || records == 0 {
		return stream.Lag{}, err
	}
	return stream.Lag{Records: records, Time: max(0, kafka.Elapsed(oldest, b.NowMillis()))}, nil
}

// lagBytesFrom returns the size of that lag, once lagFrom has succeeded.
func lagBytesFrom(p *broker.Partition, offset int64) int64 {
	handle, err := p.Log()
	if err != nil {
		return 0
	}
	return handle.BacklogBytes(offset)
}

// Explanation says why records of a partition are or are not being delivered.
type Explanation struct {
	Group     Text   `json:"group"`
	Topic     string `json:"topic"`
	Partition int32  `json:"partition"`
	Member    Text   `json:"member,omitzero"`
	Text      string `json:"text"`
}

func explanationOf(group string, x stream.Explanation) Explanation {
	return Explanation{Text(group), x.Topic, x.Partition, Text(x.Member), x.Text}
}

func explainGroups(ctx context.Context, b backendClient, req GroupRequest, out Out[Explanation]) error {
	req.Queue = req.Queue || b.meansQueue(ctx, req.Group)
	names, err := req.names(ctx, b)
	if err != nil {
		return err
	}
	var failed failures
	for _, name := range names {
		xs, err := b.client.Admin().Explain(ctx, name)
		failed.add(err)
		if err == nil && len(xs) == 0 {
			out.Notef("%s has no assigned partitions and no committed offsets", kafka.Printable(name))
		}
		if !out.inProgram() && slices.ContainsFunc(xs, func(x stream.Explanation) bool { return x.Member != "" }) {
			noteStoredMembers(out, name)
		}
		for _, x := range xs {
			if err := out.Send(explanationOf(name, x)); err != nil {
				return err
			}
		}
	}
	return failed.err()
}
