package cluster_test

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/cluster"
	"github.com/runnelmq/runnel/stream/streamtest"
)

func endedContext() context.Context {
	ctx, end := context.WithCancel(context.Background())
	end()
	return ctx
}

// A client's first record for a topic needs metadata, and is stored although the context of its Produce has ended.
func TestFirstRecordOutlivesItsContext(t *testing.T) {
	everywhere(t, func(t *testing.T, c stream.Client, dial func() stream.Client) {
		create(t, c, "t", 1)
		p := newProducer(t, dial(), stream.ProducerConfig{})
		p.Produce(endedContext(), &stream.Record{Topic: "t", Value: []byte("0")}, nil)
		kit.Check(t, p.Close(t.Context()))
		kit.Eq(t, "values", values(drain(t, c, stream.ReadCommitted, tp("t", 0))), numbers(0, 1))
	})
}

// In an outage, only the first call of Produce outlasts its context.
func TestProduceInAnOutageEndsWithItsContext(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := streamtest.Kafka(t)
		p := newProducer(t, connect(t, []string{b.Addr}, cluster.Options{Dial: b.Dial}), stream.ProducerConfig{})
		kit.Check(t, b.Engine.Close())
		began := time.Now()
		for range 100 {
			p.Produce(endedContext(), &stream.Record{Topic: "t"}, nil)
		}
		kit.Eq(t, "the wait", time.Since(began), time.Second)
		kit.Says(t, p.Flush(t.Context()), context.Canceled, "100 records")
	})
}

// A program that never calls Flush still hears that its records fail, once.
func TestFailureWithoutACallbackIsLogged(t *testing.T) {
	observed(t, stream.Options{}, func(t *testing.T, c stream.Client, o *observer) {
		p := newProducer(t, c, stream.ProducerConfig{})
		for range 3 {
			p.Produce(t.Context(), &stream.Record{Topic: "mistyped"}, nil)
		}
		synctest.Wait()
		kit.Eq(t, "lines in "+o.String(), o.Count("a record without a callback has failed"), 1)
		kit.Is(t, p.Close(t.Context()), stream.ErrUnknownTopic)
	})
}
