// Relay takes log lines over HTTP, keeps them on disk, and posts them to a sink. While the sink is down the lines wait. Once 4 MiB wait,
// the relay answers 429 with Retry-After, and so neither fills the disk nor drops a line that it has accepted.
//
//	go run ./examples/relay -dir /tmp/runnel-relay -sink http://127.0.0.1:9000/
//	curl -i --data-binary @access.log http://127.0.0.1:8080/
package main

import (
	"context"
	"errors"
	"flag"
	"log"
	"net/http"
	"os"
	"os/signal"
	"syscall"
	"time"

	"github.com/runnelmq/runnel/examples/relay/spool"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/inspect"
)

var (
	dir    = flag.String("dir", "data", "directory of the engine")
	listen = flag.String("listen", "127.0.0.1:8080", "address on which lines arrive")
	sink   = flag.String("sink", "http://127.0.0.1:9000/", "URL that the lines are posted to")
)

func main() {
	flag.Parse()
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	eng, err := stream.Open(*dir, nil)
	if err != nil {
		log.Fatal(err)
	}
	if err := errors.Join(run(ctx, eng), eng.Close()); err != nil {
		log.Fatal(err)
	}
}

func run(ctx context.Context, eng *stream.Engine) error {
	if err := inspect.Serve(eng); err != nil { // for the command runnel
		return err
	}
	s, err := spool.Open(ctx, eng)
	if err != nil {
		return err
	}
	server := &http.Server{Addr: *listen, Handler: s, ReadHeaderTimeout: 10 * time.Second}
	defer server.Close()
	failed := make(chan error, 2)
	go func() { failed <- server.ListenAndServe() }()
	go func() { failed <- s.Drain(ctx, &http.Client{Timeout: 30 * time.Second}, *sink) }()
	err = <-failed
	if ctx.Err() != nil {
		return nil
	}
	return err
}
