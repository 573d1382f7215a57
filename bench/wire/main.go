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
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"io"
	"os"
	"regexp"
	"runtime"
	"slices"

	"github.com/runnelmq/runnel/bench/internal/harness"
	"github.com/runnelmq/runnel/bench/internal/machine"
	"github.com/runnelmq/runnel/internal/tool/stats"
)

func main() {
	serveIfChild()
	exit(run(harness.Interruptible(), os.Args[1:], os.Stdout))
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
	asJSON := flags.Bool("json", false, "print a line of JSON for each workload, with the rounds of each broker")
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
	stopProfile, err := harness.Profiles{CPU: *profile}.Start()
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, stopProfile()) }()
	if o.dir, err = os.MkdirTemp(o.dir, "runnel-bench-"); err != nil {
		return err
	}
	defer os.RemoveAll(o.dir)
	write := reportJSON
	if !*asJSON {
		write = report
		fmt.Fprintf(out, "%v\n\n", machine.Describe(o.dir))
	}
	for _, w := range work {
		got, err := measure(ctx, w, bs, o)
		if err != nil {
			return err
		}
		if err := write(out, w, bs, got); err != nil {
			return err
		}
	}
	return nil
}

// measure starts the brokers, and returns the outcome of each.
func measure(ctx context.Context, w workload, bs []*broker, o options) (_ []harness.Outcome, err error) {
	for _, b := range bs {
		if b.endpoint, err = b.start(o.dir); err != nil {
			return nil, fmt.Errorf("start %s: %w", b.name, err)
		}
		defer func() { err = errors.Join(err, b.stop()) }()
	}
	var sides []harness.Side
	for _, b := range bs {
		sides = append(sides, harness.Side{Label: b.name, Run: func(ctx context.Context) (harness.Sample, error) {
			return runTrial(ctx, b.endpoint, w, max(1, int(o.scale*float64(w.records))))
		}})
	}
	return harness.Rounds{Count: o.rounds, WarmUp: 1, Rotate: true}.Run(ctx, w.name, sides)
}

// reportJSON prints the rounds of a workload, by the name of each broker.
func reportJSON(out io.Writer, w workload, bs []*broker, got []harness.Outcome) error {
	rounds := map[string]harness.Series{}
	for i, b := range bs {
		rounds[b.name] = got[i].Series
	}
	return json.NewEncoder(out).Encode(map[string]map[string]harness.Series{w.name: rounds})
}

// report prints a table for each metric of the workload.
func report(out io.Writer, w workload, bs []*broker, got []harness.Outcome) error {
	for _, m := range w.metrics {
		table := harness.Table{
			Title: fmt.Sprintf("%s (%s)", m.name, w.name), Head: []string{"Broker", "Median", "Least", "Greatest", "Speed"},
		}
		for i, b := range bs {
			own := got[i].Series.Values(m.key())
			speed := ""
			if rival := slices.IndexFunc(bs, func(other *broker) bool { return other.name == b.rival }); rival >= 0 {
				speedup := m.unit.Speedup(stats.Median(own), got[rival].Series.Median()[m.key()])
				speed = fmt.Sprintf("%.2f × %s", speedup, b.rival)
			}
			show := m.unit.Format
			table.Add(b.name, show(stats.Median(own)), show(slices.Min(own)), show(slices.Max(own)), speed)
		}
		if _, err := fmt.Fprint(out, &table); err != nil {
			return err
		}
	}
	return nil
}
