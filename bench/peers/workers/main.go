// Workers measures the workers of one Runnel beside River on PostgreSQL, both over loopback TCP.
//
//	go run -C bench/peers ./workers -postgres URL -dir /mnt/data
//
// 256 callers enqueue jobs of 100 bytes with a unique id, and each waits until its job is durable. 256 workers, spread over the
// instances, run them. The clock stops when all results are stored. A job that is lost, changed or run twice gives exit status 1.
//
// The instances and Runnel's server share this process. Give -dir and PostgreSQL the same disk. Runnel also runs the jobs of a key
// one at a time, and River does not.
package main

import (
	"context"
	"flag"
	"fmt"
	"log"
	"os"
	"slices"
	"time"

	"github.com/runnelmq/runnel/bench/internal/harness"
	"github.com/runnelmq/runnel/bench/internal/machine"
)

const (
	callers = 256
	workers = 256
)

type options struct {
	dir, postgres          string
	instances, connections int
	duration, cooldown     time.Duration
}

type row struct {
	title string
	open  func(t *trial) (service, error)
}

var rows = []row{
	{"Runnel", openRunnel},
	{"River, Insert", func(t *trial) (service, error) { return openRiver(t) }},
	{"River, callers share InsertMany", openBatchingRiver},
}

func main() {
	var o options
	flag.StringVar(&o.dir, "dir", os.TempDir(), "directory for Runnel's files")
	flag.StringVar(&o.postgres, "postgres", "", "the `URL` of a PostgreSQL server; required")
	flag.IntVar(&o.instances, "instances", 4, "instances that share the workers; a divisor of 256")
	flag.IntVar(&o.connections, "connections", 16, "connections to PostgreSQL that the callers share")
	flag.DurationVar(&o.duration, "duration", 5*time.Second, "how long the callers enqueue in each trial")
	flag.DurationVar(&o.cooldown, "cooldown", 5*time.Millisecond, "River's FetchCooldown")
	rounds := flag.Int("rounds", 3, "rounds, in each of which all rows take turns")
	flag.Parse()
	if o.postgres == "" || min(o.instances, o.connections, *rounds) < 1 || workers%o.instances != 0 || o.duration <= 0 {
		flag.Usage()
		os.Exit(harness.ExitUsage)
	}
	fmt.Printf("%v\n\n", machine.Describe(o.dir))
	if err := compare(harness.Interruptible(), o, *rounds); err != nil {
		log.Fatal(err)
	}
}

func compare(ctx context.Context, o options, rounds int) error {
	rates := make([][]float64, len(rows))
	for range rounds {
		for i, r := range rows {
			rate, err := r.measure(ctx, o)
			if err != nil {
				return fmt.Errorf("%s: %w", r.title, err)
			}
			rates[i] = append(rates[i], rate)
		}
	}
	fmt.Printf("jobs/s with %d × %d workers, median of %d rounds\n", o.instances, workers/o.instances, rounds)
	for i, r := range rows {
		sorted := slices.Sorted(slices.Values(rates[i]))
		fmt.Printf("%-32s %8.0f (%.0f to %.0f)\n", r.title, sorted[rounds/2], sorted[0], sorted[rounds-1])
	}
	return nil
}
