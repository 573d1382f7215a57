// Package runneljob adapts the typed jobs of stream/job, with its default settings.
package runneljob

import (
	"cmp"
	"context"
	"errors"
	"math/rand/v2"
	"strconv"
	"time"

	"github.com/runnelmq/runnel/bench/internal/dataset"
	"github.com/runnelmq/runnel/bench/store"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/job"
)

type args struct {
	Data []byte `json:"data"`
	Hop  int    `json:"hop,omitempty"`
}

const (
	keys   = 1000  // of store.Keyed jobs
	hotKey = "hot" // of store.OneKey jobs
)

var errFirstAttempt = errors.New("the first attempt fails")

type queue struct {
	ctx    context.Context
	engine *stream.Engine
	jobs   *job.Queue
	kind   job.Kind[args]
	style  store.Style
	delay  time.Duration
	handle func([]byte) // set before the workers start
}

// OpenQueue is a store.OpenQueue for any Config.Style. It ignores Config.Database.
func OpenQueue(ctx context.Context, c store.Config) (store.Queue, error) {
	engine, err := stream.Open(c.Dir, nil)
	if err != nil {
		return nil, err
	}
	q := &queue{ctx: ctx, engine: engine, kind: job.Kind[args]{Name: "bench"}, style: c.Style, delay: c.Delay}
	config := job.Config{Name: "jobs", Workers: c.Callers}
	if c.Style == store.Keyed || c.Style == store.OneKey {
		q.kind.Key = q.keyOf
		config.Queue = stream.QueueConfig{PerKey: 1, DedupWindow: cmp.Or(c.Keep, time.Hour), KeepFinished: c.Keep}
	}
	if q.jobs, err = job.Open(ctx, engine, config); err != nil {
		return nil, errors.Join(err, engine.Close())
	}
	q.kind.Handle(q.jobs, q.run)
	return q, nil
}

func (q *queue) Close() error { return q.engine.Close() }

// scrambled returns a number that is unique to a job, and does not follow the order of the jobs.
func scrambled(data []byte) uint64 {
	_, n, _ := dataset.Origin(data[:store.KeySize])
	return uint64(n) * 0x9e3779b97f4a7c15
}

func (q *queue) keyOf(a args) string {
	if q.style == store.OneKey {
		return hotKey
	}
	return strconv.FormatUint(scrambled(a.Data)%keys, 10)
}

func (q *queue) Enqueue(data []byte) error {
	var headers []stream.Header
	switch q.style {
	case store.Keyed, store.OneKey:
		headers = append(headers, stream.JobID(strconv.FormatUint(scrambled(data), 16)))
	case store.Scheduled:
		headers = append(headers, stream.NotBefore(time.Now().Add(rand.N(q.delay))))
	}
	ticket, err := q.kind.Enqueue(q.ctx, q.jobs, args{Data: data}, headers...)
	if ticket.Duplicate {
		return store.ErrDuplicate
	}
	return err
}

func (q *queue) Cancel() (int, error) {
	return q.jobs.Jobs().Cancel(q.ctx, stream.JobFilter{Key: []byte(hotKey)})
}

func (q *queue) run(ctx context.Context, j *job.Job[args]) error {
	next := args{j.Args.Data, j.Args.Hop + 1}
	switch {
	case q.style == store.Chain && next.Hop < store.Stages:
		_, err := q.kind.Enqueue(ctx, q.jobs, next)
		return err
	case q.style == store.AtomicChain && next.Hop < store.Stages:
		record, err := q.kind.Record(q.jobs, next)
		if err != nil {
			return err
		}
		return j.Finish(ctx, nil, record)
	case q.style == store.Retried && j.Attempt == 1:
		return stream.RetryAfter(rand.N(q.delay), errFirstAttempt)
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
