package processor

import (
	"context"
	"errors"
	"fmt"
	"sync"

	"github.com/runnelmq/runnel/internal/client"
	"github.com/runnelmq/runnel/internal/processor/cache"
	"github.com/runnelmq/runnel/internal/processor/form"
	"github.com/runnelmq/runnel/internal/processor/poll"
	"github.com/runnelmq/runnel/internal/processor/status"
	"github.com/runnelmq/runnel/stream"
)

// This file tells from outside the loop whether the inputs have records that the committed state lacks.

var errUnread = errors.New("has not been handled")

// unreadError names a record, and matches errUnread.
type unreadError status.Place

func (e unreadError) Error() string {
	return fmt.Sprintf("%s offset %d %v", e.In, e.Offset, errUnread)
}
func (e unreadError) Unwrap() error { return errUnread }

// stretch is the offsets of a partition from the state's position up to an end.
type stretch struct {
	tp        stream.TopicPartition
	from, end int64
}

// checkAllRead returns nil if the state has all committed records of its inputs. Errors: errUnread; any that keeps it from knowing.
func (h *host) checkAllRead(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, poll.Patience)
	defer cancel()
	s := h.Monitor.Read()
	if s.State == nil {
		return cache.ErrEnded
	}
	left, err := h.stretchesOfAll(ctx, &s)
	if err != nil {
		return err
	}
	return h.checkEmpty(ctx, left)
}

// stretchesOfAll returns the stretches of all inputs of a state that is loaded.
func (h *host) stretchesOfAll(ctx context.Context, s *status.Status) (all []stretch, _ error) {
	topics, err := s.InputTopics()
	if err != nil {
		return nil, err
	}
	for _, topic := range topics {
		stretches, err := h.stretchesOf(ctx, s.State, topic)
		// An input may have been retired, and an engine beside a running program does not know one that is empty.
		mayBeUnknown := !s.Program.HasInput(topic) || h.Config.ReadOnly
		if mayBeUnknown && errors.Is(err, stream.ErrUnknownTopic) {
			continue
		}
		if err != nil {
			return nil, err
		}
		all = append(all, stretches...)
	}
	return all, nil
}

// stretchesOf returns a stretch for each partition of a topic that has not been read to its present end.
func (h *host) stretchesOf(ctx context.Context, state cache.Reader, topic string) (all []stretch, _ error) {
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
		s := stretch{tp: tp, end: ends[tp].Offset}
		switch stored, err := status.StoredPosition(state, tp); {
		case err != nil:
			return nil, err
		case stored == nil:
		case stored.TopicID == form.TopicID(infos[0].ID):
			s.from = stored.Offset
		default: // a move has translated only the group's offset
			found, err := groups()
			if err != nil {
				return nil, err
			}
			s.from = found[0].Offsets[tp].Offset
		}
		if s.from < s.end {
			all = append(all, s)
		}
	}
	return all, nil
}

// checkEmpty returns errUnread if a stretch has a committed record. It must read for that, since markers and aborted records have
// offsets too. Behind an open transaction, it returns a timeout.
func (h *host) checkEmpty(ctx context.Context, stretches []stretch) error {
	starts, ends := stream.Offsets{}, stream.Offsets{}
	for _, s := range stretches {
		starts[s.tp] = stream.OffsetMetadata{Offset: s.from}
		ends[s.tp] = stream.OffsetMetadata{Offset: s.end}
	}
	maxBytes := 64 << 10 // one record is enough
	if h.IsRemote {      // it also limits each response there, and many aborted records may come first
		maxBytes = h.Source.Budget.Share(1 << 20)
	}
	return h.Source.ReadInputs(ctx, starts, ends, maxBytes, func(r *stream.Record) error {
		return unreadError{stream.TopicPartition{Topic: r.Topic, Partition: r.Partition}, r.Offset}
	})
}
