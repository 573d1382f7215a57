// Package postgres gives the adapters that use PostgreSQL a schema of their own.
package postgres

import (
	"context"
	"errors"
	"fmt"
	"hash/crc32"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"

	"github.com/runnelmq/runnel/bench/store"
)

// spareConnections are for the system under test, beside those of the producers.
const spareConnections = 8

// Pool is a pool of connections whose commits are synced, in the schema that belongs to a trial's directory.
type Pool struct {
	*pgxpool.Pool
	schema   string
	reopened bool
}

// Open connects to the server at c.Address, and creates the schema and the table of orders unless they exist.
func Open(ctx context.Context, c store.Config) (*Pool, error) {
	config, err := pgxpool.ParseConfig(c.Address)
	if err != nil {
		return nil, err
	}
	p := &Pool{schema: fmt.Sprintf("runnel_peers_%08x", crc32.ChecksumIEEE([]byte(c.Dir)))}
	config.ConnConfig.RuntimeParams["search_path"] = p.schema
	config.ConnConfig.RuntimeParams["synchronous_commit"] = "on"
	config.MaxConns = int32(c.Callers + spareConnections)
	if p.Pool, err = pgxpool.NewWithConfig(ctx, config); err != nil {
		return nil, err
	}
	if err := p.prepare(ctx); err != nil {
		p.Pool.Close()
		return nil, err
	}
	return p, nil
}

func (p *Pool) prepare(ctx context.Context) error {
	var syncs bool
	const query = "select current_setting('fsync')::bool, current_schema() is not null"
	if err := p.QueryRow(ctx, query).Scan(&syncs, &p.reopened); err != nil {
		return err
	}
	if !syncs {
		return errors.New("the server runs with fsync=off, so its commits are not durable")
	}
	_, err := p.Exec(ctx, "create schema if not exists "+p.schema+
		"; create table if not exists orders (id bigserial primary key, item text not null)")
	return err
}

// OpenConnected is like Open, but also opens all connections, so that the server's processes do not start while the clock runs.
// An adapter that works on pools of its own must use Open, or the unused connections would exceed the server's limit.
func OpenConnected(ctx context.Context, c store.Config) (*Pool, error) {
	p, err := Open(ctx, c)
	if err != nil {
		return nil, err
	}
	if err := p.connectAll(ctx); err != nil {
		return nil, errors.Join(err, p.Close())
	}
	return p, nil
}

func (p *Pool) connectAll(ctx context.Context) error {
	for range p.Config().MaxConns {
		conn, err := p.Acquire(ctx)
		if err != nil {
			return err
		}
		defer conn.Release() // only at the end, or the pool would hand out the same connection again
	}
	return nil
}

// Schema returns the name of the pool's schema.
func (p *Pool) Schema() string { return p.schema }

// Order commits a row of the application together with what enqueue writes.
func (p *Pool) Order(ctx context.Context, enqueue func(pgx.Tx) error) error {
	return pgx.BeginFunc(ctx, p.Pool, func(tx pgx.Tx) error {
		if _, err := tx.Exec(ctx, "insert into orders (item) values ('lamp')"); err != nil {
			return err
		}
		return enqueue(tx)
	})
}

// Close closes the pool. A trial opens its queue twice, so the second pool drops the schema.
func (p *Pool) Close() (err error) {
	if p.reopened {
		_, err = p.Exec(context.Background(), "drop schema "+p.schema+" cascade")
	}
	p.Pool.Close()
	return err
}
