package processor

import (
	"context"
	"errors"
	"time"

	"github.com/runnelmq/runnel/internal/client"
	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/processor/fault"
	"github.com/runnelmq/runnel/internal/processor/status"
	"github.com/runnelmq/runnel/stream"
)

// This file has what only an instance with Config.ReadOnly does. It is a standby that never stands for election, and that learns the
// inputs from the state.

// inputPatience is how long a reader waits for a first position in a topic, which a new version of the service may be about to read.
const inputPatience = 10 * time.Second

// explainToReader is withReason for the methods that otherwise return the very error of their context.
func (p *Processor) explainToReader(ctx context.Context, err error) error {
	if !p.host.Config.ReadOnly {
		return err
	}
	return p.withReason(ctx, err)
}

// learnInput checks that the processor reads a topic, and shows the topic in the status.
func (h *host) learnInput(ctx context.Context, topic string) error {
	s, err := h.Monitor.AwaitState(ctx)
	if err != nil {
		return err
	}
	first := stream.TopicPartition{Topic: topic, Partition: int32(h.Shard.Index)}
	if _, isKnown := s.Position(first); isKnown {
		return nil
	}

	limited, cancel := context.WithTimeout(ctx, inputPatience)
	defer cancel()
	err = h.Monitor.Await(limited, func(s *status.Status) bool {
		if s.State == nil || s.Program.HasInput(topic) {
			return true
		}
		stored, err := status.StoredPosition(s.State, first)
		return stored != nil || err != nil
	})
	if errors.Is(err, context.DeadlineExceeded) && ctx.Err() == nil {
		return h.errNotRead(topic)
	}
	if err != nil {
		return err
	}

	// A topic that is hidden from the reader is shown without partitions. Its positions then count whichever id they have.
	info := stream.TopicInfo{Name: topic}
	if infos, err := h.Admin.Topics(client.WithOptionalSettings(ctx), topic); err == nil {
		info = infos[0]
	} else if !fault.IsAny(err, kafka.ErrAccessDenied, stream.ErrUnknownTopic) {
		return err
	}
	h.Monitor.AddInput(topic, info)
	return nil
}

// catchUpAsReader waits for what the state topic, the inputs and the lookups have now.
func (h *host) catchUpAsReader(ctx context.Context) error {
	if _, err := h.Monitor.AwaitState(ctx); err != nil {
		return err
	}
	last, err := h.Source.Last(ctx)
	if err != nil {
		return err
	}
	var topics []string
	if err := h.Monitor.AwaitLoaded(ctx, func(s *status.Status) bool {
		if s.State == nil || s.TopicID != last.TopicID || s.Checkpoint.Number < last.Checkpoint.Number {
			return false
		}
		topics, err = s.InputTopics()
		return err == nil // otherwise the cache is replaced
	}); err != nil {
		return err
	}
	for _, topic := range topics {
		if err := h.learnInput(ctx, topic); err != nil {
			return err
		}
	}
	return h.catchUp(ctx, false)
}
