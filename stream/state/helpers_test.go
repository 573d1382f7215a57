package state_test

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"maps"
	"os"
	"runtime/debug"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/runnelmq/runnel/internal/storage/vfs"
	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/cluster"
	"github.com/runnelmq/runnel/stream/state"
	"github.com/runnelmq/runnel/stream/streamtest"
)

func TestMain(m *testing.M) {
	debug.SetGCPercent(400) // the heap is small, and the scenarios on a cluster allocate much
	vfs.SkipSyncs(kit.PlainForm())
	os.Exit(m.Run())
}

// event is the input of most tests. Its record's key says what it counts for.
type event struct {
	N  int64
	At time.Time `json:",omitzero"`
}

type (
	ctxType = context.Context
	record  = state.Record[event]
	sum     = state.Windowed[int64]
)

var (
	events = state.Input[event]{Topic: "events", Time: func(e event) time.Time { return e.At }}
	sums   = state.Table[int64]{Name: "sums"}
	out    = state.Output[string]{Topic: "out", Codec: stream.StringCodec()}

	errBroken = errors.New("broken")

	// epoch is when virtual time begins.
	epoch = time.Date(2000, 1, 1, 0, 0, 0, 0, time.UTC)
)

const (
	stateTopic = "_runnel_state.p"
	day        = 24 * time.Hour
)

func addToSum(_ ctxType, tx *state.Tx, r record) error {
	n, _ := sums.Get(tx, r.Key)
	sums.Put(tx, r.Key, n+r.Value.N)
	return nil
}

func summing(p *state.Processor) { events.Handle(p, addToSum) }

// rig runs processors with the name "p" in virtual time.
type rig struct {
	*testing.T
	eng    *stream.Engine
	broker *streamtest.KafkaBroker // nil if the client is the engine
	client stream.Client
	config state.Config
	log    kit.Log
}

// everywhere runs a scenario on an engine, and on a cluster's client in front of one. Two in three of the runs with that client
// count as slow: see kit.Sample.
func everywhere(t *testing.T, scenario func(r *rig)) {
	t.Parallel()
	t.Run("engine", func(t *testing.T) { inBubble(t, false, scenario) })
	t.Run("cluster", func(t *testing.T) {
		kit.Sample(t, 3)
		inBubble(t, true, scenario)
	})
}

func onEngine(t *testing.T, scenario func(r *rig)) {
	t.Parallel()
	inBubble(t, false, scenario)
}

func inBubble(t *testing.T, isRemote bool, scenario func(r *rig)) {
	synctest.Test(t, func(t *testing.T) {
		r := &rig{T: t}
		r.config = state.Config{Name: "p", Logger: slog.New(slog.NewTextHandler(io.MultiWriter(&r.log, t.Output()), nil))}
		if isRemote {
			r.broker = streamtest.Kafka(t)
			r.eng = r.broker.Engine
			r.client = r.connect()
		} else {
			r.eng = streamtest.New(t)
			r.client = r.eng
		}
		scenario(r)
	})
}

// connect returns a client for another instance.
func (r *rig) connect() stream.Client {
	if r.broker == nil {
		return r.eng
	}
	options := &cluster.Options{Dial: r.broker.Dial, Logger: slog.New(slog.NewTextHandler(r.Output(), nil))}
	c := kit.Must(cluster.Connect(r.Context(), []string{r.broker.Addr}, options))(r)
	r.Cleanup(func() { _ = c.Close() })
	return c
}

// instance is a processor with its call of Run.
type instance struct {
	*state.Processor
	rig    *rig
	cancel func()
	ended  chan struct{}
	err    error
}

// start runs an instance with the rig's present client and settings.
func (r *rig) start(program func(p *state.Processor)) *instance {
	p := kit.Must(state.New(r.client, r.config))(r)
	program(p)
	in := r.launch(p.Run)
	in.Processor = p
	return in
}

func (r *rig) launch(run func(ctxType) error) *instance {
	ctx, cancel := context.WithCancel(context.Background())
	in := &instance{rig: r, cancel: cancel, ended: make(chan struct{})}
	go func() {
		defer close(in.ended)
		in.err = run(ctx)
	}()
	r.Cleanup(func() {
		cancel()
		<-in.ended
	})
	synctest.Wait()
	return in
}

func (in *instance) stop() {
	in.rig.Helper()
	in.cancel()
	kit.Is(in.rig, in.wait(), context.Canceled)
}

// wait returns the error of Run.
func (in *instance) wait() error {
	in.rig.Helper()
	kit.Receive(in.rig, time.Hour, "the end of Run", in.ended)
	return in.err
}

func (in *instance) update(fn func(tx *state.Tx)) error {
	return in.Update(in.rig.Context(), func(_ ctxType, tx *state.Tx) error {
		fn(tx)
		return nil
	})
}

func (in *instance) mustUpdate(fn func(tx *state.Tx)) {
	in.rig.Helper()
	kit.Check(in.rig, in.update(fn))
}

func (in *instance) view(fn func(v *state.View)) {
	in.rig.Helper()
	kit.Check(in.rig, in.View(in.rig.Context(), func(v *state.View) error {
		fn(v)
		return nil
	}))
}

func (in *instance) wantTable(table state.Table[int64], want string) {
	in.rig.Helper()
	var got map[string]int64
	in.view(func(v *state.View) { got = maps.Collect(table.Scan(v, state.Range{})) })
	kit.Eq(in.rig, "table "+table.Name, fmt.Sprint(got), "map["+want+"]")
}

func (in *instance) wantSums(want string) {
	in.rig.Helper()
	in.wantTable(sums, want)
}

// eventRecord has a time unless at is zero.
func eventRecord(key string, n int64, at time.Time) stream.Record {
	value, _ := stream.JSONCodec[event]().Append(nil, event{n, at})
	return stream.Record{Key: []byte(key), Value: value}
}

func (r *rig) send(key string, n int64) stream.Receipt { return r.sendAt(key, n, time.Time{}) }

func (r *rig) sendAt(key string, n int64, at time.Time) stream.Receipt {
	r.Helper()
	return streamtest.ProduceRecords(r, r.eng, events.Topic, eventRecord(key, n, at))[0]
}

// sendMany sends count events of 1, for so many keys in turn.
func (r *rig) sendMany(count, keys int) {
	r.Helper()
	records := make([]stream.Record, count)
	for i := range records {
		records[i] = eventRecord(fmt.Sprint("k", i%keys), 1, time.Time{})
	}
	streamtest.ProduceRecords(r, r.eng, events.Topic, records...)
}

// sendTo produces to a partition of the events, through a producer of its own or a transaction.
func (r *rig) sendTo(sender stream.Sender, partition int32, record stream.Record) stream.Receipt {
	r.Helper()
	if sender == nil {
		p := kit.Must(r.eng.NewProducer(r.Context(), stream.ProducerConfig{Partitioner: stream.ManualPartitioner()}))(r)
		defer p.Close(r.Context())
		sender = p
	}
	if record.Topic == "" {
		record.Topic = events.Topic
	}
	record.Partition = partition
	return kit.Must(sender.ProduceSync(r.Context(), &record))(r)
}

func (r *rig) begin() stream.Txn {
	config := stream.ProducerConfig{TransactionalID: "upstream", Partitioner: stream.ManualPartitioner(), TransactionTimeout: 15 * time.Minute}
	p := kit.Must(r.eng.NewProducer(r.Context(), config))(r)
	return kit.Must(p.Begin(r.Context()))(r)
}

func (r *rig) ensure(topic string, config stream.TopicConfig) {
	r.Helper()
	kit.Must(r.eng.Admin().EnsureTopic(r.Context(), topic, config))(r)
}

func (r *rig) settle() {
	r.Helper()
	streamtest.WaitCaughtUp(r, r.client, r.config.Name)
}

func (r *rig) metrics() stream.ProcessorMetrics { return r.client.Metrics().Processors[r.config.Name] }

// read returns the committed records of a topic, which may be missing.
func (r *rig) read(topic string) []stream.Record {
	r.Helper()
	if _, err := r.eng.Admin().Topics(r.Context(), topic); errors.Is(err, stream.ErrUnknownTopic) {
		return nil
	}
	return streamtest.ReadAll(r, r.eng, topic)
}

func (r *rig) wantOut(want ...string) {
	r.Helper()
	streamtest.RequireValues(r, r.read(out.Topic), want...)
}

func (r *rig) endOf(topic string) int64 {
	tp := stream.TopicPartition{Topic: topic}
	return kit.Must(r.eng.Admin().EndOffsets(r.Context(), tp))(r)[tp].Offset
}

// errorHeader returns a header of a dead letter or a late record.
func errorHeader(r stream.Record, name string) string {
	for _, h := range r.Headers {
		if h.Key == "__dlq.errors."+name {
			return string(h.Value)
		}
	}
	return ""
}

// together calls fn on so many goroutines, and waits for them.
func together(count int, fn func(i int)) {
	var all sync.WaitGroup
	for i := range count {
		all.Go(func() { fn(i) })
	}
	all.Wait()
}

// clockTime prints a time of the first day.
func clockTime(t time.Time) string { return t.UTC().Format("15:04:05.999") }
