package cluster_test

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"net"
	"os"
	"os/exec"
	"path"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kmsg"
	"go.uber.org/goleak"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/internal/test/realkafka"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/cluster"
	"github.com/runnelmq/runnel/stream/streamtest"
)

var (
	kafkaBrokers  = flag.Int("kafka", 0, "also run on Apache Kafka with this many brokers, 1 or 3; needs Java and Maven")
	kafkaVersion  = flag.String("kafka.version", "", "the version for -kafka")
	offsetsExpire = flag.Bool("kafka.expire", false, "let committed offsets expire after a minute; only for the tests that name this flag")

	kafka *realkafka.Cluster // nil without -kafka
)

// brokerSettings makes the real cluster forget in seconds what it keeps for days by default: see TestLongRest.
func brokerSettings() []string {
	settings := []string{
		"transaction.remove.expired.transaction.cleanup.interval.ms=250", "producer.id.expiration.check.interval.ms=250",
	}
	if *offsetsExpire { // groups without members and offsets then vanish at once, which other scenarios do not expect
		settings = append(settings, "offsets.retention.minutes=1", "offsets.retention.check.interval.ms=1000")
	}
	if *kafkaBrokers > 1 { // an id must outlast a failover
		return append(settings, "transactional.id.expiration.ms=60000")
	}
	// A busy machine must not make the only broker count as dead.
	return append(settings, "transactional.id.expiration.ms=5000", "broker.session.timeout.ms=600000")
}

func TestMain(m *testing.M) {
	flag.Parse()
	if err := runTests(m); err != nil {
		fmt.Fprintln(os.Stderr, err)
		os.Exit(1)
	}
}

func runTests(m *testing.M) (err error) {
	if *kafkaBrokers > 0 {
		ctx, cancel := context.WithTimeout(context.Background(), 8*time.Minute)
		defer cancel()
		kafka, err = realkafka.Start(ctx, realkafka.Options{
			Version: *kafkaVersion, Brokers: *kafkaBrokers, Settings: brokerSettings(),
		})
		if errors.Is(err, exec.ErrNotFound) {
			fmt.Println("kfake stands in for Kafka:", err)
		} else if err != nil {
			return err
		}
	}
	m.Run()
	if kafka != nil {
		return errors.Join(kafka.Close(), goleak.Find())
	}
	return goleak.Find()
}

// A scenario is a program written against stream.Client. dial returns another client of the same data, or the engine.
type scenario func(t *testing.T, c stream.Client, dial func() stream.Client)

// everywhere runs a scenario on each backend. Time is virtual, except on Kafka.
func everywhere(t *testing.T, s scenario) {
	t.Run("memory", func(t *testing.T) {
		streamtest.Run(t, func(t *testing.T, e *stream.Engine) { s(t, e, func() stream.Client { return e }) })
	})
	t.Run("disk", func(t *testing.T) {
		kit.LongOnly(t, "syncs real files")
		synctest.Test(t, func(t *testing.T) {
			e := kit.Must(stream.Open(t.TempDir(), nil))(t)
			defer func() { kit.Check(t, e.Close()) }()
			s(t, e, func() stream.Client { return e })
		})
	})
	t.Run("wire", func(t *testing.T) {
		synctest.Test(t, func(t *testing.T) {
			b := streamtest.Kafka(t)
			s.run(t, []string{b.Addr}, b.Dial)
		})
	})
	t.Run("kfake", func(t *testing.T) {
		if *kafkaBrokers == 0 {
			kit.LongOnly(t, "repeats the scenario on three fake brokers")
		}
		onFake(t, func(t *testing.T, k *kfake.Cluster, dial dialFunc) { s.run(t, k.ListenAddrs(), dial) })
	})
	onKafka(t, s)
}

type dialFunc = func(ctx context.Context, network, address string) (net.Conn, error)

func (s scenario) run(t *testing.T, seeds []string, dial dialFunc) {
	// Queues with a keeper have their scenarios in package backendtest.
	another := func() stream.Client { return connect(t, seeds, cluster.Options{Dial: dial, ShareGroups: true}) }
	s(t, another(), another)
}

func connect(t testing.TB, seeds []string, o cluster.Options) stream.Client {
	t.Helper()
	c := kit.Must(cluster.Connect(t.Context(), seeds, &o))(t)
	t.Cleanup(func() { kit.Check(t, c.Close()) })
	return c
}

// onFake runs fn with three fake brokers, which outlive every cleanup of t.
func onFake(t *testing.T, fn func(t *testing.T, k *kfake.Cluster, dial dialFunc), opts ...kfake.Opt) {
	synctest.Test(t, func(t *testing.T) {
		var network kfake.VirtualNetwork
		opts := append(opts, kfake.Ports(9001, 9002, 9003), kfake.ListenFn(network.Listen))
		k := kit.Must(kfake.NewCluster(opts...))(t)
		t.Cleanup(k.Close)
		fenceOldEpochs(k)
		fn(t, k, network.DialContext)
	})
}

// fenceOldEpochs makes kfake refuse a new epoch to a producer that another has replaced, as Kafka does.
func fenceOldEpochs(k *kfake.Cluster) {
	next, lowest := map[string]int16{}, map[string]int16{}
	k.Control(func(req kmsg.Request) (kmsg.Response, error, bool) {
		k.KeepControl()
		if r, ok := req.(*kmsg.AddPartitionsToTxnRequest); ok {
			next[r.TransactionalID] = max(next[r.TransactionalID], r.ProducerEpoch+1)
		}
		if r, ok := req.(*kmsg.InitProducerIDRequest); ok && r.TransactionalID != nil {
			id := *r.TransactionalID
			if r.ProducerID < 0 {
				lowest[id] = next[id]
			} else if r.ProducerEpoch < lowest[id] {
				return &kmsg.InitProducerIDResponse{Version: r.Version, ErrorCode: kerr.ProducerFenced.Code}, nil, true
			}
		}
		return nil, nil, false
	})
}

// onKafka runs a scenario on the real cluster, after deleting all groups and topics. Transactional ids stay.
func onKafka(t *testing.T, s scenario) {
	t.Run("kafka", func(t *testing.T) {
		if kafka == nil {
			t.Skip("needs -kafka, Java and Maven")
		}
		a := connect(t, kafka.Addrs, cluster.Options{}).Admin()
		for _, g := range kit.Must(a.Groups(t.Context()))(t) {
			kit.Await(t, hang, "the last scenario's group is empty", func() bool {
				return !errors.Is(a.DeleteGroup(t.Context(), g.Group), stream.ErrGroupNotEmpty)
			})
		}
		for _, topic := range kit.Must(a.Topics(t.Context()))(t) {
			kit.Check(t, a.DeleteTopic(t.Context(), topic.Name))
		}
		s.run(t, kafka.Addrs, nil)
	})
}

// onThreeBrokers is onKafka for a scenario that needs replicas. It may leave brokers killed.
func onThreeBrokers(t *testing.T, s scenario) {
	if kafka == nil || len(kafka.Addrs) < 3 {
		t.Run("kafka", func(t *testing.T) { t.Skip("needs -kafka 3") })
		return
	}
	onKafka(t, s)
	kit.Check(t, kafka.Revive(t.Context()))
	awaitReplicas(t)
}

// on reports whether the scenario runs on one of these backends.
func on(t *testing.T, backends ...string) bool { return slices.Contains(backends, path.Base(t.Name())) }

// either picks the expected result for the engine or for a cluster.
func either[T any](c stream.Client, engine, cluster T) T {
	if _, ok := c.(*stream.Engine); ok {
		return engine
	}
	return cluster
}
