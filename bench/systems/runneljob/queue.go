//go:build !nojob

// Package runneljob adapts the typed jobs of stream/job, with its default settings.
package runneljob

import (
	"context"
	"errors"
	"strconv"

	"github.com/runnelmq/runnel/bench/store"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/job"
)

type args struct {
	Data []byte `json:"data"`
	Hop  int    `json:"hop,omitempty"`
}

var kind = job.Kind[args]{Name: "bench"}

type queue struct {
	ctx    context.Context
	engine *stream.Engine
	jobs   *job.Queue
	style  store.Style
	handle func([]byte) // set before the workers start
}

// OpenQueue is a store.OpenQueue for any Config.Style. It ignores Config.Database.
func OpenQueue(ctx context.Context, c store.Config) (store.Queue, error) {
	engine, err := stream.Open(c.Dir, nil)
	if err != nil {
		return nil, err
	}
	q := &queue{ctx: ctx, engine: engine, style: c.Style}
	if q.jobs, err = job.Open(ctx, engine, job.Config{Name: "jobs", Workers: c.Callers}); err != nil {
		return nil, errors.Join(err, engine.Close())
	}
	kind.Handle(q.jobs, q.run)
	return q, nil
}

func (q *queue) Close() error { return q.engine.Close() }

func (q *queue) Enqueue(data []byte) error {
	_, err := kind.Enqueue(q.ctx, q.jobs, args{Data: data})
	return err
}

func (q *queue) run(ctx context.Context, j *job.Job[args]) error {
	next := args{j.Args.Data, j.Args.Hop + 1}
	switch {
	case q.style == store.Chain && next.Hop < store.Stages:
		_, err := kind.Enqueue(ctx, q.jobs, next)
		return err
	case q.style == store.AtomicChain && next.Hop < store.Stages:
		record, err := kind.Record(q.jobs, next)
		if err != nil {
			return err
		}
		return j.Finish(ctx, nil, record)
	case q.style == store.Steps:
		for i := range store.Stages {
			if _, err := job.Try(ctx, strconv.Itoa(i), job.Retry{}, func(context.Context) (int, error) { return i, nil }); err != nil {
				return err
			}
		}
	}
	q.handle(j.Args.Data)
	return nil
}

func (q *queue) Work(ctx context.Context, handle func([]byte)) error {
	q.handle = handle
	if err := q.jobs.Run(ctx); !errors.Is(err, ctx.Err()) || errors.Is(err, stream.ErrOutcomeUnknown) {
		return err
	}
	return nil
}

func (q *queue) Pending() (pending int, _ error) {
	for _, err := range q.jobs.Jobs().List(q.ctx, stream.JobFilter{}) {
		if err != nil {
			return 0, err
		}
		pending++
	}
	return pending, nil
}
