// Package unread tells, from outside the loop of an owner, whether the inputs have records that the committed state lacks.
package unread

import (
	"context"
	"errors"
	"fmt"
	"sync"

	"github.com/runnelmq/runnel/internal/client"
	"github.com/runnelmq/runnel/internal/processor/cache"
	"github.com/runnelmq/runnel/internal/processor/form"
	"github.com/runnelmq/runnel/internal/processor/instance"
	"github.com/runnelmq/runnel/internal/processor/status"
	"github.com/runnelmq/runnel/stream"
)

// Error names a committed record that the state lacks.
type Error status.Place

func (e Error) Error() string {
	return fmt.Sprintf("%s offset %d has not been handled", e.In, e.Offset)
}

// Range is the offsets of a partition from the state's position up to an end.
type Range struct {
	In        stream.TopicPartition
	From, End int64
}

// OfInputs returns the ranges of all inputs of a state that is loaded.
func OfInputs(ctx context.Context, h *instance.Host, s *status.Status) (all []Range, _ error) {
	topics, err := s.InputTopics()
	if err != nil {
		return nil, err
	}
	for _, topic := range topics {
		ranges, err := OfTopic(ctx, h, s.State, topic)
		// An input may have been retired, and an engine beside a running program does not know one that is empty.
		mayBeUnknown := !s.Program.HasInput(topic) || h.Source.IsReader
		if mayBeUnknown && errors.Is(err, stream.ErrUnknownTopic) {
			continue
		}
		if err != nil {
			return nil, err
		}
		all = append(all, ranges...)
	}
	return all, nil
}

// OfTopic returns a range for each partition of a topic that has not been read to its present end.
func OfTopic(ctx context.Context, h *instance.Host, state cache.Reader, topic string) (all []Range, _ error) {
	infos, err := h.Admin.Topics(client.WithOptionalSettings(ctx), topic)
	if err != nil {
		return nil, err
	}
	tps := h.Shard.Partitions(topic, infos[0].Partitions)
	if len(tps) == 0 {
		return nil, nil
	}
	ends, err := h.Admin.EndOffsets(ctx, tps...)
	if err != nil {
		return nil, err
	}
	groups := sync.OnceValues(func() ([]stream.GroupInfo, error) { return h.Admin.Groups(client.WithoutLag(ctx), h.Config.Name) })
	for _, tp := range tps {
		s := Range{In: tp, End: ends[tp].Offset}
		switch stored, err := status.StoredPosition(state, tp); {
		case err != nil:
			return nil, err
		case stored == nil:
		case stored.TopicID == form.TopicID(infos[0].ID):
			s.From = stored.Offset
		default: // a move has translated only the group's offset
			found, err := groups()
			if err != nil {
				return nil, err
			}
			s.From = found[0].Offsets[tp].Offset
		}
		if s.From < s.End {
			all = append(all, s)
		}
	}
	return all, nil
}

// CheckEmpty returns an Error if a range has a committed record. It must read for that, since markers and aborted records have
// offsets too. Behind an open transaction, it returns a timeout.
func CheckEmpty(ctx context.Context, h *instance.Host, ranges []Range) error {
	starts, ends := stream.Offsets{}, stream.Offsets{}
	for _, s := range ranges {
		starts[s.In] = stream.OffsetMetadata{Offset: s.From}
		ends[s.In] = stream.OffsetMetadata{Offset: s.End}
	}
	maxBytes := 64 << 10 // one record is enough
	if h.IsRemote {      // it also limits each response there, and many aborted records may come first
		maxBytes = h.Source.Budget.Share(1 << 20)
	}
	return h.Source.ReadInputs(ctx, starts, ends, maxBytes, func(r *stream.Record) error {
		return Error{In: stream.TopicPartition{Topic: r.Topic, Partition: r.Partition}, Offset: r.Offset}
	})
}

// Positions says up to which offset a partition has been handled.
type Positions func(stream.TopicPartition) (offset int64, isKnown bool)

// Advance moves ranges to their positions, and drops those that have been read.
func Advance(ranges []Range, position Positions) (left []Range, hasAdvanced bool) {
	for _, st := range ranges {
		if offset, isKnown := position(st.In); isKnown && offset > st.From {
			st.From = offset
			hasAdvanced = true
		}
		if st.From < st.End {
			left = append(left, st)
		}
	}
	return left, hasAdvanced
}
