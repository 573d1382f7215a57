package cluster

import (
	"cmp"
	"context"
	"errors"
	"iter"

	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/keeper"
	"github.com/runnelmq/runnel/internal/usercode"
	"github.com/runnelmq/runnel/stream"
)

// With Options.FullQueues, the server runs the queues, and internal/keeper makes this client one of their workers.

// connectToKeeper fails unless the server has full queues. Producers rely on that when they let the headers of jobs pass.
func (c *clusterClient) connectToKeeper(ctx context.Context) error {
	_, err := c.keeperLink.connection(ctx)
	if err != nil {
		c.keeperLink.close()
	}
	return err
}

// fullQueue is a worker that the client's Close closes.
type fullQueue struct {
	*keeper.Worker
	client *clusterClient
}

func (c *clusterClient) newFullQueue(ctx context.Context, config stream.QueueConfig) (stream.Queue, error) {
	worker, err := c.keeper.NewWorker(ctx, config)
	if err != nil {
		return nil, err
	}
	q := &fullQueue{worker, c}
	if err := c.register(q); err != nil {
		_ = worker.Close(ctx) // it has no jobs
		return nil, err
	}
	return q, nil
}

func (q *fullQueue) Close(ctx context.Context) error {
	defer q.client.unregister(q)
	return q.Worker.Close(ctx)
}

// insideCallback is false, because Close waits for a handler no longer than DrainTimeout.
func (q *fullQueue) insideCallback() bool { return false }

// fullAdmin asks the keeper about queues. stream.JobsOf finds the methods of keeper.Client in it.
type fullAdmin struct {
	admin
	*keeper.Client
}

func (a fullAdmin) Groups(ctx context.Context, names ...string) ([]stream.GroupInfo, error) {
	ctx = usercode.OrBackground(ctx)
	groups, err := a.admin.Groups(ctx, names...)
	if err != nil {
		return nil, err
	}
	for i, g := range groups {
		if g.Queue == nil {
			continue
		}
		described, err := a.DescribeQueue(ctx, g.Group)
		if err == nil {
			groups[i] = described
		} else if !errors.Is(err, kafka.ErrUnknownGroup) { // that one has just been deleted
			return nil, err
		}
	}
	return groups, nil
}

func (a fullAdmin) Explain(ctx context.Context, group string) ([]stream.Explanation, error) {
	ctx = usercode.OrBackground(ctx)
	explanations, err := a.ExplainQueue(ctx, group)
	if isAny(err, kafka.ErrInconsistentProtocol, kafka.ErrUnknownGroup) {
		return a.admin.Explain(ctx, group)
	}
	return explanations, err
}

//lint:ignore SA1019 released programs use it
type deadLetter = stream.DeadLetter

func deadJobs() stream.JobFilter { return stream.JobFilter{States: []stream.JobState{stream.JobDead}} }

func (a fullAdmin) DeadLetters(ctx context.Context, queue string) iter.Seq2[deadLetter, error] {
	return func(yield func(deadLetter, error) bool) {
		for job, err := range stream.JobsOf(a.client, queue).List(ctx, deadJobs()) {
			if !yield(deadLetter{Record: job.Record, Reason: job.LastError, Time: job.Ended, Attempts: job.Attempts}, err) {
				return
			}
		}
	}
}

func (a fullAdmin) Redrive(ctx context.Context, queue string, only func(deadLetter) bool) (redriven int, err error) {
	jobs := stream.JobsOf(a.client, queue)
	if only == nil {
		return jobs.RunNow(ctx, deadJobs())
	}
	for letter, unreadable := range a.DeadLetters(ctx, queue) {
		err = cmp.Or(err, unreadable)
		if unreadable != nil || !only(letter) {
			continue
		}
		one := deadJobs()
		one.Topic = letter.Topic
		one.Partition = &letter.Partition
		one.Offset = &letter.Offset
		n, err := jobs.RunNow(ctx, one)
		redriven += n
		if err != nil {
			return redriven, err
		}
	}
	return redriven, err
}
