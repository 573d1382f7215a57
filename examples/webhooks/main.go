// Webhooks posts events to the endpoints of many customers. Each customer gets its events in order, and an endpoint that is down holds back
// only its own events. docs/guides/queue.md explains the settings.
//
//	go run ./examples/webhooks -dir /tmp/runnel-webhooks -customer ann=http://127.0.0.1:9000/
//	curl -i -d '{"paid":17}' http://127.0.0.1:8080/events/ann/order-17
//
// The command runnel lists and repairs the jobs while the service runs:
//
//	runnel queues jobs /tmp/runnel-webhooks webhooks --key ann
//	runnel queues run-now /tmp/runnel-webhooks webhooks --key ann
package main

import (
	"context"
	"errors"
	"flag"
	"log"
	"net"
	"net/http"
	"os"
	"os/signal"
	"strings"
	"syscall"
	"time"

	"github.com/runnelmq/runnel/examples/webhooks/hooks"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/inspect"
)

var (
	dir    = flag.String("dir", "data", "directory of the engine")
	listen = flag.String("listen", "127.0.0.1:8080", "address on which events arrive")
)

func main() {
	endpoints := map[string]string{}
	flag.Func("customer", "`NAME=URL` of a customer's endpoint; repeat it for each customer", func(value string) error {
		name, url, _ := strings.Cut(value, "=")
		if name == "" || url == "" {
			return errors.New("want NAME=URL")
		}
		endpoints[name] = url
		return nil
	})
	flag.Parse()

	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	eng, err := stream.Open(*dir, nil)
	if err != nil {
		log.Fatal(err)
	}
	if err := errors.Join(run(ctx, eng, endpoints), eng.Close()); err != nil {
		log.Fatal(err)
	}
}

func run(ctx context.Context, eng *stream.Engine, endpoints map[string]string) error {
	if err := inspect.Serve(eng); err != nil {
		log.Print("the command runnel cannot work beside this service: ", err)
	}
	service, err := hooks.Open(ctx, eng, endpoints, http.DefaultTransport)
	if err != nil {
		return err
	}
	listener, err := net.Listen("tcp", *listen)
	if err != nil {
		return err
	}
	log.Print("listening on ", listener.Addr())
	server := &http.Server{Handler: service.Handler(), ReadHeaderTimeout: 10 * time.Second}
	defer server.Close()
	go server.Serve(listener)

	if err := service.Queue.Run(ctx); !errors.Is(err, context.Canceled) { // after a signal, Run lets the jobs in work finish
		return err
	}
	return nil
}
