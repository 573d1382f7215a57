// Command service is a server or a job service that a test drives through net/rpc. It stops at the end of its standard input. It
// logs to standard error, also each call of a step.
package main

import (
	"context"
	"errors"
	"fmt"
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
)

const (
	name = "flows"
	// Both are a third of their defaults, so that the test is short.
	requestTimeout = 10 * time.Second
	lease          = 10 * time.Second
)

// flow has only one attempt, so it dies of any failure that is counted.
var flow = job.Kind[string]{Name: "flow", MaxAttempts: 1}

// Service has the state of the process.
type Service struct {
	client   stream.Client
	queue    *job.Queue
	released chan struct{} // lets the second step of the job "held" return
}

func main() {
	s := &Service{released: make(chan struct{})}
	if err := rpc.Register(s); err != nil {
		log.Fatal(err)
	}
	rpc.ServeConn(struct {
		io.Reader
		io.WriteCloser
	}{os.Stdin, os.Stdout})
	if err := s.client.Close(); err != nil {
		log.Fatal(err)
	}
}

// Do runs a verb with its argument. The text of an error begins with the kinds that it matches.
func (s *Service) Do(call [2]string, _ *struct{}) error {
	err := s.do(context.Background(), call[0], call[1])
	if err == nil {
		return nil
	}
	var kinds []error
	for _, kind := range []error{stream.ErrTimeout, stream.ErrOutcomeUnknown, stream.ErrUnsupported} {
		if errors.Is(err, kind) {
			kinds = append(kinds, kind)
		}
	}
	return fmt.Errorf("%v %w", kinds, err)
}

func (s *Service) do(ctx context.Context, verb, arg string) (err error) {
	jobs := func() *stream.Jobs { return stream.JobsOf(s.client, name) }
	switch verb {
	case "serve":
		err = s.serve(arg)
	case "connect":
		options := &cluster.Options{FullQueues: true, ReplicationFactor: 1, RequestTimeout: requestTimeout, Logger: slog.Default()}
		s.client, err = cluster.Connect(ctx, []string{arg}, options)
	case "open":
		s.queue, err = job.Open(ctx, s.client, job.Config{Name: name, Workers: 4, Queue: stream.QueueConfig{Lease: lease}})
	case "run":
		flow.Handle(s.queue, s.handle)
		go func() { log.Print("Run has returned: ", s.queue.Run(ctx)) }()
	case "release":
		close(s.released)
	case "enqueue":
		_, err = flow.Enqueue(ctx, s.queue, arg, stream.JobID(arg))
	case "enqueue without an id":
		_, err = flow.Enqueue(ctx, s.queue, arg)
	case "result":
		_, err = job.ResultOf[any](ctx, s.queue, arg)
	case "signal":
		err = job.Signal(ctx, s.queue, arg, "go", true)
	case "get":
		_, err = jobs().Get(ctx, arg)
	case "cancel":
		_, err = jobs().Cancel(ctx, stream.JobFilter{ID: arg})
	case "check that no job is left":
		for left, err := range jobs().List(ctx, stream.JobFilter{}) {
			return errors.Join(err, fmt.Errorf("%s is %v: %s", left.Value, left.State, left.LastError))
		}
	default:
		log.Fatal("unknown verb ", verb)
	}
	return err
}

// serve listens on the file descriptor 3.
func (s *Service) serve(dir string) error {
	listener, err := net.FileListener(os.NewFile(3, "listener"))
	if err != nil {
		return err
	}
	engine, err := stream.Open(dir, &stream.Options{Logger: slog.Default()})
	if err != nil {
		return err
	}
	s.client = engine
	_, err = wire.Serve(engine, listener, nil)
	return err
}

func (s *Service) handle(ctx context.Context, j *job.Job[string]) error {
	for _, step := range []string{"first", "second"} {
		_, err := job.Try(ctx, step, job.Retry{MaxAttempts: 2}, func(context.Context) (bool, error) {
			log.Printf("%s step of %s.", step, j.Args)
			if j.Args == "held" && step == "second" {
				<-s.released
			}
			return true, nil
		})
		if err != nil {
			return err
		}
	}
	return nil
}
