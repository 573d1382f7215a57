package main

import (
	"context"
	"errors"
	"fmt"

	"github.com/runnelmq/runnel/bench/internal/dataset"
	"github.com/runnelmq/runnel/stream"
)

// pollSize is how many records a poll may return.
const pollSize = 2048

// A session is an engine in a new directory with the topic in it.
type session struct {
	client stream.Client
	dir    string
	remove func() error
}

func (e *env) start(ctx context.Context, partitions int) (_ *session, err error) {
	dir, remove, err := e.scratch()
	if err != nil {
		return nil, err
	}
	s := &session{dir: dir, remove: remove}
	if s.client, err = e.open(dir); err != nil {
		return nil, errors.Join(err, remove())
	}
	if err := s.client.Admin().CreateTopic(ctx, topic, stream.TopicConfig{Partitions: partitions}); err != nil {
		return nil, errors.Join(err, s.close())
	}
	return s, nil
}

// close closes the engine and removes the directory.
func (s *session) close() error { return errors.Join(s.client.Close(), s.remove()) }

// reopen closes the engine and opens it again.
func (s *session) reopen(e *env) error {
	if err := s.client.Close(); err != nil {
		return err
	}
	client, err := e.open(s.dir)
	if err == nil {
		s.client = client
	}
	return err
}

// consumer returns a consumer at the start of a partition of the topic.
func (s *session) consumer(ctx context.Context, partition int, borrow bool) (stream.Consumer, error) {
	return s.consumerOf(ctx, tpOf(topic, partition), stream.ConsumerConfig{Borrow: borrow})
}

func tpOf(topic string, partition int) stream.TopicPartition {
	return stream.TopicPartition{Topic: topic, Partition: int32(partition)}
}

// consumerOf returns a consumer at the start of a partition.
func (s *session) consumerOf(
	ctx context.Context, tp stream.TopicPartition, config stream.ConsumerConfig,
) (stream.Consumer, error) {
	config.Reset, config.MaxWait = stream.ResetEarliest, -1
	c, err := s.client.NewConsumer(ctx, config)
	if err != nil {
		return nil, err
	}
	if err := c.Assign(tp); err != nil {
		return nil, errors.Join(err, c.Close(ctx))
	}
	return c, nil
}

// A poller is the part of a consumer that reading needs.
type poller interface {
	PollInto(ctx context.Context, dst []stream.Record) (int, error)
}

// pollN polls until it has n records or more, and hands over each poll's.
func pollN(ctx context.Context, p poller, dst []stream.Record, n int, each func(rs []stream.Record) error) error {
	for got := 0; got < n; {
		m, err := p.PollInto(ctx, dst)
		if err != nil {
			return err
		}
		if m == 0 {
			return fmt.Errorf("the log ends after %d of %d records", got, n)
		}
		if err := each(dst[:m]); err != nil {
			return err
		}
		got += m
	}
	return nil
}

// checkAtEnd checks that there is nothing more to read.
func checkAtEnd(ctx context.Context, p poller, dst []stream.Record) error {
	n, err := p.PollInto(ctx, dst)
	if err == nil && n > 0 {
		err = fmt.Errorf("there are more records than were sent: offset %d", dst[0].Offset)
	}
	return err
}

// readBack passes all records of a partition to a checker, expecting perShard records of each shard and no more. It
// returns their number.
func (s *session) readBack(
	ctx context.Context, partition int, borrow bool, c *dataset.Checker, perShard int,
) (n int, err error) {
	return s.readBackOf(ctx, tpOf(topic, partition), stream.ConsumerConfig{Borrow: borrow}, c, perShard)
}

// readCommitted is readBack by a reader of committed records.
func (s *session) readCommitted(
	ctx context.Context, tp stream.TopicPartition, c *dataset.Checker, perShard int,
) (int, error) {
	return s.readBackOf(ctx, tp, stream.ConsumerConfig{Isolation: stream.ReadCommitted}, c, perShard)
}

func (s *session) readBackOf(
	ctx context.Context, tp stream.TopicPartition, config stream.ConsumerConfig, c *dataset.Checker, perShard int,
) (n int, err error) {
	consumer, err := s.consumerOf(ctx, tp, config)
	if err != nil {
		return 0, err
	}
	defer func() { err = errors.Join(err, consumer.Close(ctx)) }()
	n = perShard * len(c.Next)
	dst := make([]stream.Record, pollSize)
	err = pollN(ctx, consumer, dst, n, func(rs []stream.Record) error { return compare(rs, tp, c) })
	if err == nil {
		err = checkAtEnd(ctx, consumer, dst)
	}
	if err == nil {
		err = c.Done(perShard)
	}
	return n, err
}

// compare gives polled records of a partition to its checker.
func compare(rs []stream.Record, tp stream.TopicPartition, c *dataset.Checker) error {
	for i := range rs {
		r := &rs[i]
		if r.Topic != tp.Topic || r.Partition != tp.Partition || len(r.Headers) != 0 {
			return fmt.Errorf("offset %d: a record of %s-%d with %d headers, in %s",
				r.Offset, r.Topic, r.Partition, len(r.Headers), tp)
		}
		if err := c.Add(r.Key, r.Value, r.Offset); err != nil {
			return err
		}
	}
	return nil
}
