package river

import (
	"context"
	"errors"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/riverqueue/river"
	"github.com/riverqueue/river/riverdriver/riverpgxv5"

	"github.com/runnelmq/runnel/bench/internal/harness"
	"github.com/runnelmq/runnel/bench/peers/systems/postgres"
	"github.com/runnelmq/runnel/bench/store"
)

const (
	// instanceConnections is enough for an instance to listen, fetch, complete and maintain at the same time.
	instanceConnections = 6
	callerConnections   = 16
	// The default cooldown would allow each worker ten jobs a second.
	instanceCooldown = 5 * time.Millisecond
)

// spread is a queue on PostgreSQL whose callers and instances have a pool each, so that no fetch waits behind the callers.
type spread struct {
	ctx       context.Context
	database  *postgres.Pool
	pools     []*pgxpool.Pool
	inserter  *river.Client[pgx.Tx]
	instances []workers[pgx.Tx]
}

// OpenInstances is a store.OpenQueue for Config.Instances whose callers are apart. Each of them calls Insert.
func OpenInstances(ctx context.Context, c store.Config) (store.Queue, error) {
	return openSpread(ctx, c)
}

func openSpread(ctx context.Context, c store.Config) (*spread, error) {
	database, err := postgres.Open(ctx, c)
	if err != nil {
		return nil, err
	}
	q := &spread{ctx: ctx, database: database, instances: make([]workers[pgx.Tx], c.Instances.Count)}
	if err := q.start(c.Instances.Workers); err != nil {
		return nil, errors.Join(err, q.Close())
	}
	return q, nil
}

func (q *spread) start(workersEach int) error {
	if err := migrate(q.ctx, riverpgxv5.New(q.database.Pool)); err != nil {
		return err
	}
	for i := range q.instances {
		driver, err := q.newDriver(instanceConnections)
		if err != nil {
			return err
		}
		if err := q.instances[i].connect(q.ctx, driver, workersEach, instanceCooldown, postgresPollInterval); err != nil {
			return err
		}
	}
	driver, err := q.newDriver(callerConnections)
	if err != nil {
		return err
	}
	q.inserter, err = river.NewClient(driver, &river.Config{Logger: silent})
	return err
}

func (q *spread) newDriver(connections int32) (*riverpgxv5.Driver, error) {
	config := q.database.Config()
	config.MaxConns = connections
	pool, err := pgxpool.NewWithConfig(q.ctx, config)
	if err != nil {
		return nil, err
	}
	q.pools = append(q.pools, pool)
	return riverpgxv5.New(pool), nil
}

func (q *spread) Enqueue(job []byte) error { return insert(q.ctx, q.inserter, job, unique) }

func (q *spread) Work(ctx context.Context, handle func([]byte)) error {
	return harness.Parallel(len(q.instances), func(i int) error { return q.instances[i].Work(ctx, handle) })
}

func (q *spread) Pending() (n int, err error) {
	err = q.database.QueryRow(q.ctx, countPending).Scan(&n)
	return n, err
}

func (q *spread) Close() error {
	for _, pool := range q.pools {
		pool.Close()
	}
	return q.database.Close()
}

// OpenInstancesBatching is like OpenInstances, but the callers share InsertMany.
func OpenInstancesBatching(ctx context.Context, c store.Config) (store.Queue, error) {
	q, err := openSpread(ctx, c)
	if err != nil {
		return nil, err
	}
	return newBatching(ctx, q, q.inserter, unique, c.Callers), nil
}
