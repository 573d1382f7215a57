package cron_test

import (
	"context"
	"testing"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/cron"
	"github.com/runnelmq/runnel/stream/streamtest"
)

// rewindingClient has a first consumer that reads a record, which the log then loses.
type rewindingClient struct {
	stream.Client
	hasRewound bool
}

func (c *rewindingClient) NewConsumer(ctx context.Context, config stream.ConsumerConfig) (stream.Consumer, error) {
	consumer, err := c.Client.NewConsumer(ctx, config)
	if err != nil || c.hasRewound {
		return consumer, err
	}
	c.hasRewound = true
	return &rewindingConsumer{Consumer: consumer}, nil
}

type rewindingConsumer struct {
	stream.Consumer
	polls int
}

func (c *rewindingConsumer) Poll(context.Context, int) ([]stream.Record, error) {
	c.polls++
	if c.polls == 1 {
		return []stream.Record{{Key: []byte("lost"), Value: []byte("job")}}, nil
	}
	return nil, nil
}

func (c *rewindingConsumer) Position(stream.TopicPartition) (int64, error) {
	if c.polls == 1 {
		return 1, nil
	}
	return 0, nil
}

// If the topic loses records during a read, the table forgets what it has read, and begins again.
func TestTopicLosesRecordsDuringARead(t *testing.T) {
	streamtest.Run(t, func(t *testing.T, eng *stream.Engine) {
		streamtest.CreateTopic(t, eng, "ticks", 1)
		s := kit.Must(cron.Open(t.Context(), eng, cron.SchedulerConfig{}))(t)
		kit.Check(t, s.Set(t.Context(), cron.Job{Name: "kept", Schedule: "@daily", Topic: "ticks"}))
		kit.Check(t, s.Close(t.Context()))

		var names []string
		for status, err := range cron.List(t.Context(), &rewindingClient{Client: eng}) {
			kit.Check(t, err)
			names = append(names, status.Name)
		}
		kit.Eq(t, "jobs", names, []string{"kept"})
	})
}
