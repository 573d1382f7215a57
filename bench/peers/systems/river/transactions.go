package river

import (
	"context"
	"database/sql"

	"github.com/jackc/pgx/v5"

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
	q, err := openPostgres(ctx, c)
	if err != nil {
		return nil, err
	}
	return postgresOrders{q}, nil
}

type sqliteOrders struct{ *queue }

func (q sqliteOrders) Enqueue(job []byte) error {
	return sqlite.Order(q.ctx, q.DB, func(tx *sql.Tx) error { return q.insertTx(tx, job) })
}

type postgresOrders struct{ *postgresQueue }

func (q postgresOrders) Enqueue(job []byte) error {
	return q.pool.Order(q.ctx, func(tx pgx.Tx) error { return q.insertTx(tx, job) })
}

func (w *workers[Tx]) insertTx(tx Tx, job []byte) error {
	_, err := w.client.InsertTx(w.ctx, tx, jobArgs{job}, nil)
	return err
}
