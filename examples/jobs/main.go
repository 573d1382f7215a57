// Jobs is an HTTP service that stores each POST /jobs in a durable queue and works it off. See docs/guides/queue.md.
package main

import (
	"context"
	"errors"
	"flag"
	"io"
	"log"
	"log/slog"
	"net"
	"net/http"
	"os/signal"
	"syscall"
	"time"

	"github.com/runnelmq/runnel/stream"
)

func main() {
	dir, addr := flag.String("dir", "data", "data directory"), flag.String("addr", "127.0.0.1:8080", "HTTP address")
	flag.Parse()
	ctx, stop := signal.NotifyContext(context.Background(), syscall.SIGINT, syscall.SIGTERM)
	context.AfterFunc(ctx, stop) // a second signal ends the process at once
	ln, err := net.Listen("tcp", *addr)
	check(err)
	eng, err := stream.Open(*dir, &stream.Options{Logger: slog.Default()}) // logs dead jobs
	check(err)
	serve(ctx, eng, ln)
	check(eng.Close())
}

func serve(ctx context.Context, eng *stream.Engine, ln net.Listener) {
	_, err := eng.Admin().EnsureTopic(ctx, "jobs", stream.TopicConfig{})
	check(err)
	p, err := eng.NewProducer(ctx, stream.ProducerConfig{})
	check(err)
	q, err := eng.NewQueue(ctx, stream.QueueConfig{Group: "pool", Topics: []string{"jobs"}, Workers: 8, MaxAttempts: 3})
	check(err)

	mux := http.NewServeMux()
	mux.HandleFunc("POST /jobs", func(w http.ResponseWriter, r *http.Request) {
		if job, err := io.ReadAll(http.MaxBytesReader(w, r.Body, 64<<10)); err != nil {
			http.Error(w, err.Error(), http.StatusBadRequest)
		} else if _, err := p.ProduceSync(r.Context(), &stream.Record{Topic: "jobs", Value: job}); err != nil {
			http.Error(w, err.Error(), http.StatusServiceUnavailable)
		} else {
			w.WriteHeader(http.StatusAccepted) // the job now survives a power cut
		}
	})
	srv := &http.Server{Handler: mux, ReadTimeout: 10 * time.Second, WriteTimeout: 20 * time.Second}
	go func() { check(srv.Serve(ln)) }()
	log.Print("workers stopped: ", q.Run(ctx, work)) // when ctx has ended and running jobs have finished
	check(srv.Shutdown(context.Background()))
}

func work(_ context.Context, d *stream.Delivery) error {
	log.Printf("job %q, attempt %d", d.Value, d.Attempt)
	time.Sleep(time.Second) // stands for the real work
	switch string(d.Value) {
	case "":
		return stream.Reject(errors.New("empty job")) // dead at once
	case "fail":
		return errors.New("failed on request") // retried, and dead after MaxAttempts
	}
	return nil
}

func check(err error) {
	if err != nil && !errors.Is(err, http.ErrServerClosed) {
		log.Fatal(err)
	}
}
