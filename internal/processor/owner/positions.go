package owner

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/runnelmq/runnel/internal/base/sabotage"
	"github.com/runnelmq/runnel/internal/processor/fault"
	"github.com/runnelmq/runnel/internal/processor/form"
	"github.com/runnelmq/runnel/internal/processor/status"
	"github.com/runnelmq/runnel/stream"
)

// findPositions returns the partitions of all inputs, with the offsets at which reading continues.
func (o *owner) findPositions(ctx context.Context) (partitions []*partition, _ error) {
	topics, err := o.host.DescribeInputs(ctx, o.program.Outline())
	if err != nil {
		return nil, err
	}
	for _, name := range slices.Sorted(maps.Keys(topics)) {
		found, err := o.findPositionsIn(ctx, topics[name])
		if err != nil {
			return nil, err
		}
		partitions = append(partitions, found...)
	}
	if !sabotage.On(sabotage.TiesByTopic) {
		slices.SortStableFunc(partitions, func(a, b *partition) int { return a.input.rank - b.input.rank })
	}
	return partitions, nil
}

func (o *owner) findPositionsIn(ctx context.Context, topic stream.TopicInfo) (partitions []*partition, _ error) {
	tps := o.host.Shard.Partitions(topic.Name, topic.Partitions)
	committed, err := o.membership.Consumer.Committed(ctx, tps...)
	if err != nil {
		return nil, err
	}
	if len(committed) > 0 && o.store.Mark().Offset < 0 { // to continue there would compute with a state that lacks the records before
		return nil, o.errNoState(topic.Name)
	}

	topicID := form.TopicID(topic.ID)
	wasRead := false // this very topic, before a partition was added
	for _, tp := range tps {
		s := start{host: o.host, tp: tp, topicID: topicID, isAdded: wasRead}
		if s.stored, err = status.StoredPosition(o.store.Cache(), tp); err != nil {
			return nil, err
		}
		if offset, ok := committed[tp]; ok {
			s.committed = &offset
		}
		offset, err := s.choose(ctx)
		if err != nil {
			return nil, err
		}

		wasRead = wasRead || (s.stored != nil && s.stored.TopicID == topicID)
		position := form.Position{Offset: offset, TopicID: topicID}
		if s.stored != nil {
			position.Newest = s.stored.Newest
			position.HasTimes = s.stored.HasTimes
		}
		isStored := s.stored != nil && *s.stored == position && s.committed != nil && s.committed.Metadata == position.Metadata() &&
			s.committed.Offset == offset
		partitions = append(partitions, &partition{
			tp: tp, siblings: topic.Partitions, position: position, hasMoved: !isStored, input: o.program.inputs[tp.Topic],
		})
	}
	return partitions, nil
}

func (o *owner) errNoState(input string) error {
	config, wayOut := &o.host.Config, o.host.Source.Advice()
	return fmt.Errorf("%w: group %s has offsets in %s, but %s has no state; if that group is another program's, choose another Name; "+
		"to get the state back from a cache, %s; to start without it from the oldest records, %s",
		fault.ErrPosition, config.Name, input, config.StateTopic(), wayOut.FromCache(o.store.Kept.Path()), wayOut.Delete())
}

// start chooses the offset at which a partition continues, from the position in the state and the group's committed offset. The
// two are written together, and the state's position is authoritative. The group's offset counts only if an operator or a move
// has changed it.
type start struct {
	host      *host
	tp        stream.TopicPartition
	topicID   string
	isAdded   bool                   // if it has no position, it is new in a topic that the processor has read
	stored    *form.Position         // nil: the state has none
	committed *stream.OffsetMetadata // nil: the group has none
}

func (s *start) choose(ctx context.Context) (int64, error) {
	isSameTopic := s.stored != nil && s.stored.TopicID == s.topicID
	switch {
	case s.committed == nil && isSameTopic && sabotage.On(sabotage.ExpiryRereads):
		return 0, nil
	case s.committed == nil && isSameTopic: // the offsets have expired
		return s.stored.Offset, nil
	case s.committed == nil && s.stored != nil:
		return 0, s.refuse("has been moved or created again, and the group has no offset in it; to continue at offset N, " +
			s.host.resetAdvice(s.tp, "--to-offset N"))
	case s.committed == nil && s.isAdded: // all its records are owed, so one that has been removed must cause an error
		return 0, nil
	case s.committed == nil:
		return s.oldest(ctx)
	case isSameTopic:
		return s.compare(ctx)
	case s.stored != nil && s.committed.Metadata == s.stored.Metadata(): // a move has translated the offset
		return s.committed.Offset, nil
	case strings.HasPrefix(s.committed.Metadata, form.MetadataPrefix):
		return 0, s.refuse("has an offset that was not committed together with the state; restore both from one backup, or to " +
			"continue at offset N, " + s.host.resetAdvice(s.tp, "--to-offset N"))
	}
	return s.adoptCommitted(), nil
}

// oldest returns the offset at which a new input begins.
func (s *start) oldest(ctx context.Context) (int64, error) {
	starts, err := s.host.Admin.StartOffsets(ctx, s.tp)
	first := starts[s.tp].Offset
	if first > 0 && err == nil {
		s.host.Logger.Warn("processor starts behind input that has been removed, so its results lack those records",
			"partition", s.tp, "first_offset", first)
	}
	return first, err
}

// compare chooses between two offsets in one topic.
func (s *start) compare(ctx context.Context) (int64, error) {
	stored, committed := s.stored.Offset, s.committed.Offset
	isUntouched := s.committed.Metadata == form.Position{Offset: committed, TopicID: s.topicID}.Metadata()
	switch {
	case committed == stored, committed < stored && isUntouched: // a cluster may show the last commit later
		return stored, nil
	case isUntouched: // the processor has committed this offset, together with a state that is gone
		return 0, s.refuse(fmt.Sprintf("was read up to offset %d, but the state has lost all after offset %d; to read those records "+
			"again, %s", committed, stored, s.host.resetAdvice(s.tp, fmt.Sprint("--to-offset ", stored))))
	case committed > stored: // an operator skips records
		return s.adoptCommitted(), nil
	}

	ends, err := s.host.Admin.EndOffsets(ctx, s.tp)
	if err != nil {
		return 0, err
	}
	if ends[s.tp].Offset < stored { // the partition has lost its end, so this is the way out of errOutOfRange
		return s.adoptCommitted(), nil
	}
	return 0, s.refuse(fmt.Sprintf("was moved back from offset %d to %d, so records would count twice; to continue where the state is, "+
		"%s; to compute everything again, %s", stored, committed, s.host.Source.Advice().Rewrite(), s.host.Source.Advice().Recompute()))
}

func (s *start) adoptCommitted() int64 {
	from := "none"
	if s.stored != nil {
		from = fmt.Sprint(s.stored.Offset)
	}
	s.host.Logger.Warn("processor continues at the offset to which its group was moved",
		"partition", s.tp, "from", from, "to", s.committed.Offset)
	return s.committed.Offset
}

func (s *start) refuse(text string) error {
	return fmt.Errorf("%w: %s %s", fault.ErrPosition, s.tp, text)
}

// resetAdvice says how to move the offset of one partition, since a reset of the others would skip or repeat their records. to is a flag.
func (h *host) resetAdvice(tp stream.TopicPartition, to string) string {
	tool := "runnel groups reset DIR"
	if h.IsRemote {
		tool = "kafka-consumer-groups.sh --bootstrap-server BROKER --reset-offsets"
	}
	return fmt.Sprintf("stop all instances and run '%s --group %s --topic %s:%d %s --execute', or do the same with Admin.ResetOffsets",
		tool, h.Config.Name, tp.Topic, tp.Partition, to)
}

// errOutOfRange explains why a partition does not have the offset at which reading should continue.
func (h *host) errOutOfRange(ctx context.Context, tp stream.TopicPartition, offset int64) error {
	starts, err := h.Admin.StartOffsets(ctx, tp)
	if err != nil {
		return err
	}
	if first := starts[tp].Offset; offset < first {
		return fmt.Errorf("%w: offsets %d to %d of %s were removed before they were read; to continue without them, %s",
			fault.ErrPosition, offset, first-1, tp, h.resetAdvice(tp, "--to-earliest"))
	}
	ends, err := h.Admin.EndOffsets(ctx, tp)
	if err != nil {
		return err
	}
	if end := ends[tp].Offset; offset > end {
		return fmt.Errorf("%w: %s was read up to offset %d, and now ends at %d; to continue without the lost records, %s",
			fault.ErrPosition, tp, offset, end, h.resetAdvice(tp, "--to-latest"))
	}
	return fmt.Errorf("%s has lost records that were not committed yet: %w", tp, stream.ErrOffsetOutOfRange)
}
