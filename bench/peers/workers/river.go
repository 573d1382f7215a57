package main

import (
	"context"
	"log/slog"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/riverqueue/river"
	"github.com/riverqueue/river/riverdriver/riverpgxv5"
	"github.com/riverqueue/river/rivermigrate"

	"github.com/runnelmq/runnel/bench/internal/harness"
	"github.com/runnelmq/runnel/bench/peers/systems/postgres"
	"github.com/runnelmq/runnel/bench/store"
)

type riverArgs struct {
	ID      int    `json:"id" river:"unique"`
	Payload string `json:"payload"`
}

func (riverArgs) Kind() string { return "bench" }

func (riverArgs) InsertOpts() river.InsertOpts {
	return river.InsertOpts{UniqueOpts: river.UniqueOpts{ByArgs: true}}
}

// instanceConnections is enough for an instance to listen, fetch, complete and maintain at the same time.
const instanceConnections = 6

var silent = slog.New(slog.DiscardHandler)

type riverService struct {
	*trial
	database *postgres.Pool
	inserter *river.Client[pgx.Tx]
	clients  []*river.Client[pgx.Tx]
}

func openRiver(t *trial) (s *riverService, err error) {
	s = &riverService{trial: t}
	if err := s.createSchema(); err != nil {
		return nil, err
	}
	for range t.instances {
		if err := s.startInstance(); err != nil {
			return nil, err
		}
	}
	s.inserter, err = s.connect(t.connections, &river.Config{})
	return s, err
}

func (s *riverService) createSchema() (err error) {
	if s.database, err = postgres.Open(s.ctx, store.Config{Address: s.postgres, Dir: s.dir}); err != nil {
		return err
	}
	s.onClose(s.database.Drop)
	migrator, err := rivermigrate.New(riverpgxv5.New(s.database.Pool), &rivermigrate.Config{Logger: silent})
	if err != nil {
		return err
	}
	_, err = migrator.Migrate(s.ctx, rivermigrate.DirectionUp, nil)
	return err
}

// connect gives each client its own pool, so that no fetch waits behind the callers.
func (s *riverService) connect(connections int, config *river.Config) (*river.Client[pgx.Tx], error) {
	poolConfig := s.database.Config()
	poolConfig.MaxConns = int32(connections)
	pool, err := pgxpool.NewWithConfig(s.ctx, poolConfig)
	if err != nil {
		return nil, err
	}
	s.onClose(func() error {
		pool.Close()
		return nil
	})
	config.Logger = silent
	return river.NewClient(riverpgxv5.New(pool), config)
}

func (s *riverService) startInstance() error {
	kinds := river.NewWorkers()
	river.AddWorker(kinds, river.WorkFunc(func(_ context.Context, job *river.Job[riverArgs]) error {
		s.handle(job.Args.ID, job.Args.Payload)
		return nil
	}))
	client, err := s.connect(instanceConnections, &river.Config{
		Workers: kinds, Queues: map[string]river.QueueConfig{river.QueueDefault: {MaxWorkers: workers / s.instances}},
		// The default cooldown would allow each worker ten jobs a second.
		FetchCooldown: s.cooldown, FetchPollInterval: max(s.cooldown, 50*time.Millisecond),
	})
	if err != nil {
		return err
	}
	s.clients = append(s.clients, client)
	s.onClose(func() error { return client.Stop(context.Background()) })
	return client.Start(s.ctx)
}

func (s *riverService) enqueue(n int) (isDuplicate bool, err error) {
	result, err := s.inserter.Insert(s.ctx, riverArgs{n, payloadOf(n)}, nil)
	return err == nil && result.UniqueSkippedAsDuplicate, err
}

func (s *riverService) stopWorkers() error {
	return harness.Parallel(len(s.clients), func(i int) error { return s.clients[i].Stop(s.ctx) })
}

func (s *riverService) countUnfinished() (n int, err error) {
	err = s.database.QueryRow(s.ctx, "select count(*) from river_job where state != 'completed'").Scan(&n)
	return n, err
}

// batchingRiver gives River what Runnel's producer does by itself: callers that wait at the same time share a request.
type batchingRiver struct {
	*riverService
	waiting chan *insertion
}

type insertion struct {
	n           int
	isDuplicate bool
	done        chan error
}

func openBatchingRiver(t *trial) (service, error) {
	s, err := openRiver(t)
	if err != nil {
		return nil, err
	}
	b := &batchingRiver{s, make(chan *insertion, callers)}
	go b.insertBatches()
	t.onClose(func() error {
		close(b.waiting)
		return nil
	})
	return b, nil
}

func (b *batchingRiver) enqueue(n int) (isDuplicate bool, err error) {
	own := &insertion{n: n, done: make(chan error, 1)}
	b.waiting <- own
	err = <-own.done
	return own.isDuplicate, err
}

func (b *batchingRiver) insertBatches() {
	for first := range b.waiting {
		batch := []*insertion{first}
		for range len(b.waiting) {
			batch = append(batch, <-b.waiting)
		}
		params := make([]river.InsertManyParams, len(batch))
		for i, in := range batch {
			params[i].Args = riverArgs{in.n, payloadOf(in.n)}
		}
		results, err := b.inserter.InsertMany(b.ctx, params)
		for i, in := range batch {
			in.isDuplicate = err == nil && results[i].UniqueSkippedAsDuplicate
			in.done <- err
		}
	}
}
