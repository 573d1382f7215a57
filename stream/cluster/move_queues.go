package cluster

import (
	"context"
	"errors"
	"fmt"

	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/storage/meta"
	"github.com/runnelmq/runnel/stream"
)

// This file has the parts of move.Opener and move.Target for MoveOptions.FullQueues.

// CheckFullQueues implements move.Opener.
func (a admin) CheckFullQueues() error {
	switch {
	case !a.client.options.FullQueues:
		return fmt.Errorf("%w: MoveOptions.FullQueues needs a client with Options.FullQueues", kafka.ErrInvalidConfig)
	case a.client.elected() == nil:
		return fmt.Errorf("%w: MoveOptions.FullQueues needs Kafka, and the target is a Runnel; "+
			"serve this directory there, or one that is restored from its backup", kafka.ErrUnsupported)
	}
	return nil
}

// errNoShareGroups keeps a move from creating share groups that the program's client would then refuse.
var errNoShareGroups = fmt.Errorf("%w: a client with Options.FullQueues cannot use share groups", kafka.ErrInvalidConfig)

func (m *moveTarget) CheckImport(ctx context.Context, queue string) (exists bool, err error) {
	c := m.producer.client
	return c.elected().CheckImport(ctx, queue, func(topic string) error {
		// A policy would judge settings that only Import knows, so this checks only the right to create the topic.
		if err := c.admin().createTopic(ctx, topic, stream.TopicConfig{}, validate); errors.Is(err, ErrAccessDenied) {
			return err
		}
		return nil
	})
}

func (m *moveTarget) Import(ctx context.Context, queue string, fill func(dst *meta.Store) error) error {
	return m.producer.client.elected().Import(ctx, queue, fill)
}
