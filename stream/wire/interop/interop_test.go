package interop

import (
	"cmp"
	"context"
	"flag"
	"fmt"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/runnelmq/runnel/internal/test/kit"
)

var (
	clientsDir = flag.String("clients", "", "run all clients, with the `directory` that install.sh has filled")
	patience   = flag.Duration("patience", 150*time.Second, "how long a scenario may take before it counts as a hang")
)

// sessionTimeout is longer than a scenario may take, so that an expiry cannot stand in for LeaveGroup.
const sessionTimeout = 3 * time.Minute

type scenario struct {
	name   string
	steps  func(*run, client) // for the Go clients
	seeded bool               // partition 0 starts with one batch: a, b, c, d at 1000, 3000, 2000, 5000 ms
	verify func(*run)         // optional
	mixes  string             // if set, programs play that scenario, and the group also has an idle KIP-848 member
}

var scenarios = []scenario{
	{name: "acks", steps: acks, verify: holds("0 1 -1")},
	{name: "records", steps: records, verify: holdsTombstone},
	{name: "codecs", steps: codecs, verify: holdsCompressed},
	{name: "large", steps: large, verify: holds(largeValue)},
	{name: "autocreate", steps: autocreate},
	{name: "times", steps: times, seeded: true},
	{name: "offsets", steps: offsets, seeded: true},
	{name: "rebalance", steps: rebalance(false)},
	{name: "cooperative", steps: rebalance(true)},
	{name: "mixed", steps: rebalance(false), mixes: "rebalance"},
	{name: "kip848", steps: kip848},
	{name: "static", steps: static},
	{name: "pattern", steps: pattern, seeded: true},
	{name: "transactions", steps: transactions, verify: holds("first last")},
	{name: "fencing", steps: fencing, verify: holds("new")},
	{name: "txntimeout", steps: txnTimeout, verify: holds("plain")},
	{name: "admin", steps: func(r *run, c client) { c.admin(r) }, seeded: true},
	{name: "unknown", steps: func(r *run, c client) { c.unknown(r) }},
	{name: "sasl", steps: sasl, seeded: true},
	{name: "queue", steps: queue, seeded: true},
}

var clients = []struct {
	name    string
	client  client   // a Go client, or
	command []string // a program in testdata
	lacks   string   // the scenarios that the client has no feature for, or that do not apply
}{
	{name: "franz-go", client: franzGo{}},
	{name: "sarama", client: saramaClient{}, lacks: "kip848 pattern queue"},
	{name: "kafka-go", client: kafkaGo{},
		lacks: "cooperative kip848 static pattern transactions fencing txntimeout queue"},
	{name: "librdkafka", command: python("librdkafka.py"), lacks: "kip848 queue"},
	{name: "kafka-python", command: python("kafka_python.py"),
		lacks: "cooperative kip848 static transactions fencing txntimeout queue"},
	{name: "kcat", command: []string{"bash", "kcat.sh"}, lacks: "kip848 queue"},
	{name: "kafkajs", command: []string{"node", "kafkajs.js"}, lacks: "cooperative kip848 static queue"},
	{name: "java", command: java("JavaClient.java")},
	{name: "tools", command: java("Tools.java"), lacks: "mixed"},
}

// Each client passes each scenario that it has the features for.
func TestClients(t *testing.T) {
	b := newBroker(t)
	prefix := fmt.Sprintf("interop-%x", time.Now().UnixMicro())
	// The clients mostly wait, so they all run at once. t.Parallel would limit them to the number of processors.
	var all sync.WaitGroup
	defer all.Wait()
	for _, c := range clients {
		test := func(t *testing.T) {
			if c.client == nil && *clientsDir == "" {
				t.Skip("needs -clients")
			}
			p := &program{command: c.command}
			defer p.stop()
			var running sync.WaitGroup
			defer running.Wait()
			for _, s := range scenarios {
				topic := prefix + "-" + c.name + "-" + s.name
				switch {
				case slices.Contains(strings.Fields(c.lacks), s.name):
				case c.client != nil:
					running.Go(func() { s.run(t, b, topic, func(r *run) { s.steps(r, c.client) }) })
				default:
					s.run(t, b, topic, func(r *run) { p.play(r, cmp.Or(s.mixes, s.name)) })
				}
			}
		}
		all.Go(func() { t.Run(c.name, test) })
	}
}

// run is one scenario of one client.
type run struct {
	*testing.T
	broker
	ctx   context.Context
	topic string
}

func (s scenario) run(t *testing.T, b broker, topic string, steps func(*run)) {
	t.Run(s.name, func(t *testing.T) {
		if s.name == "sasl" && b.secureAddr == "" {
			t.Skip("needs -secure and -ca")
		}
		if s.mixes != "" && *brokerAddr != "" {
			t.Skip("Kafka computes no target after a leave while the KIP-848 member is idle")
		}
		ctx, cancel := context.WithTimeout(t.Context(), *patience)
		defer cancel()
		r := &run{t, b, ctx, topic}
		r.createTopic(s.seeded)
		if s.mixes != "" {
			r.addIdleMember()
		}
		steps(r)
		if s.verify != nil {
			s.verify(r)
		}
	})
}

func (r *run) createTopic(seeded bool) {
	cl := newKgo(r, kgo.ManualFlushing())
	adm := kadm.NewClient(cl)
	kit.Must(adm.CreateTopic(r.ctx, 2, 1, map[string]*string{"retention.ms": new("-1")}, r.topic))(r)
	// Kafka answers before the partitions exist.
	eventually(r, "partitions are ready", true, func() bool {
		ends, err := adm.ListEndOffsets(r.ctx, r.topic)
		return err == nil && ends.Error() == nil && len(ends[r.topic]) == 2
	})
	// A new Kafka broker creates its coordinators on first use, which not every client waits for.
	eventually(r, "the group coordinator's error", nil, func() error { return errorOf(adm.FetchOffsets(r.ctx, r.topic)) })
	if seeded {
		first := kgo.AbortingFirstErrPromise(cl)
		for i, ms := range []int64{1000, 3000, 2000, 5000} {
			cl.Produce(r.ctx, &kgo.Record{Value: []byte{"abcd"[i]}, Timestamp: time.UnixMilli(ms)}, first.Promise())
		}
		kit.Check(r, cl.Flush(r.ctx))
		kit.Check(r, first.Err())
	}
}

// addIdleMember makes the group incremental for a session timeout, as one of the engine's own consumers does.
func (r *run) addIdleMember() {
	join := kmsg.ConsumerGroupHeartbeatRequest{
		Group: r.topic, MemberID: "idle", RebalanceTimeoutMillis: 60_000, ServerAssignor: new("range"),
		SubscribedTopicNames: []string{}, Topics: []kmsg.ConsumerGroupHeartbeatRequestTopic{},
	}
	kit.Eq(r, "code of the join", kit.Must(join.RequestWith(r.ctx, newKgo(r)))(r).ErrorCode, 0)
}

// eventually waits until get returns want.
func eventually[T comparable](r *run, what string, want T, get func() T) {
	r.Helper()
	for got := get(); got != want; got = get() {
		select {
		case <-r.ctx.Done():
			r.Fatalf("%s: got %.200s, want %.200s", what, fmt.Sprint(got), fmt.Sprint(want))
		case <-time.After(20 * time.Millisecond):
		}
	}
}

// committedLog returns all committed records of partition 0. It appends a record to find the end.
func (r *run) committedLog() []*kgo.Record {
	cl := newKgo(r, kgo.FetchIsolationLevel(kgo.ReadCommitted()))
	end := kit.Must(cl.ProduceSync(r.ctx, kgo.StringRecord("end")).First())(r).Offset
	cl.AddConsumePartitions(map[string]map[int32]kgo.Offset{r.topic: {0: kgo.NewOffset().AtStart()}})
	var log []*kgo.Record
	for len(log) == 0 || log[len(log)-1].Offset < end {
		fetches := cl.PollFetches(r.ctx)
		kit.Check(r, fetches.Err())
		log = append(log, fetches.Records()...)
	}
	return log[:len(log)-1]
}

func holds(want string) func(*run) {
	return func(r *run) {
		var values []string
		for _, rec := range r.committedLog() {
			values = append(values, string(rec.Value))
		}
		if got := strings.Join(values, " "); got != want {
			r.Fatalf("the log holds %.200q, want %.200q", got, want)
		}
	}
}

func holdsTombstone(r *run) {
	log := r.committedLog()
	kit.Eq(r, "records in the log", len(log), 1)
	got := fromKgo(log[0])
	got.millis = tombstone.millis // command line tools cannot set it
	kit.Eq(r, "record in the log", got, tombstone)
}

// holdsCompressed checks that each record is stored with the codec that its value names. Clients silently stop
// compressing if the broker does not advertise the versions that they look for.
func holdsCompressed(r *run) {
	log := r.committedLog()
	kit.Eq(r, "several codecs were used", len(log) > 1, true)
	for _, rec := range log {
		if stored := codecNames[rec.Attrs.CompressionType()]; !strings.HasPrefix(string(rec.Value), stored) {
			r.Errorf("the record %.12q is stored with the codec %s", rec.Value, stored)
		}
	}
}
