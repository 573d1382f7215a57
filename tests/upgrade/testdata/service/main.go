// Command service is a job service that a test drives through net/rpc. It stops cleanly at the end of its standard input.
// With the build tag released, it uses only what release 4 has.
package main

import (
	"context"
	"errors"
	"io"
	"log"
	"log/slog"
	"net"
	"net/rpc"
	"os"
	"time"

	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/cluster"
	"github.com/runnelmq/runnel/stream/job"
	"github.com/runnelmq/runnel/stream/wire"
	"github.com/runnelmq/runnel/tests/upgrade"
)

type none = struct{}

// Service has the calls of the test.
type Service struct {
	ctx    context.Context
	config upgrade.Config

	engine *stream.Engine // only in a server
	client stream.Client  // in the others
	jobs   *stream.Jobs
	queue  *job.Queue // only in an instance

	stopRun func() error // nil while it has no workers
	txn     stream.Txn   // see ReplaceUnread
}

func main() {
	s := &Service{ctx: context.Background()}
	if err := rpc.Register(s); err != nil {
		log.Fatal(err)
	}
	rpc.ServeConn(struct {
		io.Reader
		io.WriteCloser
	}{os.Stdin, os.Stdout})
	if err := s.close(); err != nil {
		log.Fatal(err)
	}
}

// Start is the first call.
func (s *Service) Start(config upgrade.Config, _ *none) (err error) {
	s.config = config
	if config.Role == upgrade.Server {
		return s.serve()
	}
	options := &cluster.Options{FullQueues: true, CacheDir: config.Dir, ReplicationFactor: 1, Logger: slog.Default()}
	if s.client, err = cluster.Connect(s.ctx, config.Addresses, options); err != nil {
		return err
	}
	s.jobs = stream.JobsOf(s.client, config.Queue)
	if config.Role == upgrade.Caller {
		return nil
	}

	s.queue, err = job.Open(s.ctx, s.client, job.Config{
		Name: config.Queue, Workers: 8, Topic: stream.TopicConfig{Partitions: 2},
		Queue: stream.QueueConfig{
			PerKey: 1, MaxAttempts: upgrade.QueueAttempts, DedupWindow: time.Hour,
			Backoff: func(int) time.Duration { return shortPause },
		},
	})
	if err == nil {
		s.handleKinds()
	}
	return err
}

func (s *Service) serve() error {
	listener, err := net.FileListener(os.NewFile(3, "listener"))
	if err != nil {
		return err
	}
	if s.engine, err = stream.Open(s.config.Dir, &stream.Options{Logger: slog.Default()}); err != nil {
		return err
	}
	_, err = wire.Serve(s.engine, listener, nil)
	return err
}

// Work starts or stops the workers.
func (s *Service) Work(isWanted bool, _ *none) error {
	switch stop := s.stopRun; {
	case isWanted && stop == nil:
		s.startRun()
	case !isWanted && stop != nil:
		s.stopRun = nil
		return stop()
	}
	return nil
}

func (s *Service) startRun() {
	ctx, cancel := context.WithCancel(s.ctx)
	ended := make(chan error, 1)
	go func() {
		err := s.queue.Run(ctx)
		if ctx.Err() == nil {
			log.Fatal("the queue has stopped: ", err)
		}
		ended <- err
	}()
	s.stopRun = func() error {
		cancel()
		if err := <-ended; !errors.Is(err, context.Canceled) || errors.Is(err, stream.ErrOutcomeUnknown) {
			return err
		}
		return nil
	}
}

func (s *Service) close() error {
	if s.engine != nil {
		return s.engine.Close()
	}
	err := s.Work(false, nil)
	if s.txn != nil {
		err = errors.Join(err, s.txn.Abort(s.ctx))
	}
	if s.client != nil {
		err = errors.Join(err, s.client.Close())
	}
	return err
}
