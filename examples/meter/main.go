// Command meter counts what customers use, warns them at their quotas, and writes an invoice line for each hour. meter.go has the
// stream processing, and docs/guides/state.md explains it.
//
//	go run ./examples/meter -demo   # sends itself four hours of events, and prints the hours as they close
//	go run ./examples/meter -dir /tmp/meter
//	curl -X PUT localhost:8080/plans/ann -d '{"HourlyQuota": 100, "CentsEach": 2}'
//	curl localhost:8080/events -d '{"ID": "1", "Customer": "ann", "Amount": 30}'
//	curl localhost:8080/usage/ann
//	go run ./examples/meter -dir /tmp/meter -report   # a second program, which reads the totals
//
// Kill it at any time: each event that got status 200 counts once. With -kafka it runs on a cluster, where several instances can
// stand by for each other. Give each a -dir of its own. With -shards they divide the customers among themselves, and each answers for
// all; docs/guides/shards.md has the steps.
package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"log"
	"log/slog"
	"net"
	"net/http"
	"os"
	"os/signal"
	"path/filepath"
	"strings"
	"syscall"
	"time"

	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/cluster"
	"github.com/runnelmq/runnel/stream/state"
)

type options struct {
	dir, listen, kafka string
	shards             int
	isDemo, isReport   bool
}

func main() {
	var o options
	flag.StringVar(&o.dir, "dir", "", "the directory of the data and of the cache; without it, a temporary one")
	flag.StringVar(&o.listen, "listen", "127.0.0.1:8080", "the address of the routes")
	flag.StringVar(&o.kafka, "kafka", "", "the brokers of a cluster, separated by commas; without it, the engine runs in this process")
	flag.IntVar(&o.shards, "shards", 1, "the number of shards, which must be that of the stored state")
	flag.BoolVar(&o.isDemo, "demo", false, "send made-up events, print the results, and exit")
	flag.BoolVar(&o.isReport, "report", false, "print the totals of the meter at -dir or -kafka, and exit")
	flag.Parse()

	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	if err := run(ctx, o, os.Stdout); err != nil && !errors.Is(err, context.Canceled) {
		log.Fatal(err)
	}
}

func run(ctx context.Context, o options, out io.Writer) (err error) {
	if o.dir == "" {
		if o.dir, err = os.MkdirTemp("", "runnel-meter"); err != nil {
			return err
		}
		defer os.RemoveAll(o.dir)
	}
	client, err := connect(ctx, o)
	if err != nil {
		return err
	}
	defer client.Close()
	if o.isReport {
		return report(ctx, client, out)
	}

	if o.isDemo {
		o.listen = "127.0.0.1:0"
	}
	listener, err := net.Listen("tcp", o.listen)
	if err != nil {
		return err
	}
	defer listener.Close()
	url := "http://" + listener.Addr().String()

	printer := log.New(out, "", 0)
	config := state.Config{Name: "meter", Dir: filepath.Join(o.dir, "cache"), Address: url}
	config.Logger = slog.Default() // it also says which instance is the owner
	if o.isDemo {
		config.Logger = quietLogger()
	}
	s, err := openService(ctx, client, config, o.shards, func(customer string) error {
		printer.Printf("%s is over the hour's quota", customer)
		return nil
	})
	if err != nil {
		return err
	}
	server := &http.Server{Handler: s.routes(), ReadHeaderTimeout: 10 * time.Second}
	defer server.Close()
	go server.Serve(listener)

	if o.isDemo {
		return runDemo(ctx, client, s, url, printer)
	}
	fmt.Fprintln(out, "listening on", url)
	return s.run(ctx)
}

func connect(ctx context.Context, o options) (stream.Client, error) {
	if o.kafka != "" {
		return cluster.Connect(ctx, strings.Split(o.kafka, ","), nil)
	}
	return stream.Open(filepath.Join(o.dir, "log"), &stream.Options{ReadOnly: o.isReport})
}
