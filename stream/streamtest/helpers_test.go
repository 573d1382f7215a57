package streamtest_test

import (
	"context"
	"fmt"
	"runtime"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/streamtest"
)

// fixture is an engine with the topics "in" and "out". Its group "g" and its queue "q" read "in".
type fixture struct {
	*testing.T
	ctx context.Context
	eng *stream.Engine
}

var in0 = stream.TopicPartition{Topic: "in"}

func newFixture(t *testing.T, eng *stream.Engine) *fixture {
	streamtest.CreateTopic(t, eng, "in", 1)
	streamtest.CreateTopic(t, eng, "out", 1)
	return &fixture{t, t.Context(), eng}
}

// noBackgroundSync keeps real time from deciding what is durable.
var noBackgroundSync = streamtest.WithOptions(stream.Options{SyncInterval: 1 << 50})

func virtually(t *testing.T, fn func(f *fixture)) {
	streamtest.Run(t, func(t *testing.T, eng *stream.Engine) { fn(newFixture(t, eng)) }, noBackgroundSync)
}

// inBothTimes runs fn in real and in virtual time, in parallel.
func inBothTimes(t *testing.T, fn func(f *fixture)) {
	t.Run("real", func(t *testing.T) {
		t.Parallel()
		fn(newFixture(t, streamtest.New(t, noBackgroundSync)))
	})
	t.Run("virtual", func(t *testing.T) {
		t.Parallel()
		virtually(t, fn)
	})
}

func (f *fixture) ok(err error) {
	f.Helper()
	kit.Check(f, err)
}

func errorOf[T any](_ T, err error) error { return err }

func (f *fixture) producer(c stream.ProducerConfig) stream.Producer {
	return kit.Must(f.eng.NewProducer(f.ctx, c))(f)
}

func (f *fixture) send(p stream.Sender, topic, value string) error {
	return errorOf(p.ProduceSync(f.ctx, &stream.Record{Topic: topic, Value: []byte(value)}))
}

// begin returns an open transaction with one record.
func (f *fixture) begin(topic, value string) stream.Txn {
	tx := kit.Must(f.producer(stream.ProducerConfig{TransactionalID: "tx"}).Begin(f.ctx))(f)
	f.ok(f.send(tx, topic, value))
	return tx
}

func (f *fixture) consumer(c stream.ConsumerConfig) stream.Consumer {
	c.Group, c.Topics, c.Reset = "g", append(c.Topics, "in"), stream.ResetEarliest
	return kit.Must(f.eng.NewConsumer(f.ctx, c))(f)
}

func (f *fixture) member() stream.Consumer {
	return f.consumer(stream.ConsumerConfig{ManualCommit: true, MaxWait: -1})
}

func (f *fixture) queue() stream.Queue {
	return kit.Must(f.eng.NewQueue(f.ctx, stream.QueueConfig{Group: "q", Topics: []string{"in"}}))(f)
}

func (f *fixture) polls(c stream.Consumer, want ...string) {
	f.Helper()
	streamtest.RequireValues(f, kit.Must(c.Poll(f.ctx, 0))(f), want...)
}

func (f *fixture) holds(topic string, want ...string) {
	f.Helper()
	streamtest.RequireValues(f, streamtest.ReadAll(f, f.eng, topic), want...)
}

func (f *fixture) stateIs(want stream.PartitionState) {
	f.Helper()
	kit.Eq(f, "state", kit.Must(f.eng.Admin().Health(f.ctx, in0))(f)[0].State, want)
}

// failureTrap keeps the failures of a test.
type failureTrap struct {
	testing.TB
	text atomic.Value
}

func (f *failureTrap) Failed() bool { return f.text.Load() != nil }

func (f *failureTrap) Errorf(format string, args ...any) {
	old, _ := f.text.Load().(string)
	f.text.Store(old + fmt.Sprintf(format, args...))
}

func (f *failureTrap) Fatalf(format string, args ...any) {
	f.Errorf(format, args...)
	runtime.Goexit()
}

// failsWith checks that fn fails its test with a message that contains want.
func failsWith(t testing.TB, want string, fn func(t testing.TB)) {
	t.Helper()
	trap, done := &failureTrap{TB: t}, make(chan struct{})
	go func() {
		defer close(done)
		fn(trap)
	}()
	<-done
	if got, _ := trap.text.Load().(string); !strings.Contains(got, want) {
		t.Fatalf("got the failure\n%s\nwant\n%s", got, want)
	}
}
