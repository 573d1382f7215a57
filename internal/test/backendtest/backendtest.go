// Package backendtest lets one scenario of a queue run wherever a queue can, always in virtual time.
//
// It defines the flags -kafka and -kafka.version. A package whose tests use it runs Main in its TestMain.
package backendtest

import (
	"context"
	"flag"
	"fmt"
	"os"
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/internal/test/realkafka"
)

// Kind says where a queue runs. It is the name of a subtest.
type Kind string

const (
	Engine  Kind = "engine"  // in the process of the handlers
	Worker  Kind = "worker"  // in an engine behind stream/wire
	Elected Kind = "elected" // in an elected instance, with stream/wire in place of Kafka
	Kafka   Kind = "kafka"   // in an elected instance, with Apache Kafka
)

// IsElected reports whether the scenario needs a Cluster.
func (k Kind) IsElected() bool { return k == Elected || k == Kafka }

var (
	brokers = flag.Int("kafka", 0, "1: also run the scenarios of queues on Apache Kafka; needs Java and Maven")
	version = flag.String("kafka.version", "", "the version for -kafka")

	broker *realkafka.Cluster // nil without -kafka
)

// Each runs fn in a subtest for each kind. That of Kafka exists only with -kafka. The subtests run in turn, but from this
// call on t is a parallel test. Two in three of the remote ones count as slow: see kit.Sample.
func Each(t *testing.T, fn func(t *testing.T, kind Kind)) {
	if broker == nil { // it serves one scenario at a time
		kit.Parallel(t)
	}
	EachAlone(t, func(t *testing.T, kind Kind) {
		if kind == Worker || kind == Elected {
			kit.Sample(t, 3)
		}
		fn(t, kind)
	})
}

// EachAlone is Each for a scenario that counts the memory of the process, or that must see every backend in every run. No
// other test runs beside it, and no subtest is skipped.
func EachAlone(t *testing.T, fn func(t *testing.T, kind Kind)) {
	kinds := []Kind{Engine, Worker, Elected}
	if broker != nil {
		kinds = append(kinds, Kafka)
	}
	for _, kind := range kinds {
		t.Run(string(kind), func(t *testing.T) { fn(t, kind) })
	}
}

// Main is a testing.M that has a broker running if the flags ask for one.
type Main struct{ *testing.M }

// Run runs the tests, and returns the exit code.
func (m Main) Run() int {
	flag.Parse()
	if *brokers == 0 {
		return m.M.Run()
	}
	code, err := m.runWithBroker()
	if err != nil {
		fmt.Fprintln(os.Stderr, err)
		return 1
	}
	return code
}

func (m Main) runWithBroker() (code int, err error) {
	if *brokers != 1 {
		return 0, fmt.Errorf("-kafka is %d, but virtual time works with one broker only", *brokers)
	}
	ctx, cancel := context.WithTimeout(context.Background(), 8*time.Minute)
	defer cancel()
	if broker, err = realkafka.StartForBridges(ctx, *version); err != nil {
		return 0, err
	}
	code = m.M.Run()
	return code, broker.Close()
}
