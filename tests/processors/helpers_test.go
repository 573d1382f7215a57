//go:build linux

package processors

import (
	"flag"
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/internal/test/realkafka"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/cluster"
)

var (
	isWanted     = flag.Bool("processors", false, "run the tests with real processes; those on Kafka need Java and Maven")
	keepsLog     = flag.Bool("processors.log", false, "keep the output of the processes even if the test passes")
	kafkaVersion = flag.String("kafka.version", "", "the version of Kafka")
)

const hangTime = 5 * time.Minute

func skipUnlessWanted(t *testing.T) {
	if !*isWanted {
		t.Skip("it needs -processors")
	}
}

func startKafka(t *testing.T, brokers int) *realkafka.Cluster {
	skipUnlessWanted(t)
	kafka := kit.Must(realkafka.Start(t.Context(), realkafka.Options{Version: *kafkaVersion, Brokers: brokers}))(t)
	t.Cleanup(func() { kit.Check(t, kafka.Close()) })
	return kafka
}

func connect(t *testing.T, kafka *realkafka.Cluster) stream.Client {
	client := kit.Must(cluster.Connect(t.Context(), kafka.Addrs, nil))(t)
	t.Cleanup(func() { kit.Check(t, client.Close()) })
	return client
}
