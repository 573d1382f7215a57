package stream

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/runnelmq/runnel/internal/base/hidden"
	"github.com/runnelmq/runnel/internal/base/usercode"
	"github.com/runnelmq/runnel/internal/broker"
	"github.com/runnelmq/runnel/internal/client"
	"github.com/runnelmq/runnel/internal/kafka"
)

// consumerGroups describes the named consumer groups, or all of them. It leaves out queues.
func (a admin) consumerGroups(ctx context.Context, names ...string) ([]GroupInfo, error) {
	a.e.settleBackgroundCommits(ctx)
	ds, err := a.e.b.GroupAdmin.DescribeGroups(names...)
	if err != nil {
		return nil, err
	}
	out := make([]GroupInfo, 0, len(ds))
	for _, d := range ds {
		if err := ctx.Err(); err != nil {
			return nil, err
		}
		out = append(out, a.groupInfo(d))
	}
	return out, nil
}

func (a admin) groupInfo(d broker.DescribedGroup) GroupInfo {
	g := GroupInfo{
		Group: d.Group, State: d.State.String(), Assignor: d.Protocol, Generation: d.Generation, Leader: d.Leader,
		Offsets: Offsets{}, Lag: map[TopicPartition]Lag{},
	}
	if d.Incremental && len(d.Members) > 0 {
		g.Leader = d.Members[0].ID
	}
	for _, o := range d.Offsets {
		tp := o.Partition.TopicPartition()
		g.Offsets[tp] = OffsetMetadata{o.Offset.Offset, o.LeaderEpoch, o.Metadata}
	}
	for _, m := range d.Members {
		mi := MemberInfo{
			MemberID: m.ID, InstanceID: m.InstanceID, ClientID: m.ClientID, Host: m.Host,
			Assignment: broker.MemberAssignment(d.Description, m),
		}
		g.Members = append(g.Members, mi)
	}
	for tp, from := range a.e.b.GroupAdmin.Positions(d) {
		if p, err := a.e.b.Catalog.Partition(tp); err == nil {
			if lag, err := a.e.groupLag(p, from); err == nil {
				g.Lag[tp] = lag
			}
		}
	}
	return g
}

func (a admin) DeleteGroup(ctx context.Context, group string) error {
	ctx = usercode.OrBackground(ctx)
	if err := cmp.Or(ctx.Err(), a.e.awaitBackgroundCommits(ctx, group)); err != nil {
		return err
	}
	if queues := a.e.b.Queues(); queues.Has(group) {
		return a.change(ctx, func() error { return queues.Delete(ctx, group) })
	}
	err := a.e.b.Disk().Detach(ctx, func() error { return a.e.b.GroupAdmin.DeleteGroup(group) })
	if err == nil {
		a.e.pollTimeouts.forget(group)
	}
	return a.e.confirm(ctx, err)
}

func (a admin) SetOffsets(ctx context.Context, group string, o Offsets) error {
	ctx = usercode.OrBackground(ctx)
	if err := cmp.Or(ctx.Err(), a.e.awaitBackgroundCommits(ctx, group)); err != nil {
		return err
	}
	if q := a.e.b.Queues().Queue(group); q != nil {
		return a.e.confirm(ctx, a.setQueueOffsets(ctx, q, o))
	}
	cs, err := a.e.resolveCommits(o)
	if err != nil {
		return err
	}
	if err = a.e.b.Disk().Detach(ctx, func() error { return a.e.b.Offsets.SetOffsets(ctx, group, cs) }); err == nil {
		a.e.pollTimeouts.forget(group) // Explain must not blame a poll timeout for records that now repeat
	}
	return a.e.confirm(ctx, err)
}

func (a admin) DeleteOffsets(ctx context.Context, group string, tps ...TopicPartition) error {
	ctx = usercode.OrBackground(ctx)
	if err := cmp.Or(ctx.Err(), a.e.awaitBackgroundCommits(ctx, group)); err != nil {
		return err
	}
	if q := a.e.b.Queues().Queue(group); q != nil {
		return a.e.confirm(ctx, deleteQueueOffsets(ctx, q, tps))
	}
	ps := make([]*broker.Partition, 0, len(tps))
	for _, tp := range tps {
		p, err := a.e.b.Catalog.Partition(tp)
		if err != nil {
			return err
		}
		ps = append(ps, p)
	}
	err := a.e.b.Disk().Detach(ctx, func() error { return a.e.b.GroupAdmin.DeleteOffsets(group, ps) })
	if err == nil {
		a.e.pollTimeouts.forget(group)
	}
	return a.e.confirm(ctx, err)
}

func (a admin) ResetOffsets(ctx context.Context, group string, to OffsetSpec, tps ...TopicPartition) (Offsets, error) {
	ctx = usercode.OrBackground(ctx)
	committed, err := a.offsetsToReset(group, len(tps) == 0)
	if err != nil {
		return nil, err
	}
	if len(tps) == 0 {
		tps = slices.SortedFunc(maps.Keys(committed), TopicPartition.Compare)
	}
	out, err := a.collectOffsets(ctx, tps, func(p *broker.Partition) (OffsetMetadata, bool, error) {
		start, end, _, err := p.Bounds()
		if err == nil && hidden.Of(&to).kind == specShift {
			err = a.checkShiftable(group, p, committed[p.TopicPartition()])
		}
		if err != nil {
			return OffsetMetadata{}, false, err
		}
		offset, err := hidden.Of(&to).Resolve(committed[p.TopicPartition()], start, end, func(t time.Time) (int64, bool, error) {
			f, ok, err := p.OffsetForTime(kafka.Millis(t))
			return f.Offset, ok, err
		})
		return OffsetMetadata{Offset: offset, LeaderEpoch: -1}, true, err
	})
	if err != nil {
		return nil, err
	}
	if err = a.SetOffsets(ctx, group, out); err == nil {
		client.WarnOfLeftOut(a.e.o.Logger, group, len(out), a.uncommitted(group))
	}
	return out, err
}

// uncommitted returns the partitions in which a stopped group has records but no offset. A queue has none.
func (a admin) uncommitted(group string) (tps []TopicPartition) {
	d, err := a.e.b.GroupAdmin.DescribeGroup(group)
	if err != nil {
		return nil
	}
	for _, p := range a.e.b.GroupAdmin.Uncommitted(d) {
		tps = append(tps, p.TopicPartition())
	}
	return tps
}

// offsetsToReset returns the offsets of a group without members, or of a queue that is not open. If complete is false, it is no
// error that the group is unknown or has lost some of its offsets to damage.
func (a admin) offsetsToReset(group string, complete bool) (map[TopicPartition]int64, error) {
	q, d, err := a.e.b.QueueAdmin.QueueOrGroup(group)
	if q != nil {
		return queueOffsets(q)
	}
	if err != nil && (complete || (!errors.Is(err, kafka.ErrUnknownGroup) && !errors.Is(err, kafka.ErrCorrupt))) {
		return nil, err
	}
	if len(d.Members) > 0 {
		return nil, kafka.ErrGroupNotEmpty
	}
	if complete {
		if err := a.e.b.GroupAdmin.CheckOffsets(group); err != nil {
			return nil, err
		}
	}
	committed := map[TopicPartition]int64{}
	for _, o := range d.Offsets {
		committed[o.Partition.TopicPartition()] = o.Offset.Offset
	}
	return committed, nil
}

// checkShiftable returns an error if damage has destroyed the offset from which ToShift would count. offset comes from
// offsetsToReset.
func (a admin) checkShiftable(group string, p *broker.Partition, offset int64) error {
	if !a.e.b.Queues().Has(group) {
		_, _, err := a.e.b.Offsets.CommittedOffset(group, p)
		return err
	}
	if offset < 0 {
		return fmt.Errorf("%w: the state of queue %q in %s cannot be read", kafka.ErrCorrupt, group, p.TopicPartition())
	}
	return nil
}
