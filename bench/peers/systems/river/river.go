// Package river adapts River on SQLite in pure Go.
package river

import (
	"context"
	"database/sql"
	"errors"
	"log/slog"

	"github.com/riverqueue/river"
	"github.com/riverqueue/river/riverdriver/riversqlite"
	"github.com/riverqueue/river/rivermigrate"

	"github.com/runnelmq/runnel/bench/peers/systems/sqlite"
	"github.com/runnelmq/runnel/bench/store"
)

type jobArgs struct {
	Data []byte `json:"data"`
}

func (jobArgs) Kind() string { return "bench" }

type queue struct {
	*sql.DB
	ctx    context.Context
	client *river.Client[*sql.Tx]
	handle func([]byte) // set before the client starts
}

// OpenQueue is a store.OpenQueue.
func OpenQueue(ctx context.Context, c store.Config) (store.Queue, error) {
	db, err := sqlite.OpenDB(c, "")
	if err != nil {
		return nil, err
	}
	db.SetMaxOpenConns(1) // as the driver's documentation recommends
	q := &queue{DB: db, ctx: ctx}
	if err := q.open(c.Callers); err != nil {
		return nil, errors.Join(err, db.Close())
	}
	return q, nil
}

func (q *queue) open(workers int) error {
	driver := riversqlite.New(q.DB)
	silent := slog.New(slog.DiscardHandler)
	migrator, err := rivermigrate.New(driver, &rivermigrate.Config{Logger: silent})
	if err != nil {
		return err
	}
	if _, err := migrator.Migrate(q.ctx, rivermigrate.DirectionUp, nil); err != nil {
		return err
	}
	kinds := river.NewWorkers()
	river.AddWorker(kinds, river.WorkFunc(func(_ context.Context, job *river.Job[jobArgs]) error {
		q.handle(job.Args.Data)
		return nil
	}))
	q.client, err = river.NewClient(driver, &river.Config{
		Logger: silent, Workers: kinds,
		Queues: map[string]river.QueueConfig{river.QueueDefault: {MaxWorkers: workers}},
		// The cooldown limits the throughput, and on SQLite the poll interval decides the delay.
		FetchCooldown: river.FetchCooldownMin, FetchPollInterval: river.FetchPollIntervalMin,
	})
	return err
}

func (q *queue) Enqueue(job []byte) error {
	_, err := q.client.Insert(q.ctx, jobArgs{job}, nil)
	return err
}

// Work ends with a graceful stop, which stores the completions that River still holds.
func (q *queue) Work(ctx context.Context, handle func([]byte)) error {
	q.handle = handle
	if err := q.client.Start(q.ctx); err != nil {
		return err
	}
	<-ctx.Done()
	return q.client.Stop(q.ctx)
}

func (q *queue) Pending() (n int, err error) {
	err = q.QueryRow("select count(*) from river_job where state != 'completed'").Scan(&n)
	return n, err
}
