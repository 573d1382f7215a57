package river

import (
	"context"
	"database/sql"
	"errors"

	"github.com/jackc/pgx/v5"
	"github.com/riverqueue/river/riverdriver/riverpgxv5"

	"github.com/runnelmq/runnel/bench/peers/systems/postgres"
	"github.com/runnelmq/runnel/bench/peers/systems/sqlite"
	"github.com/runnelmq/runnel/bench/store"
)

// OpenInDatabase is a store.OpenQueue for a Config.Database. It enqueues with InsertTx.
func OpenInDatabase(ctx context.Context, c store.Config) (store.Queue, error) {
	if c.Database == store.SQLite {
		q, err := openSQLite(ctx, c)
		if err != nil {
			return nil, err
		}
		return sqliteOrders{q}, nil
	}
	pool, err := postgres.Open(ctx, c)
	if err != nil {
		return nil, err
	}
	q := &postgresOrders{pool: pool}
	if err := q.open(ctx, riverpgxv5.New(pool.Pool), c.Callers); err != nil {
		return nil, errors.Join(err, pool.Close())
	}
	return q, nil
}

type sqliteOrders struct{ *queue }

func (q sqliteOrders) Enqueue(job []byte) error {
	return sqlite.Order(q.ctx, q.DB, func(tx *sql.Tx) error { return q.insertTx(tx, job) })
}

type postgresOrders struct {
	workers[pgx.Tx]
	pool *postgres.Pool
}

func (q *postgresOrders) Enqueue(job []byte) error {
	return q.pool.Order(q.ctx, func(tx pgx.Tx) error { return q.insertTx(tx, job) })
}

func (q *postgresOrders) Pending() (n int, err error) {
	err = q.pool.QueryRow(q.ctx, countPending).Scan(&n)
	return n, err
}

func (q *postgresOrders) Close() error { return q.pool.Close() }

func (w *workers[Tx]) insertTx(tx Tx, job []byte) error {
	_, err := w.client.InsertTx(w.ctx, tx, jobArgs{job}, nil)
	return err
}
