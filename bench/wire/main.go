// Wire measures franz-go's client against Runnel, kfake and a Kafka broker.
//
//	go run ./bench/wire
//	go run ./bench/wire -run latency -kafka 127.0.0.1:9092
//
// The brokers take turns within each round, each time with a new topic of one partition. Every record is read back and
// compared. A difference gives exit status 1 and no result. Warm up a JVM first:
//
//	go run ./bench/wire -kafka 127.0.0.1:9092 -brokers kafka -rounds 100
package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"os"
	"os/signal"
	"regexp"
	"runtime"
	"runtime/pprof"
	"slices"
	"syscall"
	"text/tabwriter"

	"github.com/runnelmq/runnel/bench/internal/machine"
	"github.com/runnelmq/runnel/bench/internal/stats"
)

func main() {
	serveIfChild()
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	context.AfterFunc(ctx, stop)
	exit(run(ctx, os.Args[1:], os.Stdout))
}

func exit(err error) {
	if err != nil {
		fmt.Fprintln(os.Stderr, "wire:", err)
		os.Exit(1)
	}
	os.Exit(0)
}

type options struct {
	rounds     int
	scale      float64
	dir, kafka string
}

func run(ctx context.Context, args []string, out io.Writer) (err error) {
	var o options
	var rows, columns regexp.Regexp
	flags := flag.NewFlagSet("wire", flag.ExitOnError)
	flags.TextVar(&rows, "run", regexp.MustCompile(""), "`regexp` of workloads: 100B, 1KiB, latency")
	flags.TextVar(&columns, "brokers", regexp.MustCompile(""), "`regexp` of brokers")
	flags.IntVar(&o.rounds, "rounds", 7, "rounds, after one that is discarded")
	flags.Float64Var(&o.scale, "n", 1, "factor for the number of records")
	flags.StringVar(&o.dir, "dir", os.TempDir(), "directory for Runnel's files")
	flags.StringVar(&o.kafka, "kafka", "", "`address` of a broker; topics named runnel-bench-* are created and deleted")
	ballast := flags.Uint("ballast", 256, "MiB of idle heap; without it, a broker's heap paces the client's GC")
	profile := flags.String("cpuprofile", "", "write a CPU profile to this `file`")
	_ = flags.Parse(args)
	work := slices.DeleteFunc(slices.Clone(workloads), func(w workload) bool { return !rows.MatchString(w.name) })
	bs := slices.DeleteFunc(brokers(o.kafka), func(b *broker) bool { return !columns.MatchString(b.name) })
	switch {
	case flags.NArg() > 0:
		return fmt.Errorf("unexpected argument %q", flags.Arg(0))
	case o.rounds < 1 || !(o.scale > 0):
		return errors.New("-rounds and -n must be positive")
	case len(work) == 0 || len(bs) == 0:
		return errors.New("-run or -brokers matches nothing")
	}
	defer runtime.KeepAlive(make([]byte, *ballast<<20))
	if *profile != "" {
		f, err := os.Create(*profile)
		if err != nil {
			return err
		}
		defer f.Close()
		if err := pprof.StartCPUProfile(f); err != nil {
			return err
		}
		defer pprof.StopCPUProfile()
	}
	if o.dir, err = os.MkdirTemp(o.dir, "runnel-bench-"); err != nil {
		return err
	}
	defer os.RemoveAll(o.dir)
	fmt.Fprintf(out, "%+v\n", machine.Describe(o.dir))
	for _, w := range work {
		got, err := measure(ctx, w, bs, o)
		if err != nil {
			return err
		}
		if err := report(out, w, bs, got); err != nil {
			return err
		}
	}
	return nil
}

// samples holds the figure of each round.
type samples map[series][]float64

type series struct {
	broker string
	metric int
}

func measure(ctx context.Context, w workload, bs []*broker, o options) (_ samples, err error) {
	for _, b := range bs {
		if b.endpoint, err = b.start(o.dir); err != nil {
			return nil, fmt.Errorf("start %s: %w", b.name, err)
		}
		defer func() { err = errors.Join(err, b.stop()) }()
	}
	got := samples{}
	for round := range 1 + o.rounds {
		for i := range bs {
			b := bs[(round+i)%len(bs)]
			figures, err := runTrial(ctx, b.endpoint, w, max(1, int(o.scale*float64(w.records))))
			if err != nil {
				return nil, fmt.Errorf("%s on %s: %w", w.name, b.name, err)
			}
			for m, f := range figures {
				if s := (series{b.name, m}); round > 0 {
					got[s] = append(got[s], f)
				}
			}
		}
	}
	return got, nil
}

func report(out io.Writer, w workload, bs []*broker, got samples) error {
	table := tabwriter.NewWriter(out, 0, 0, 2, ' ', 0)
	for i, m := range w.metrics {
		fmt.Fprintf(table, "\n%s: %s\tmedian\tmin\tmax\tspeed\n", w.name, m.name)
		for _, b := range bs {
			own := got[series{b.name, i}]
			fmt.Fprintf(table, "%s\t%.1f\t%.1f\t%.1f\t", b.name, stats.Median(own), slices.Min(own), slices.Max(own))
			if other := got[series{b.rival, i}]; other != nil {
				speed := stats.Median(own) / stats.Median(other)
				if m.duration {
					speed = 1 / speed
				}
				fmt.Fprintf(table, "%.2f × %s", speed, b.rival)
			}
			fmt.Fprintln(table)
		}
	}
	return table.Flush()
}
