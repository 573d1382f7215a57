// Command dashboard runs a made-up shop and serves the page of package web for it.
//
//	go run ./examples/dashboard
//
// One consumer group keeps up, one falls behind, and some jobs fail. Search the page for "order-" to see workflows that are stuck in
// different ways. The data is in a temporary directory.
package main

import (
	"context"
	"crypto/rand"
	"errors"
	"flag"
	"fmt"
	"log"
	"net"
	"net/http"
	"os"
	"os/signal"
	"time"

	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/web"
)

func main() {
	address := flag.String("listen", "127.0.0.1:7070", "the address of the page")
	flag.Parse()
	if err := run(*address); err != nil {
		log.Fatal(err)
	}
}

func run(address string) error {
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt)
	defer stop()
	dir, err := os.MkdirTemp("", "runnel-dashboard")
	if err != nil {
		return err
	}
	defer os.RemoveAll(dir)
	eng, err := stream.Open(dir, nil)
	if err != nil {
		return err
	}
	defer eng.Close()

	password := rand.Text()
	options := web.WithPassword(password)
	options.Name = "shop"
	options.AllowChanges = true
	mux := http.NewServeMux()
	mux.Handle("/runnel/", web.Handler(eng, options))

	listener, err := net.Listen("tcp", address)
	if err != nil {
		return err
	}
	server := &http.Server{Handler: mux, ReadHeaderTimeout: 10 * time.Second}
	defer server.Close()
	go server.Serve(listener)
	fmt.Printf("open http://%s/runnel/ with any user name and the password %s\n", listener.Addr(), password)

	if err := runShop(ctx, eng); !errors.Is(err, context.Canceled) {
		return err
	}
	return nil
}
