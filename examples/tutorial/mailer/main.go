// Mailer is the job service of docs/tutorial.md.
package main

import (
	"cmp"
	"context"
	"errors"
	"log"
	"net"
	"net/http"
	"os"
	"os/signal"
	"syscall"

	"github.com/runnelmq/runnel/stream"
)

func main() {
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	if err := run(ctx); !errors.Is(err, context.Canceled) {
		log.Fatal(err)
	}
}

func run(ctx context.Context) error {
	eng, err := stream.Open("data", nil)
	if err != nil {
		return err
	}
	defer eng.Close()

	q, err := openQueue(ctx, eng, send)
	if err != nil {
		return err
	}
	listener, err := net.Listen("tcp", cmp.Or(os.Getenv("ADDR"), "127.0.0.1:8080"))
	if err != nil {
		return err
	}
	defer listener.Close()
	log.Print("listening on ", listener.Addr())

	addRoutes(q)
	go http.Serve(listener, nil)
	return q.Run(ctx)
}
