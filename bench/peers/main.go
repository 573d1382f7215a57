// Peers measures Runnel beside the systems that a Go program would use instead, and how its cost grows. It is a module
// of its own, so that programs that embed Runnel never download those systems.
//
//	go run -C bench/peers .                          all rows but growth/group, as Markdown tables
//	go run -C bench/peers . -short                   the main rows, in about a minute
//	go run -C bench/peers . -run '^P5' -systems 'Runnel|bbolt'
//	go run -C bench/peers . -json > results.json
//	go run -C bench/peers . -from $PWD/results.json -charts $PWD/charts
//	go run -C bench/peers . -compare main,HEAD       Runnel at two commits, taking turns
//	go run -C bench/peers . -kafka HOST:PORT         also an Apache Kafka broker
//
// A row (rows.go) is a workload with its sizes and its durability. A system (systems.go) is an adapter to the
// interfaces of package store. A trial is one row by one system, in a new process and for a fixed time. The systems
// take turns, and every figure is the median of the rounds.
//
// Every record is read back and compared. A system that fails has no figures in that row, and the exit status is 1.
package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"os"
	"os/signal"
	"syscall"
)

func main() {
	runTrialIfChild()
	// The first Ctrl-C stops the run and removes its files; the second one exits at once.
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	context.AfterFunc(ctx, stop)
	os.Exit(run(ctx, os.Args[1:], os.Stdout, os.Stderr))
}

// run is the program; it returns the exit status.
func run(ctx context.Context, args []string, stdout, stderr io.Writer) int {
	o, err := parse(args, stderr)
	if errors.Is(err, flag.ErrHelp) {
		return 0
	} else if err != nil {
		return 2
	}
	rep := &report{Args: args, Time: o.time}
	if o.from != "" {
		err = rep.load(o.from)
	} else {
		err = measureAll(ctx, o, rep, stderr)
	}
	if len(rep.Results) > 0 {
		err = errors.Join(err, rep.failures(), rep.write(o, stdout))
	}
	if err != nil {
		fmt.Fprintln(stderr, "peers:", err)
		return 1
	}
	return 0
}
