package streamtest_test

import (
	"context"
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/cluster"
	"github.com/runnelmq/runnel/stream/streamtest"
)

// innerTest is a test that ends when it is told to, and keeps its errors.
type innerTest struct {
	testing.TB
	cleanups []func()
	errors   []string
}

func (t *innerTest) Cleanup(f func()) { t.cleanups = append(t.cleanups, f) }

func (t *innerTest) Errorf(format string, args ...any) {
	t.errors = append(t.errors, fmt.Sprintf(format, args...))
}

// requireVerdicts checks that a fault fails its test unless it fires or is lifted. set returns the functions that do either.
func requireVerdicts(t *testing.T, name string, set func(t *testing.T, inner testing.TB) (fire, lift func())) {
	for _, fate := range []string{"left", "fired", "lifted"} {
		t.Run(name+"/"+fate, func(t *testing.T) {
			streamtest.Run(t, func(t *testing.T, _ *stream.Engine) {
				inner := &innerTest{TB: t}
				fire, lift := set(t, inner)
				map[string]func(){"left": func() {}, "fired": fire, "lifted": lift}[fate]()
				for _, cleanup := range slices.Backward(inner.cleanups) {
					cleanup()
				}
				if fate != "left" {
					kit.Eq(t, "errors", inner.errors, nil)
					return
				}
				kit.Eq(t, "errors", len(inner.errors), 1)
				kit.Contains(t, inner.errors[0], name, "has never fired")
			})
		})
	}
}

// faultCase is a fault on an engine whose topic "a" has a record.
type faultCase struct {
	name    string
	options stream.Options
	set     func(t testing.TB, eng *stream.Engine) (lift func())
	fire    func(t *testing.T, eng *stream.Engine)
}

func (c faultCase) run(t *testing.T) {
	requireVerdicts(t, c.name, func(t *testing.T, inner testing.TB) (fire, lift func()) {
		eng := streamtest.New(t, streamtest.WithOptions(c.options))
		streamtest.Produce(t, eng, "a", "1")
		lift = c.set(inner, eng)
		return func() {
			c.fire(t, eng)
			streamtest.Restart(t, eng) // the next engine knows nothing of the fault's past
		}, lift
	})
}

// tryToProduce sends a record to the topic "a", whatever comes of it. The record needs more than its segment has reserved.
func tryToProduce(t *testing.T, eng *stream.Engine) {
	p := kit.Must(eng.NewProducer(t.Context(), stream.ProducerConfig{}))(t)
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	_, _ = p.ProduceSync(ctx, &stream.Record{Topic: "a", Value: make([]byte, 200<<10)})
}

func tryToCommit(t *testing.T, eng *stream.Engine) {
	p := kit.Must(eng.NewProducer(t.Context(), stream.ProducerConfig{TransactionalID: "id"}))(t)
	txn, err := p.Begin(t.Context())
	if err == nil {
		_, _ = txn.ProduceSync(t.Context(), &stream.Record{Topic: "a"})
		_ = txn.Commit(t.Context())
	}
}

func TestFaultThatNeverFiresFailsItsTest(t *testing.T) {
	onTopic := func(set func(testing.TB, *stream.Engine, string) func()) func(testing.TB, *stream.Engine) func() {
		return func(t testing.TB, eng *stream.Engine) func() { return set(t, eng, "a") }
	}
	for _, c := range []faultCase{
		{name: "FailNextCommit", set: streamtest.FailNextCommit, fire: tryToCommit},
		{name: "FenceNextTxn", set: streamtest.FenceNextTxn, fire: tryToCommit},
		{name: "UnknownNextCommit", fire: tryToCommit, set: func(t testing.TB, eng *stream.Engine) func() {
			return streamtest.UnknownNextCommit(t, eng, true)
		}},
		{name: "FillDisk", set: streamtest.FillDisk, fire: tryToProduce},
		{name: "FillDisk", set: streamtest.FillDisk, fire: tryToProduce, options: stream.Options{MinFree: 1 << 20}},
		{name: "FillTopic", set: onTopic(streamtest.FillTopic), fire: tryToProduce},
		{name: "FailNextSync", set: onTopic(streamtest.FailNextSync), fire: tryToProduce},
		{name: "UnknownNextWrite", fire: tryToProduce, set: func(t testing.TB, eng *stream.Engine) func() {
			return streamtest.UnknownNextWrite(t, eng, "a", true)
		}},
		{name: "SlowRecord", fire: tryToProduce, set: func(t testing.TB, eng *stream.Engine) func() {
			return streamtest.SlowRecord(t, eng, "a", 1, time.Second)
		}},
		{name: "SlowNextSync", fire: tryToProduce, set: func(t testing.TB, eng *stream.Engine) func() {
			return streamtest.SlowNextSync(t, eng, "a", time.Second)
		}},
		{name: "FailMetadata", set: streamtest.FailMetadata, fire: func(t *testing.T, eng *stream.Engine) {
			kit.Is(t, eng.Admin().CreateTopic(t.Context(), "b", stream.TopicConfig{}), stream.ErrMetaFailed)
		}},
		{
			name: "FlipBit",
			set:  func(t testing.TB, eng *stream.Engine) func() { return streamtest.FlipBit(t, eng, "a", 0, 0) },
			fire: func(t *testing.T, eng *stream.Engine) {
				config := stream.ConsumerConfig{Topics: []string{"a"}, Reset: stream.ResetEarliest}
				_, err := kit.Must(eng.NewConsumer(t.Context(), config))(t).Poll(t.Context(), 1)
				kit.Is(t, err, stream.ErrCorrupt)
			},
		},
	} {
		c.run(t)
	}
}

func TestHookThatNeverAppliesFailsItsTest(t *testing.T) {
	once := streamtest.Match{Kind: "Produce", Topic: "a", Times: 1}
	for _, add := range []func(testing.TB, *streamtest.KafkaBroker) *streamtest.Hook{
		func(t testing.TB, k *streamtest.KafkaBroker) *streamtest.Hook {
			return k.Refuse(t, once, "NOT_ENOUGH_REPLICAS")
		},
		func(t testing.TB, k *streamtest.KafkaBroker) *streamtest.Hook { return k.Delay(t, once, time.Second) },
		func(t testing.TB, k *streamtest.KafkaBroker) *streamtest.Hook { return k.LoseRequest(t, once) },
		func(t testing.TB, k *streamtest.KafkaBroker) *streamtest.Hook { return k.LoseResponse(t, once) },
	} {
		requireVerdicts(t, "the hook for Produce requests", func(t *testing.T, inner testing.TB) (fire, lift func()) {
			k := streamtest.Kafka(t)
			k.Watch(inner, streamtest.Match{Kind: "EndTxn"}) // it may show that no request comes
			return func() {
				client := kit.Must(cluster.Connect(t.Context(), []string{k.Addr}, &cluster.Options{Dial: k.Dial}))(t)
				streamtest.Produce(t, client, "a", "1")
				kit.Check(t, client.Close())
			}, add(inner, k).Remove
		})
	}
}
