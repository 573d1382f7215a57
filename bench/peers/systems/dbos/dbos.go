// Package dbos adapts the workflows of DBOS Transact, on SQLite in pure Go and on PostgreSQL.
package dbos

import (
	"context"
	"errors"
	"io"
	"log/slog"
	"time"

	"github.com/dbos-inc/dbos-transact-golang/dbos"
	_ "github.com/dbos-inc/dbos-transact-golang/dbos/driver/sqlite" // registers its dialect
	"github.com/jackc/pgx/v5/pgxpool"

	"github.com/runnelmq/runnel/bench/peers/systems/postgres"
	"github.com/runnelmq/runnel/bench/peers/systems/sqlite"
	"github.com/runnelmq/runnel/bench/store"
)

type workflows struct {
	dbos     dbos.Context
	database io.Closer
	handle   func([]byte)
	working  chan struct{} // closed once handle is set
}

// OpenQueue is a store.OpenQueue for the style Steps, in Config.Database.
func OpenQueue(ctx context.Context, c store.Config) (store.Queue, error) {
	w := &workflows{working: make(chan struct{})}
	config := dbos.Config{AppName: "bench", Logger: slog.New(slog.DiscardHandler)}
	if err := w.openDatabase(ctx, c, &config); err != nil {
		return nil, err
	}
	var err error
	if w.dbos, err = dbos.NewContext(ctx, config); err != nil {
		return nil, errors.Join(err, w.database.Close())
	}
	dbos.RegisterWorkflow(w.dbos, w.run)
	if err := dbos.Launch(w.dbos); err != nil {
		return nil, errors.Join(err, w.Close())
	}
	return w, nil
}

func (w *workflows) openDatabase(ctx context.Context, c store.Config, config *dbos.Config) error {
	if c.Database == store.SQLite {
		db, err := sqlite.OpenOrders(c) // DBOS itself would not sync each commit
		config.SQLiteSystemDB = db
		w.database = db
		return err
	}
	pool, err := postgres.Open(ctx, c)
	if err != nil {
		return err
	}
	// DBOS closes the pool that it is given, and the first one has yet to drop the schema then.
	config.SystemDBPool, err = pgxpool.NewWithConfig(ctx, pool.Config())
	if err != nil {
		return errors.Join(err, pool.Close())
	}
	config.DatabaseSchema = pool.Schema()
	w.database = pool
	return nil
}

func (w *workflows) Close() error {
	return errors.Join(dbos.Shutdown(w.dbos, time.Minute), w.database.Close())
}

func (w *workflows) run(ctx dbos.Context, data []byte) (bool, error) {
	for i := range store.Stages {
		if _, err := dbos.RunAsStep(ctx, func(context.Context) (int, error) { return i, nil }); err != nil {
			return false, err
		}
	}
	<-w.working
	w.handle(data)
	return true, nil
}

// Enqueue runs the workflow at once and waits for it, which is faster in DBOS than its queues.
func (w *workflows) Enqueue(data []byte) error {
	running, err := dbos.RunWorkflow(w.dbos, w.run, data)
	if err == nil {
		_, err = running.GetResult()
	}
	return err
}

func (w *workflows) Work(ctx context.Context, handle func([]byte)) error {
	w.handle = handle
	close(w.working)
	<-ctx.Done()
	return nil
}

func (w *workflows) Pending() (int, error) {
	open, err := dbos.ListWorkflows(w.dbos, dbos.WithFilterStatus(dbos.WorkflowStatusPending, dbos.WorkflowStatusError))
	return len(open), err
}
