package river

import (
	"context"
	"errors"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/riverqueue/river/riverdriver/riverpgxv5"

	"github.com/runnelmq/runnel/bench/peers/systems/postgres"
	"github.com/runnelmq/runnel/bench/store"
)

// postgresPollInterval is long because PostgreSQL notifies a client of each new job. Frequent polls would only take CPU time.
const postgresPollInterval = 50 * time.Millisecond

// postgresQueue is one client of River on PostgreSQL, which both enqueues and runs the jobs.
type postgresQueue struct {
	workers[pgx.Tx]
	pool *postgres.Pool
}

// OpenOnPostgres is a store.OpenQueue whose callers each call Insert.
func OpenOnPostgres(ctx context.Context, c store.Config) (store.Queue, error) {
	return openPostgres(ctx, c)
}

// OpenOnPostgresBatching is like OpenOnPostgres, but the callers share InsertMany.
func OpenOnPostgresBatching(ctx context.Context, c store.Config) (store.Queue, error) {
	q, err := openPostgres(ctx, c)
	if err != nil {
		return nil, err
	}
	return newBatching(ctx, q, q.client, q.options, c.Callers), nil
}

func openPostgres(ctx context.Context, c store.Config) (*postgresQueue, error) {
	pool, err := postgres.OpenConnected(ctx, c)
	if err != nil {
		return nil, err
	}
	q := &postgresQueue{pool: pool}
	if err := q.open(ctx, riverpgxv5.New(pool.Pool), c, postgresPollInterval); err != nil {
		return nil, errors.Join(err, pool.Close())
	}
	return q, nil
}

func (q *postgresQueue) Pending() (n int, err error) {
	err = q.pool.QueryRow(q.ctx, countPending).Scan(&n)
	return n, err
}

func (q *postgresQueue) Close() error { return q.pool.Close() }
