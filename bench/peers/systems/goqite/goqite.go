// Package goqite adapts goqite on SQLite in pure Go.
package goqite

import (
	"context"
	"database/sql"
	"time"

	"maragu.dev/goqite"

	"github.com/runnelmq/runnel/bench/peers/systems/sqlite"
	"github.com/runnelmq/runnel/bench/store"
)

// schema has the columns and the index that goqite's queries need.
const schema = `
create table if not exists goqite (
	id text primary key default (hex(randomblob(16))), created text default (strftime('%Y-%m-%dT%H:%M:%fZ')),
	queue text, body blob, timeout text, received integer default 0, priority integer default 0
);
create index if not exists next_job on goqite (queue, priority desc, created)`

// pollInterval is that of the example in goqite's README.
const pollInterval = 10 * time.Millisecond

type queue struct {
	*sql.DB
	ctx     context.Context
	jobs    *goqite.Queue
	workers int
}

// OpenQueue is a store.OpenQueue.
func OpenQueue(ctx context.Context, c store.Config) (store.Queue, error) {
	db, err := sqlite.OpenDB(c, schema)
	if err != nil {
		return nil, err
	}
	db.SetMaxOpenConns(1)
	return queue{db, ctx, goqite.New(goqite.NewOpts{DB: db, Name: "jobs", Timeout: time.Hour}), c.Callers}, nil
}

func (q queue) Enqueue(job []byte) error { return q.jobs.Send(q.ctx, goqite.Message{Body: job}) }

// Work waits only when the queue is empty. ReceiveAndWait would wait before every job.
func (q queue) Work(ctx context.Context, handle func([]byte)) error {
	return store.Workers(ctx, q.workers, func(ctx context.Context) error {
		m, err := q.jobs.Receive(q.ctx)
		if err != nil {
			return err
		}
		if m != nil {
			handle(m.Body)
			return q.jobs.Delete(q.ctx, m.ID)
		}
		select {
		case <-ctx.Done():
		case <-time.After(pollInterval):
		}
		return nil
	})
}

func (q queue) Pending() (n int, err error) {
	err = q.QueryRow("select count(*) from goqite").Scan(&n)
	return n, err
}
