// Device is a turnstile that keeps its records on disk while the cluster is away. A visitor passes every second. Start these in this
// order, each in its own terminal, and then kill and restart any of them:
//
//	go run ./examples/device -dir /tmp/runnel-gate -name gate
//	go run ./examples/broker -dir /tmp/runnel-broker
//	go run ./examples/device -office
package main

import (
	"context"
	"errors"
	"flag"
	"log"
	"os"
	"os/signal"
	"strings"
	"syscall"
	"time"

	"github.com/runnelmq/runnel/examples/device/turnstile"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/cluster"
)

var (
	brokers  = flag.String("brokers", "127.0.0.1:9092", "addresses of the cluster, with commas between them")
	dir      = flag.String("dir", "data", "directory of the turnstile's engine")
	name     = flag.String("name", "gate", "name of the turnstile")
	isOffice = flag.Bool("office", false, "be the receiver, which prints the totals")
)

func main() {
	flag.Parse()
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	run := runDevice
	if *isOffice {
		run = runOffice
	}
	if err := run(ctx, strings.Split(*brokers, ",")); err != nil && ctx.Err() == nil {
		log.Fatal(err)
	}
}

func runDevice(ctx context.Context, seeds []string) error {
	eng, err := stream.Open(*dir, nil)
	if err != nil {
		return err
	}
	err = turnstile.Device(ctx, eng, *name, time.Tick(time.Second), seeds, nil)
	return errors.Join(err, eng.Close())
}

func runOffice(ctx context.Context, seeds []string) error {
	c, err := cluster.Connect(ctx, seeds, nil)
	if err != nil {
		return err
	}
	err = turnstile.Office(ctx, c, os.Stdout)
	return errors.Join(err, c.Close())
}
