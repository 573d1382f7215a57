package stream_test

import (
	"context"
	"errors"
	"fmt"
	"log"
	"log/slog"
	"math"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"os/signal"
	"syscall"
	"time"

	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/inspect"
	"github.com/runnelmq/runnel/stream/job"
)

type Letter struct{ To string }

var Mail = job.Kind[Letter]{Name: "mail"}

type mailHandler = func(context.Context, *job.Job[Letter]) error

// runMailer is the service of docs/operating/deploy.md. It returns nil after an orderly stop.
func runMailer(ctx context.Context, dir, address string, send mailHandler) (err error) {
	eng, err := stream.Open(dir, &stream.Options{LockTimeout: 90 * time.Second})
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, eng.Close()) }()
	if err := inspect.Serve(eng); err != nil {
		slog.Warn("the runnel command cannot work beside this service", "error", err)
	}

	// Catch signals only now, so that they still end a process that waits in Open.
	ctx, stop := signal.NotifyContext(ctx, os.Interrupt, syscall.SIGTERM)
	defer stop()

	q, err := job.Open(ctx, eng, job.Config{Name: "mail", Workers: 8})
	if err != nil {
		return err
	}
	Mail.Handle(q, send)

	listener, err := net.Listen("tcp", address)
	if err != nil {
		return err
	}
	mux := http.NewServeMux() // add your own routes here
	mux.Handle("GET /healthz", healthCheck(eng))
	server := &http.Server{Handler: mux, ReadHeaderTimeout: 10 * time.Second}
	go server.Serve(listener)

	err = q.Run(ctx) // returns after the signal, when the jobs in work have ended
	if errors.Is(err, context.Canceled) {
		err = nil
	}
	shutdown, cancel := context.WithTimeout(context.Background(), 5*time.Second)
	defer cancel()
	return errors.Join(err, server.Shutdown(shutdown))
}

// healthCheck answers 503 while a partition cannot store records, or the metadata store has failed.
func healthCheck(eng *stream.Engine) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		partitions, err := eng.Admin().Health(r.Context())
		if err != nil {
			http.Error(w, err.Error(), http.StatusServiceUnavailable)
			return
		}
		for _, p := range partitions {
			if p.State == stream.PartitionDiskFull || p.State == stream.PartitionFailed {
				http.Error(w, p.State.String(), http.StatusServiceUnavailable)
				return
			}
		}
	}
}

// A service that is told to stop lets its running jobs finish.
func Example_gracefulStop() {
	ctx, stop := context.WithCancel(context.Background())
	defer stop()
	dir, err := os.MkdirTemp("", "runnel-example")
	if err != nil {
		log.Fatal(err)
	}
	defer os.RemoveAll(dir)

	eng, err := stream.Open(dir, nil)
	if err != nil {
		log.Fatal(err)
	}
	if err := errors.Join(enqueueMail(eng), eng.Close()); err != nil {
		log.Fatal(err)
	}

	err = runMailer(ctx, dir, "127.0.0.1:0", func(ctx context.Context, j *job.Job[Letter]) error {
		stop() // as SIGTERM does
		fmt.Printf("sending to %s, interrupted: %v\n", j.Args.To, ctx.Err() != nil)
		return nil
	})
	fmt.Println("stopped with", err)
	// Output:
	// sending to ann, interrupted: false
	// stopped with <nil>
}

// A health check fails once a full disk has refused a record.
func Example_healthCheck() {
	dir, err := os.MkdirTemp("", "runnel-example")
	if err != nil {
		log.Fatal(err)
	}
	defer os.RemoveAll(dir)

	// No disk has this much free space, so every record is refused.
	eng, err := stream.Open(dir, &stream.Options{MinFree: math.MaxInt64 / 2})
	if err != nil {
		log.Fatal(err)
	}
	defer eng.Close()
	probe := func() int {
		response := httptest.NewRecorder()
		healthCheck(eng).ServeHTTP(response, httptest.NewRequest("GET", "/healthz", nil))
		return response.Code
	}

	fmt.Println(probe())
	fmt.Println("disk full:", errors.Is(enqueueMail(eng), stream.ErrDiskFull))
	fmt.Println(probe())
	// Output:
	// 200
	// disk full: true
	// 503
}

func enqueueMail(eng *stream.Engine) error {
	ctx := context.Background()
	q, err := job.Open(ctx, eng, job.Config{Name: "mail"})
	if err != nil {
		return err
	}
	_, err = Mail.Enqueue(ctx, q, Letter{To: "ann"})
	return errors.Join(err, q.Close(ctx))
}
