// Package runnelidle measures what a service costs that has nothing to do.
package runnelidle

import (
	"context"
	"database/sql"
	"errors"
	"fmt"
	"path/filepath"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/runnelmq/runnel/bench/internal/catalog"
	"github.com/runnelmq/runnel/bench/internal/harness"
	"github.com/runnelmq/runnel/bench/peers/systems/sqlite"
	"github.com/runnelmq/runnel/bench/store"
	"github.com/runnelmq/runnel/internal/tool/host"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/cron"
	"github.com/runnelmq/runnel/stream/job"
	"github.com/runnelmq/runnel/stream/outbox"
)

const queues = 10

var kind = job.Kind[int]{Name: "bench"}

// A service has an outbox, a scheduler and its queues.
type service struct {
	running *errgroup.Group
	engine  *stream.Engine
	box     *outbox.Outbox
	add     func(stream.Record) error // in a transaction of the application
	jobs    []stream.Record           // one for each queue
	handled chan int
}

// Measure is the script of the row idle/service. Before and after the idle time, a job goes through the outbox to each queue.
func Measure(ctx context.Context, _ catalog.Row, c store.Config, d time.Duration) (_ harness.Sample, err error) {
	c.Synced = true
	db, err := sqlite.OpenOrders(c)
	if err != nil {
		return nil, err
	}
	defer func() { err = errors.Join(err, db.Close()) }()
	s := &service{box: outbox.New(db, outbox.Config{Dialect: outbox.SQLite}), handled: make(chan int, queues)}
	s.add = func(r stream.Record) error {
		return sqlite.Order(ctx, db, func(tx *sql.Tx) error { return s.box.Add(ctx, tx, r) })
	}
	if _, err := db.Exec(s.box.Schema()); err != nil {
		return nil, err
	}
	if s.engine, err = stream.Open(filepath.Join(c.Dir, "engine"), nil); err != nil {
		return nil, err
	}
	defer func() { err = errors.Join(err, s.engine.Close()) }()

	working, stop := context.WithCancel(ctx)
	s.running, working = errgroup.WithContext(working)
	defer s.running.Wait() // a failure is the cause of working
	defer stop()
	if err := s.start(working); err != nil {
		return nil, err
	}
	if err := s.runJobs(working); err != nil {
		return nil, err
	}
	sleep(working, d/2) // the journal postpones the syncs of those jobs by 10 s
	before := host.OwnCPU()
	sleep(working, d)
	sample := harness.Sample{harness.IdleCPU: float64(host.OwnCPU()-before) / d.Seconds(), harness.Verified: 2 * queues}
	return sample, s.runJobs(working)
}

func sleep(ctx context.Context, d time.Duration) {
	ctx, cancel := context.WithTimeout(ctx, d)
	defer cancel()
	<-ctx.Done()
}

func (s *service) start(ctx context.Context) error {
	for i := range queues {
		q, err := job.Open(ctx, s.engine, job.Config{Name: fmt.Sprint("queue-", i)})
		if err != nil {
			return err
		}
		kind.Handle(q, func(_ context.Context, j *job.Job[int]) error {
			s.handled <- j.Args
			return nil
		})
		record, err := kind.Record(q, i)
		if err != nil {
			return err
		}
		s.jobs = append(s.jobs, record)
		s.running.Go(func() error { return q.Run(ctx) })
	}
	scheduler, err := cron.Open(ctx, s.engine, cron.SchedulerConfig{Name: "schedules"})
	if err != nil {
		return err
	}
	s.running.Go(func() error { return scheduler.Run(ctx) })
	s.running.Go(func() error { return s.box.Run(ctx, s.engine) })
	notDuringTheRow := fmt.Sprintf("0 %d * * *", (time.Now().UTC().Hour()+12)%24)
	return scheduler.Set(ctx, cron.Job{Name: "daily", Schedule: notDuringTheRow, Location: time.UTC, Topic: s.jobs[0].Topic})
}

func (s *service) runJobs(ctx context.Context) error {
	for i, record := range s.jobs {
		if err := s.add(record); err != nil {
			return err
		}
		s.box.Notify()
		select {
		case got := <-s.handled:
			if got != i {
				return fmt.Errorf("job %d has run in the place of job %d", got, i)
			}
		case <-ctx.Done():
			return context.Cause(ctx)
		}
	}
	return nil
}
