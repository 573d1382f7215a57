// Package runneloutbox adapts a queue of Runnel whose jobs come through an outbox in SQLite or PostgreSQL.
package runneloutbox

import (
	"context"
	"database/sql"
	"errors"
	"path/filepath"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/stdlib"

	"github.com/runnelmq/runnel/bench/peers/systems/postgres"
	"github.com/runnelmq/runnel/bench/peers/systems/sqlite"
	"github.com/runnelmq/runnel/bench/store"
	"github.com/runnelmq/runnel/bench/systems/runnel"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/outbox"
)

type queue struct {
	store.Queue // on engine
	engine      *stream.Engine
	ctx         context.Context
	db          *sql.DB
	pool        *postgres.Pool // nil with SQLite
	box         *outbox.Outbox
}

// OpenQueue is a store.OpenQueue for a Config.Database.
func OpenQueue(ctx context.Context, c store.Config) (store.Queue, error) {
	q := &queue{ctx: ctx}
	if err := q.openDatabase(c); err != nil {
		return nil, err
	}
	if err := q.openEngine(c); err != nil {
		return nil, errors.Join(err, q.closeDatabase())
	}
	if _, err := q.db.Exec(q.box.Schema()); err != nil {
		return nil, errors.Join(err, q.Close())
	}
	return q, nil
}

func (q *queue) openDatabase(c store.Config) (err error) {
	if c.Database == store.SQLite {
		q.db, err = sqlite.OpenOrders(c)
		q.box = outbox.New(q.db, outbox.Config{Dialect: outbox.SQLite})
		return err
	}
	if q.pool, err = postgres.OpenConnected(q.ctx, c); err != nil {
		return err
	}
	q.db = stdlib.OpenDBFromPool(q.pool.Pool)
	q.box = outbox.New(q.db, outbox.Config{Dialect: outbox.Postgres})
	return nil
}

func (q *queue) openEngine(c store.Config) (err error) {
	c.Dir = filepath.Join(c.Dir, "engine")
	if q.engine, err = runnel.Engine(q.ctx, c); err != nil {
		return err
	}
	q.Queue, err = runnel.QueueOn(q.ctx, q.engine, c)
	return err
}

func (q *queue) closeDatabase() error {
	err := q.db.Close()
	if q.pool != nil {
		err = errors.Join(err, q.pool.Close())
	}
	return err
}

func (q *queue) Close() error { return errors.Join(q.Queue.Close(), q.closeDatabase()) }

func (q *queue) Enqueue(job []byte) error {
	defer q.box.Notify()
	record := stream.Record{Topic: runnel.Topic, Value: job}
	if q.pool == nil {
		return sqlite.Order(q.ctx, q.db, func(tx *sql.Tx) error { return q.box.Add(q.ctx, tx, record) })
	}
	return q.pool.Order(q.ctx, func(tx pgx.Tx) error {
		query, args, err := q.box.Statement(record)
		if err == nil {
			_, err = tx.Exec(q.ctx, query, args...)
		}
		return err
	})
}

// Work runs the relay beside the workers.
func (q *queue) Work(ctx context.Context, handle func([]byte)) error {
	ctx, cancel := context.WithCancel(ctx)
	relayed := make(chan error)
	go func() {
		err := q.box.Run(ctx, q.engine)
		if errors.Is(err, ctx.Err()) {
			err = nil
		}
		cancel()
		relayed <- err
	}()
	err := q.Queue.Work(ctx, handle)
	cancel()
	return errors.Join(err, <-relayed)
}
