package bbolt

import (
	"context"
	"sync/atomic"

	bolt "go.etcd.io/bbolt"

	"github.com/runnelmq/runnel/bench/store"
)

// queue is the least that a durable queue on bbolt does: one put and one delete for each job. Workers get their jobs
// from a channel. It counts no attempts, and does not deliver the jobs of an earlier process.
type queue struct {
	table
	workers int
	commit  func(func(*bolt.Tx) error) error
	last    atomic.Int64
	ready   chan store.Entry
}

// OpenQueue is a store.OpenQueue.
func OpenQueue(_ context.Context, c store.Config) (store.Queue, error) {
	db, err := openDB(c)
	if err != nil {
		return nil, err
	}
	q := &queue{DB: db, workers: c.Callers, commit: db.Update}
	q.ready = make(chan store.Entry, store.MaxBacklog)
	if c.Callers > 1 {
		q.commit = db.Batch
	}
	return q, nil
}

func (q *queue) Enqueue(job []byte) error {
	e := store.Entry{Offset: q.last.Add(1), Data: job}
	err := q.commit(func(tx *bolt.Tx) error { return put(tx, e) })
	if err == nil {
		q.ready <- e
	}
	return err
}

func (q *queue) Work(ctx context.Context, handle func([]byte)) error {
	return store.Workers(ctx, q.workers, func(ctx context.Context) error {
		select {
		case <-ctx.Done():
			return nil
		case e := <-q.ready:
			handle(e.Data)
			return q.commit(func(tx *bolt.Tx) error { return tx.Bucket(number(0)).Delete(number(e.Offset)) })
		}
	})
}

func (q *queue) Pending() (n int, err error) {
	err = q.view(0, func(b *bolt.Bucket) error {
		n = b.Stats().KeyN
		return nil
	})
	return n, err
}
