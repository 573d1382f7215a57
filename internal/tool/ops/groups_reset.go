package ops

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/runnelmq/runnel/internal/broker"
	"github.com/runnelmq/runnel/internal/client"
	"github.com/runnelmq/runnel/internal/internals"
	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/stream"
)

// ResetOffsets moves a group's committed offsets, or a queue's position, atomically. PlanReset only says where to.
var (
	PlanReset    = defineOnBackend("groups.plan_reset", ReadAll, offsetResetter{}.run)
	ResetOffsets = defineOnBackend("groups.reset", Write, offsetResetter{execute: true}.run)
)

// ResetRequest says which offsets move, and where to. Positions outside a log are clamped to it.
type ResetRequest struct {
	Group Text `json:"group"`
	// Topics holds the partitions to move in each topic, where an empty list means all. If Topics is empty, the reset moves all
	// partitions of the topics in which the group has offsets. With Shift it then moves only the partitions that have an offset.
	Topics map[string][]int32 `json:"topics,omitzero"`

	// One of these is set.
	Offset *int64 `json:"offset,omitzero"`
	Time   *int64 `json:"time,omitzero"`  // ms since 1970
	Shift  *int64 `json:"shift,omitzero"` // records

	Committed bool `json:"committed,omitzero"` // aborted records do not count
	Queue     bool `json:"queue,omitzero"`     // the name must be a queue's
}

// OffsetReset is the move in one partition.
type OffsetReset struct {
	Group     Text   `json:"group"`
	Topic     string `json:"topic"`
	Partition int32  `json:"partition"`
	Old       *int64 `json:"old_offset"` // nil: none
	New       int64  `json:"new_offset"`
	Records   *int64 `json:"records"` // that it skips; negative: that it reads again; nil: unknown
	Executed  bool   `json:"executed"`

	Jobs *JobsReset `json:"jobs,omitzero"` // nil for a consumer group, or if they cannot be read
}

func (m *OffsetReset) topicPartition() stream.TopicPartition {
	return stream.TopicPartition{Topic: m.Topic, Partition: m.Partition}
}

type offsetResetter struct{ execute bool }

func (r offsetResetter) run(ctx context.Context, b backendClient, req ResetRequest, out Out[OffsetReset]) error {
	if req.Offset == nil && req.Time == nil && req.Shift == nil {
		return errors.New("no position to reset to")
	}
	if b.cluster != nil {
		return r.resetOnCluster(ctx, b, req, out)
	}
	name, e := string(req.Group), b.engine
	if req.Queue || internals.Broker(e).Queues().Has(name) {
		return r.resetQueue(ctx, e, req, out)
	}
	d, err := internals.Broker(e).GroupAdmin.DescribeGroup(name)
	switch named := len(req.Topics) > 0; {
	case named && errors.Is(err, stream.ErrUnknownGroup):
		out.Notef("group %s does not exist yet", kafka.Printable(name))
	case named && errors.Is(err, stream.ErrCorrupt): // a reset replaces lost offsets
	case err != nil:
		return err
	case len(d.Members) > 0 && out.inProgram():
		return fmt.Errorf("%w: close the consumers of %s first", stream.ErrGroupNotEmpty, kafka.Printable(name))
	}
	ps, err := req.partitions(internals.Broker(e), d.Offsets, out)
	if err == nil || errors.Is(err, errNoOffsets) {
		noteUncommitted(out, internals.Broker(e), d, ps)
	}
	if err != nil {
		return err
	}
	moves, err := req.plan(ctx, e, ps, out, func(p *broker.Partition) (int64, bool, error) {
		committed, ok, lost := internals.Broker(e).Offsets.CommittedOffset(name, p)
		return committed.Offset, ok, lost
	})
	if err == nil && r.execute && !out.inProgram() {
		err = removeStoredMembers(e, name)
	}
	if err == nil {
		err = r.apply(ctx, e, name, moves, out)
	}
	if err == nil && isProcessor(ctx, e, name) {
		noteProcessorMoves(out, name, moves)
	} else if err == nil {
		noteMoves(out, name, moves)
	}
	return err
}

// apply sets the offsets if r.execute is set, and sends the moves in either case.
func (r offsetResetter) apply(
	ctx context.Context, c stream.Client, name string, moves []OffsetReset, out Out[OffsetReset],
) (err error) {
	if r.execute {
		offsets := stream.Offsets{}
		for _, m := range moves {
			offsets[m.topicPartition()] = stream.OffsetMetadata{Offset: m.New, LeaderEpoch: -1}
		}
		err = c.Admin().SetOffsets(ctx, name, offsets)
	}
	for i := 0; err == nil && i < len(moves); i++ {
		moves[i].Executed = r.execute
		err = out.Send(moves[i])
	}
	return err
}

// noteUncommitted names the partitions in which the group has records, and still no offset after a reset of the partitions moved.
func noteUncommitted(o Observer, b *broker.Broker, d broker.DescribedGroup, moved []*broker.Partition) {
	after := broker.DescribedGroup{Group: d.Group, Offsets: slices.Clone(d.Offsets)} // without stored members, which the reset removes
	for _, p := range moved {
		after.Offsets = append(after.Offsets, broker.GroupOffset{Partition: p})
	}
	var tps []stream.TopicPartition
	for _, p := range b.GroupAdmin.Uncommitted(after) {
		tps = append(tps, p.TopicPartition())
	}
	if len(tps) > 0 {
		o.Notef("the reset leaves out %s, where the group has no offset and may read all records; to include a partition, "+
			"name it as in --topic %s:%d", client.ListPartitions(tps), tps[0].Topic, tps[0].Partition)
	}
}

// noteMoves says how many records a reset skips and repeats.
func noteMoves(o Observer, group string, moves []OffsetReset) {
	var skipped, repeated int64
	for _, m := range moves {
		if m.Records != nil {
			skipped += max(0, *m.Records)
			repeated += max(0, -*m.Records)
		}
	}
	if skipped > 0 {
		o.Notef("with these offsets %s skips %s", kafka.Printable(group), count(skipped, "unread record"))
	}
	if repeated > 0 {
		o.Notef("with these offsets %s reads %s again", kafka.Printable(group), count(repeated, "record"))
	}
}

// plan returns the moves in ps. oldOffset returns a partition's present offset, whether it has one, and an error if the offset is lost.
func (req ResetRequest) plan(
	ctx context.Context, e *stream.Engine, ps []*broker.Partition, o Observer,
	oldOffset func(*broker.Partition) (offset int64, ok bool, lost error),
) ([]OffsetReset, error) {
	for _, left := range leftOut(ps, req.wholeTopics(internals.Broker(e).Catalog, ps)) {
		o.Notef("%s is so large that %s get no offset, unless they are named as in %[1]s:0,1",
			left.topic, count(left.partitions, "unused partition"))
	}
	if len(ps) == 0 {
		return nil, errors.New("no offset would move")
	}
	var moves []OffsetReset
	for _, p := range ps {
		if err := ctx.Err(); err != nil {
			return nil, err
		}
		m := OffsetReset{Group: req.Group, Topic: p.Topic().Name(), Partition: p.TopicPartition().Partition}
		old, ok, lost := oldOffset(p)
		if lost != nil && req.Shift != nil { // a lost offset cannot be shifted
			return nil, lost
		} else if ok {
			m.Old = &old
		}
		if p.Topic().UsedPartition(m.Partition) == nil { // any position is 0, and an open log would take memory
			m.Records = new(int64)
			moves = append(moves, m)
			continue
		}
		records, err := newRecordCounter(p, req.Committed)
		if err != nil {
			return nil, err
		}
		resolve := func(to stream.OffsetSpec) (int64, error) { return resolveOffset(p, to) }
		if m.New, err = req.newOffset(resolve, records, old); err != nil {
			return nil, err
		}
		if lost == nil {
			m.Records = distance(records, old, m.New)
		}
		if req.Shift != nil && req.Committed {
			noteAborted(o, p, min(old, m.New), max(old, m.New))
		}
		moves = append(moves, m)
	}
	return moves, nil
}

// maxResetPartitions is the most partitions that a topic may have for a reset to set its unused partitions too. All offsets of a reset
// are in memory at once.
const maxResetPartitions = 100_000

// partitionsToReset returns the partitions that a reset of a whole topic sets.
func partitionsToReset(t *broker.Topic) []*broker.Partition {
	if t.PartitionCount() > maxResetPartitions {
		return t.UsedPartitions()
	}
	return t.Partitions()
}

// wholeTopics returns the topics for which the request asks to move all partitions. ps has the partitions that do move.
func (req ResetRequest) wholeTopics(catalog *broker.Catalog, ps []*broker.Partition) (topics []*broker.Topic) {
	if len(req.Topics) == 0 && req.Shift == nil {
		return topicsOf(ps)
	}
	for _, name := range slices.Sorted(maps.Keys(req.Topics)) {
		t, err := catalog.Topic(name)
		if err == nil && len(req.Topics[name]) == 0 {
			topics = append(topics, t)
		}
	}
	return topics
}

// newOffset returns the offset to which the group moves in a partition. old is 0 if the group has no offset there.
func (req ResetRequest) newOffset(resolve func(stream.OffsetSpec) (int64, error), records recordCounter, old int64) (int64, error) {
	switch {
	case req.Offset != nil:
		return resolve(stream.ToOffset(*req.Offset))
	case req.Time != nil:
		return resolve(stream.ToTime(time.UnixMilli(*req.Time)))
	}
	shifted, err := records.shift(old, *req.Shift)
	if err != nil {
		return 0, err
	}
	return resolve(stream.ToOffset(shifted))
}

// distance counts the records between two offsets: negative if to is the lower one, nil if they cannot be read.
func distance(records recordCounter, from, to int64) *int64 {
	n, err := records.between(min(from, to), max(from, to))
	if err != nil {
		return nil
	}
	if to < from {
		n = -n
	}
	return &n
}

// noteAborted warns if a shift over [from, to) has passed aborted records without counting them. A Kafka client reads those
// by default, and the engine does not know which kind of reader a group is.
func noteAborted(o Observer, p *broker.Partition, from, to int64) {
	committed, err := newRecordCounter(p, true)
	if err != nil {
		return
	}
	all := committed
	all.committed = false
	with, without := distance(all, from, to), distance(committed, from, to)
	if with != nil && without != nil && *with > *without {
		o.Notef("%s: the shift does not count %s; if the group reads those too, add --isolation-level read_uncommitted",
			p.TopicPartition(), count(*with-*without, "aborted record"))
	}
}

var errNoOffsets = errors.New("the group has no committed offsets; name its topics with --topic")

// ownPartitions returns the partitions that move if the request names no topic. has holds the group's offsets.
func (req ResetRequest) ownPartitions(
	b *broker.Broker, has []broker.GroupOffset, o Observer,
) ([]*broker.Partition, error) {
	if err := b.GroupAdmin.CheckOffsets(string(req.Group)); err != nil {
		return nil, err
	}
	if len(has) == 0 {
		return nil, errNoOffsets
	}
	var withOffset []*broker.Partition
	var names []stream.TopicPartition
	for _, offset := range has {
		withOffset = append(withOffset, offset.Partition)
		names = append(names, offset.Partition.TopicPartition())
	}
	all := partitionsOfGroup(b.Catalog, names, partitionsToReset)
	if req.Shift == nil {
		return all, nil
	}
	if others := len(all) - len(withOffset); others > 0 {
		o.Notef("the group has no offset to shift in %s; with --topic they count from the log start",
			count(others, "more partition"))
	}
	return withOffset, nil
}

// partitions returns the partitions that move. has is the group's offsets.
func (req ResetRequest) partitions(
	b *broker.Broker, has []broker.GroupOffset, o Observer,
) ([]*broker.Partition, error) {
	if len(req.Topics) == 0 {
		return req.ownPartitions(b, has, o)
	}
	return req.namedPartitions(b.Catalog)
}

// namedPartitions returns the partitions of req.Topics.
func (req ResetRequest) namedPartitions(catalog *broker.Catalog) (ps []*broker.Partition, _ error) {
	for _, name := range slices.Sorted(maps.Keys(req.Topics)) {
		t, err := catalog.Topic(name)
		if err != nil {
			return nil, err
		}
		if len(req.Topics[name]) == 0 {
			ps = append(ps, partitionsToReset(t)...)
		}
		for _, n := range slices.Compact(slices.Sorted(slices.Values(req.Topics[name]))) {
			p, err := catalog.Partition(stream.TopicPartition{Topic: name, Partition: n})
			if err != nil {
				return nil, err
			}
			ps = append(ps, p)
		}
	}
	return ps, nil
}

// resolveOffset returns the offset in p that to stands for, like stream.OffsetSpec.Resolve. to must not be a shift.
func resolveOffset(p *broker.Partition, to stream.OffsetSpec) (int64, error) {
	start, end, _, err := p.Bounds()
	if err != nil {
		return 0, err
	}
	return internals.ResolveOffset(to, -1, start, end, func(t time.Time) (int64, bool, error) {
		found, ok, err := p.OffsetForTime(kafka.Millis(t))
		return found.Offset, ok, err
	})
}
