// Outbox is the backend of a shop, with an SQLite database and its background work. The database has only the shop's own
// tables and those of package outbox. Wherever the process is killed, each request that was answered has its effect.
//
//	go run . -dir /tmp/runnel-outbox
//
//	curl -X PUT -d photo=a.jpg -d photo=b.jpg 127.0.0.1:8080/products/tea     # index it, and make its thumbnails
//	curl -X PUT -d photo=c.jpg -d wait= 127.0.0.1:8080/products/tea           # the same, and answer with the thumbnails
//	curl -X PUT -d product=tea -d email=ann@example.com 127.0.0.1:8080/orders/1   # charge, invoice and mail
//	curl 127.0.0.1:8080/results/order-1                                       # wait for the result of a job
//	curl -X PUT 127.0.0.1:8080/refunds/1                                      # this waits three days for an approval
//	curl -X PUT 127.0.0.1:8080/refunds/1/approval
//	curl -X PUT -d 'schedule=0 3 * * *' 127.0.0.1:8080/reports/bob@example.com   # mail the sales each night
//	curl -X DELETE 127.0.0.1:8080/reports/bob@example.com
//
// work.go has the jobs, and api.go enqueues them. The API has no authentication, so keep it on a private address.
package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"log"
	"net"
	"net/http"
	"os"
	"os/signal"
	"path/filepath"
	"syscall"
	"time"

	"github.com/runnelmq/runnel/stream"
)

func main() {
	dir := flag.String("dir", "data", "directory for the database and the engine")
	address := flag.String("listen", "127.0.0.1:8080", "address of the API")
	flag.Parse()
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	if err := serve(ctx, *dir, *address, printCall); !errors.Is(err, context.Canceled) {
		log.Fatal(err)
	}
}

// printCall stands for the services outside the shop.
func printCall(_ context.Context, service, request, _ string) (string, error) {
	fmt.Println(service, request)
	return service + ":" + request, nil
}

// serve runs until ctx ends or a part fails. It returns when running requests and jobs have ended.
func serve(ctx context.Context, dir, address string, call callFunc) error {
	eng, err := stream.Open(filepath.Join(dir, "runnel"), nil)
	if err != nil {
		return err
	}
	defer eng.Close()
	s, err := openShop(ctx, eng, dir, call)
	if err != nil {
		return err
	}
	defer s.db.Close()
	listener, err := net.Listen("tcp", address)
	if err != nil {
		return err
	}
	fmt.Println("listening", listener.Addr())

	ctx, stop := context.WithCancelCause(ctx)
	server := &http.Server{Handler: s.routes(), ReadTimeout: 10 * time.Second}
	go func() { stop(server.Serve(listener)) }()
	err = s.run(ctx)
	return errors.Join(err, server.Shutdown(context.Background()))
}
