//go:build linux

package drivers

import (
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/storage/vfs"
	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/internal/test/realkafka"
	"github.com/runnelmq/runnel/internal/workers/elected"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/cluster"
	"github.com/runnelmq/runnel/stream/streamtest"
	"github.com/runnelmq/runnel/stream/wire"
)

// The client of a cluster talks Kafka's protocol, here to an engine.
func TestClusterClient(t *testing.T) {
	onSQLite(t, func(w *world) {
		w.connect(cluster.Options{ShareGroups: true})
		clusterScenario(w)
	})
}

// connect gives the world a new engine, and a client that reaches it by Kafka's protocol.
func (w *world) connect(options cluster.Options) {
	broker := streamtest.Kafka(w.t)
	w.eng = broker.Engine
	streamtest.CreateTopic(w.t, w.eng, topic, 1)
	streamtest.CreateTopic(w.t, w.eng, "probes", 1)
	options.Dial = broker.Dial
	options.Logger = discard
	client := kit.Must(cluster.Connect(w.t.Context(), []string{broker.Addr}, &options))(w.t)
	w.t.Cleanup(func() { _ = client.Close() })
	w.client = client
}

// On a Runnel server, with no option, rows keep their ids and due times, and a relay that starts again repeats none.
func TestFullQueues(t *testing.T) {
	onSQLite(t, func(w *world) {
		w.connect(cluster.Options{})
		fullQueueScenario(w)
	})
}

// The same holds if the client takes the server for Kafka, and is elected to run the queue.
func TestElectedKeeper(t *testing.T) {
	onSQLite(t, func(w *world) {
		options := cluster.Options{FullQueues: true, CacheDir: w.t.TempDir()}
		elected.Tuning{}.Apply(&options)
		w.connect(options)
		fullQueueScenario(w)
	})
}

// On Kafka with no option, the relay sends jobs with ids, although its own client has not opened their queue.
func TestRelayOfAnotherProcessOnKafka(t *testing.T) {
	onSQLite(t, func(w *world) {
		defer w.stop()
		var options cluster.Options
		elected.Tuning{FS: vfs.NewMemory()}.Apply(&options)
		w.connect(options)
		options.Dial = wire.Dialer(w.eng)
		worker := kit.Must(cluster.Connect(w.t.Context(), []string{"kafka:9092"}, &options))(w.t)
		w.t.Cleanup(func() { _ = worker.Close() })
		q := w.openQueue(worker, stream.QueueConfig{})
		w.start()
		w.wantResult(w.enqueue(w.relay.Outbox, q, "a"), "a")
	})
}

// The relay's client knows that this topic is a share group's, which would run the job at once.
func TestRelayRefusesDueTimesOfAShareGroup(t *testing.T) {
	onSQLite(t, func(w *world) {
		defer w.stop()
		var options cluster.Options
		elected.Tuning{}.Apply(&options)
		w.connect(options)
		kit.Must(w.client.NewQueue(w.t.Context(), stream.QueueConfig{Group: "q", Topics: []string{topic}}))(w.t)
		w.send("a")
		w.addRecords(stream.Record{Topic: topic, Headers: []stream.Header{stream.NotBefore(time.Now().Add(time.Hour))}})
		w.settle()
		kit.Eq(w.t, "refused rows", w.count("error LIKE '%runnel.due%'"), 1)
	})
}

func fullQueueScenario(w *world) {
	defer w.stop()
	ctx := w.t.Context()
	q := kit.Must(w.client.NewQueue(ctx, stream.QueueConfig{Group: "q", Topics: []string{topic}}))(w.t)
	with := func(value string, h stream.Header) stream.Record {
		return stream.Record{Topic: topic, Value: []byte(value), Headers: []stream.Header{h}}
	}
	w.send("a")
	w.sendWithoutMarks("b")
	w.addRecords(with("first", stream.JobID("x")), with("duplicate", stream.JobID("x")),
		with("later", stream.NotBefore(time.Now().Add(time.Hour))))
	w.settle()

	var states []string
	for j, err := range stream.JobsOf(w.client, "q").List(ctx, stream.JobFilter{}) {
		kit.Check(w.t, err)
		states = append(states, string(j.Value)+" "+j.State.String())
	}
	kit.Eq(w.t, "jobs", states, []string{"a ready", "b ready", "first ready", "later scheduled"})
	d := kit.Must(q.Receive(ctx, 1))(w.t)[0]
	kit.Eq(w.t, "the first delivery is new", w.once(w.box(), d.Record), true)
	kit.Eq(w.t, "the second is new", w.once(w.box(), d.Record), false)
}

func clusterScenario(w *world) {
	defer w.stop()
	w.send("a")
	w.sendWithoutMarks("b")
	withID := stream.Record{Topic: topic, Headers: []stream.Header{stream.JobID("x")}}
	w.addRecords(job("c"), withID, job("d"), stream.Record{Topic: "late", Value: []byte("waited")}, job("e"))
	w.settle()
	streamtest.RequireValues(w.t, streamtest.ReadAll(w.t, w.client, topic), "a", "b", "c", "d", "e")
	kit.Eq(w.t, "rows with an id", w.count("error LIKE '%runnel.id%'"), 1)

	streamtest.CreateTopic(w.t, w.client, "late", 1)
	kit.Await(w.t, hang, "the row of the new topic", func() bool { return w.count("session IS NULL") == 1 })
	streamtest.RequireValues(w.t, streamtest.ReadAll(w.t, w.client, "late"), "waited")

	old := w.relay
	defer old.stop()
	w.start()
	w.wantLogged("another relay has taken the lease")
	w.send("f")
	kit.Eq(w.t, "the old relay has ended", old.ended(), false)
	kit.Eq(w.t, "rows with an error in the metrics", w.client.Metrics().Outboxes["runnel_outbox"].Failed, 1)
	streamtest.RequireValues(w.t, streamtest.ReadAll(w.t, w.client, topic), "a", "b", "c", "d", "e", "f")
}

func TestRealKafka(t *testing.T) {
	kit.LongOnly(t, "needs Maven and Java")
	kafka := kit.Must(realkafka.Start(t.Context(), realkafka.Options{}))(t)
	defer kafka.Close()
	client := kit.Must(cluster.Connect(t.Context(), kafka.Addrs, &cluster.Options{Logger: discard, ShareGroups: true}))(t)
	defer client.Close()
	streamtest.CreateTopic(t, client, topic, 1)
	streamtest.CreateTopic(t, client, "probes", 1)
	w := newWorld(t, newSQLite(t))
	w.client = client
	clusterScenario(w)
}
