// Package river adapts River on SQLite in pure Go, and on PostgreSQL with pgx.
package river

import (
	"context"
	"database/sql"
	"errors"
	"log/slog"
	"time"

	"github.com/riverqueue/river"
	"github.com/riverqueue/river/riverdriver"
	"github.com/riverqueue/river/riverdriver/riversqlite"
	"github.com/riverqueue/river/rivermigrate"

	"github.com/runnelmq/runnel/bench/peers/systems/sqlite"
	"github.com/runnelmq/runnel/bench/store"
)

type jobArgs struct {
	Data []byte `json:"data"`
}

func (jobArgs) Kind() string { return "bench" }

var unique = &river.InsertOpts{UniqueOpts: river.UniqueOpts{ByArgs: true}}

const countPending = "select count(*) from river_job where state != 'completed'"

// workers is a client of River, on any of its drivers.
type workers[Tx any] struct {
	ctx     context.Context
	client  *river.Client[Tx]
	options *river.InsertOpts // of Enqueue; may be nil
	handle  func([]byte)      // set before the client starts
}

type queue struct {
	*sql.DB
	workers[*sql.Tx]
}

// OpenOnSQLite is a store.OpenQueue.
func OpenOnSQLite(ctx context.Context, c store.Config) (store.Queue, error) {
	return openSQLite(ctx, c)
}

func openSQLite(ctx context.Context, c store.Config) (*queue, error) {
	db, err := sqlite.OpenOrders(c) // with one connection, as the driver's documentation recommends
	if err != nil {
		return nil, err
	}
	q := &queue{DB: db}
	if err := q.open(ctx, riversqlite.New(db), c, river.FetchPollIntervalMin); err != nil {
		return nil, errors.Join(err, db.Close())
	}
	return q, nil
}

var silent = slog.New(slog.DiscardHandler)

func migrate[Tx any](ctx context.Context, driver riverdriver.Driver[Tx]) error {
	migrator, err := rivermigrate.New(driver, &rivermigrate.Config{Logger: silent})
	if err != nil {
		return err
	}
	_, err = migrator.Migrate(ctx, rivermigrate.DirectionUp, nil)
	return err
}

func (w *workers[Tx]) open(ctx context.Context, driver riverdriver.Driver[Tx], c store.Config, poll time.Duration) error {
	if c.Style == store.Keyed { // River has no limit for each key
		w.options = unique
	}
	if err := migrate(ctx, driver); err != nil {
		return err
	}
	// The cooldown limits the throughput, and on SQLite the poll interval decides the delay.
	return w.connect(ctx, driver, c.Callers, river.FetchCooldownMin, poll)
}

func (w *workers[Tx]) connect(ctx context.Context, driver riverdriver.Driver[Tx], count int, cooldown, poll time.Duration) (err error) {
	w.ctx = ctx
	kinds := river.NewWorkers()
	river.AddWorker(kinds, river.WorkFunc(func(_ context.Context, job *river.Job[jobArgs]) error {
		w.handle(job.Args.Data)
		return nil
	}))
	w.client, err = river.NewClient(driver, &river.Config{
		Logger: silent, Workers: kinds, FetchCooldown: cooldown, FetchPollInterval: poll,
		Queues: map[string]river.QueueConfig{river.QueueDefault: {MaxWorkers: count}},
	})
	return err
}

func (w *workers[Tx]) Enqueue(job []byte) error {
	return insert(w.ctx, w.client, job, w.options)
}

func insert[Tx any](ctx context.Context, client *river.Client[Tx], job []byte, options *river.InsertOpts) error {
	result, err := client.Insert(ctx, jobArgs{job}, options)
	if err == nil && result.UniqueSkippedAsDuplicate {
		return store.ErrDuplicate
	}
	return err
}

// Work ends with a graceful stop, which stores the completions that River still holds.
func (w *workers[Tx]) Work(ctx context.Context, handle func([]byte)) error {
	w.handle = handle
	if err := w.client.Start(w.ctx); err != nil {
		return err
	}
	<-ctx.Done()
	return w.client.Stop(w.ctx)
}

func (q *queue) Pending() (n int, err error) {
	err = q.QueryRow(countPending).Scan(&n)
	return n, err
}
