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
)

type mailHandler = func(context.Context, *stream.Delivery) error

// runMailer is the service of docs/operating/deploy.md. It returns nil after an orderly stop.
func runMailer(ctx context.Context, dir, address string, send mailHandler) (err error) {
	eng, err := stream.Open(dir, &stream.Options{LockTimeout: 90 * time.Second, Logger: slog.Default()})
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, eng.Close()) }()

	// Catch signals only now, so that they still end a process that waits in Open.
	ctx, stop := signal.NotifyContext(ctx, os.Interrupt, syscall.SIGTERM)
	defer stop()

	if _, err := eng.Admin().EnsureTopic(ctx, "mails", stream.TopicConfig{}); err != nil {
		return err
	}
	q, err := eng.NewQueue(ctx, stream.QueueConfig{
		Group: "mailer", Topics: []string{"mails"}, Workers: 8, DrainTimeout: 30 * time.Second,
	})
	if err != nil {
		return err
	}
	listener, err := net.Listen("tcp", address)
	if err != nil {
		return err
	}
	mux := http.NewServeMux() // add your own routes here
	mux.Handle("GET /healthz", healthCheck(eng))
	server := &http.Server{Handler: mux, ReadHeaderTimeout: 10 * time.Second}
	go server.Serve(listener)

	err = q.Run(ctx, send) // returns after the signal, when the running jobs have ended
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

	eng, err := stream.Open(dir, &stream.Options{AutoCreate: &stream.TopicConfig{}})
	if err != nil {
		log.Fatal(err)
	}
	if err := errors.Join(enqueueMail(eng), eng.Close()); err != nil {
		log.Fatal(err)
	}

	err = runMailer(ctx, dir, "127.0.0.1:0", func(ctx context.Context, d *stream.Delivery) error {
		stop() // as SIGTERM does
		fmt.Printf("sending %q, interrupted: %v\n", d.Value, ctx.Err() != nil)
		return nil
	})
	fmt.Println("stopped with", err)
	// Output:
	// sending "hello", interrupted: false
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
	eng, err := stream.Open(dir, &stream.Options{AutoCreate: &stream.TopicConfig{}, MinFree: math.MaxInt64 / 2})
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
	p, err := eng.NewProducer(ctx, stream.ProducerConfig{})
	if err != nil {
		return err
	}
	_, err = p.ProduceSync(ctx, &stream.Record{Topic: "mails", Value: []byte("hello")})
	return errors.Join(err, p.Close(ctx))
}
