package main

import (
	"context"
	"database/sql"
	"errors"
	"net/url"
	"path/filepath"
	"sync"
	"time"

	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/cron"
	"github.com/runnelmq/runnel/stream/job"
	"github.com/runnelmq/runnel/stream/outbox"
	_ "modernc.org/sqlite"
)

const schema = `
CREATE TABLE IF NOT EXISTS products (name TEXT PRIMARY KEY, photos TEXT NOT NULL, sold INTEGER NOT NULL DEFAULT 0);
CREATE TABLE IF NOT EXISTS orders   (id TEXT PRIMARY KEY, product TEXT NOT NULL, email TEXT NOT NULL, receipt TEXT);`

// callFunc calls a service outside the shop, such as for a payment. A crash can repeat a call, so the service gets an idempotency
// key by which it knows a repeat.
type callFunc func(ctx context.Context, service, request, key string) (answer string, err error)

type shop struct {
	eng     *stream.Engine
	db      *sql.DB
	box     *outbox.Outbox
	queue   *job.Queue
	reports *cron.Scheduler
	call    callFunc
}

// openDB opens the database with synced commits. Otherwise a power cut could undo a commit that a job relies on. SQLite has one
// writer at a time, and only an immediate transaction can wait for its turn.
func openDB(dir string) (*sql.DB, error) {
	return sql.Open("sqlite", "file:"+url.PathEscape(filepath.Join(dir, "shop.db"))+
		"?_txlock=immediate&_pragma=busy_timeout(10000)&_pragma=journal_mode(WAL)&_pragma=synchronous(FULL)&_pragma=fullfsync(1)")
}

// openShop leaves it to the caller to close the database. The engine closes the rest.
func openShop(ctx context.Context, eng *stream.Engine, dir string, call callFunc) (*shop, error) {
	s := &shop{eng: eng, call: call}
	var err error
	s.queue, err = job.Open(ctx, eng, job.Config{
		Name: "shop", Workers: 8, Queue: stream.QueueConfig{PerKey: 1, KeepDead: 30 * 24 * time.Hour},
	})
	if err != nil {
		return nil, err
	}
	s.handleJobs()
	if s.reports, err = cron.Open(ctx, eng, cron.SchedulerConfig{Name: "reports"}); err != nil {
		return nil, err
	}

	if s.db, err = openDB(dir); err != nil {
		return nil, err
	}
	s.box = outbox.New(s.db, outbox.Config{Poll: time.Hour}) // only this process adds rows, and it calls Notify
	if _, err := s.db.ExecContext(ctx, schema+s.box.Schema()); err != nil {
		return nil, errors.Join(err, s.db.Close())
	}
	return s, nil
}

// run does the background work until ctx ends or a part fails.
func (s *shop) run(ctx context.Context) error {
	ctx, stop := context.WithCancelCause(ctx)
	var parts sync.WaitGroup
	parts.Go(func() { stop(s.queue.Run(ctx)) })
	parts.Go(func() { stop(s.box.Run(ctx, s.eng)) })
	parts.Go(func() { stop(s.reports.Run(ctx)) })
	parts.Wait()
	return context.Cause(ctx)
}

// inTx commits what fn does, unless it fails. The jobs that fn adds to the outbox exist if and only if the commit succeeds.
func (s *shop) inTx(ctx context.Context, fn func(tx *sql.Tx) error) error {
	tx, err := s.db.BeginTx(ctx, nil)
	if err != nil {
		return err
	}
	defer tx.Rollback()
	if err := fn(tx); err != nil {
		return err
	}
	defer s.box.Notify()
	return tx.Commit()
}
