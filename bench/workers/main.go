// Workers measures a queue whose workers connect with cluster.Options.FullQueues, beside the embedded queue.
//
//	go run ./bench/workers -dir /mnt/data [-kafka 4.4.0]
//
// The server and the instances share this process, and talk over loopback TCP. Jobs have 100 bytes, an id and a key. A job
// that runs twice gives exit status 1. -kafka starts one broker on this machine, which needs Java and Maven.
package main

import (
	"context"
	"flag"
	"fmt"
	"log"
	"os"
	"regexp"
	"slices"
	"time"

	"github.com/runnelmq/runnel/bench/internal/harness"
	"github.com/runnelmq/runnel/bench/internal/machine"
	"github.com/runnelmq/runnel/internal/test/realkafka"
)

// place says which process runs the queue.
type place string

const (
	embedded place = "embedded"
	onRunnel place = "Runnel"
	onKafka  place = "Kafka"
)

type row struct {
	title     string
	place     place
	instances int
	measure   func(*service) (float64, error)
}

func (r row) String() string { return fmt.Sprintf("%s, %s, %d", r.title, r.place, r.instances) }

func rows(backlog int) []row {
	const rateTitle, delayTitle = "jobs/s with 256 workers", "µs from Enqueue to an idle handler"
	all := []row{{rateTitle, embedded, 1, rate(100_000, 256, 0)}, {delayTitle, embedded, 1, delay}}
	for _, p := range []place{onRunnel, onKafka} {
		all = append(all, row{rateTitle, p, 1, rate(100_000, 256, 0)}, row{rateTitle, p, 4, rate(100_000, 64, 0)})
		all = append(all, row{delayTitle, p, 2, delay})
		for _, n := range []int{1, 2, 4, 8} {
			all = append(all, row{"jobs/s of 20 ms with 16 workers each", p, n, rate(1600*n, 16, 20*time.Millisecond)})
		}
	}
	return append(all,
		row{"ms of pause at a kill", onKafka, 2, takeover(backlog, true)},
		row{"ms of pause at a deploy", onKafka, 2, takeover(backlog, false)})
}

var (
	parentDir    = flag.String("dir", os.TempDir(), "directory for the engine's files, and for the caches")
	rounds       = flag.Int("rounds", 3, "rounds, in each of which all rows take turns")
	kafkaVersion = flag.String("kafka", "", "also measure on this version of Apache Kafka")
	backlog      = flag.Int("backlog", 1_000_000, "scheduled jobs at a takeover")
	only         = flag.String("rows", "", "regular expression for the rows to measure")
	verbose      = flag.Bool("v", false, "show the log of the instances")
)

func main() {
	flag.Parse()
	if err := run(harness.Interruptible()); err != nil {
		log.Fatal(err)
	}
}

func run(ctx context.Context) error {
	wanted, err := regexp.Compile(*only)
	if err != nil {
		return err
	}
	var brokers []string
	if *kafkaVersion != "" {
		kafka, err := realkafka.Start(ctx, realkafka.Options{Version: *kafkaVersion})
		if err != nil {
			return err
		}
		defer kafka.Close()
		brokers = kafka.Addrs
	}
	chosen := slices.DeleteFunc(rows(*backlog), func(r row) bool {
		return r.place == onKafka && brokers == nil || !wanted.MatchString(r.String())
	})
	fmt.Printf("%v\n\nfigure, keeper, instances\n", machine.Describe(*parentDir))

	results := make([][]float64, len(chosen))
	for range max(*rounds, 1) {
		for i, r := range chosen {
			result, err := r.run(ctx, brokers)
			if err != nil {
				return fmt.Errorf("%v: %w", r, err)
			}
			results[i] = append(results[i], result)
		}
	}
	for i, all := range results {
		fmt.Printf("%-52v %8.0f (%.0f to %.0f)\n", chosen[i], median(all), slices.Min(all), slices.Max(all))
	}
	return nil
}

func median(values []float64) float64 { return slices.Sorted(slices.Values(values))[len(values)/2] }
