package cluster_test

import (
	"context"
	"runtime"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
)

// inVirtualTime is everywhere without Kafka, for scenarios that wait for minutes or measure time.
func inVirtualTime(t *testing.T, s scenario) {
	everywhere(t, func(t *testing.T, c stream.Client, dial func() stream.Client) {
		if on(t, "kafka") {
			t.Skip("needs virtual time")
		}
		s(t, c, dial)
	})
}

func shortContext(t *testing.T) context.Context {
	ctx, cancel := context.WithTimeout(t.Context(), time.Second)
	t.Cleanup(cancel)
	return ctx
}

// hooks is a listener and an interceptor that calls a function at one place.
type hooks struct {
	place string
	fn    func()
}

func (h hooks) at(place string) {
	if place == h.place {
		h.fn()
	}
}

func (h hooks) Assigned([]stream.TopicPartition)        { h.at("Assigned") }
func (h hooks) Revoked([]stream.TopicPartition)         { h.at("Revoked") }
func (h hooks) Lost([]stream.TopicPartition)            { h.at("Lost") }
func (h hooks) OnConsume([]stream.Record)               { h.at("OnConsume") }
func (h hooks) OnCommit(stream.Offsets)                 { h.at("OnCommit") }
func (h hooks) OnSend(*stream.Record)                   { h.at("OnSend") }
func (h hooks) OnAcknowledgement(stream.Receipt, error) { h.at("OnAcknowledgement") }

var callbackPlaces = []string{
	"OnSend", "OnAcknowledgement", "callback", "callback in a transaction",
	"Assigned", "Revoked", "OnConsume", "OnCommit", "CommitAsync",
}

// callbackProgram is a producer and a consumer whose callbacks call a function once, at one place.
type callbackProgram struct {
	client   stream.Client
	producer stream.Producer
	consumer stream.Consumer
	reached  chan struct{} // closed when the function begins
	returned chan struct{} // closed when it has ended
}

// startCallbackProgram returns when fn has begun.
func startCallbackProgram(t *testing.T, c stream.Client, place string, fn func(*callbackProgram)) *callbackProgram {
	p := &callbackProgram{client: c, reached: make(chan struct{}), returned: make(chan struct{})}
	var used atomic.Bool
	h := hooks{place, func() {
		if !used.Swap(true) {
			close(p.reached)
			defer close(p.returned)
			fn(p)
		}
	}}
	create(t, c, "t", 1)
	fill(t, c, tp("t", 0), 0, 3)
	config := stream.ProducerConfig{Interceptors: []stream.ProducerInterceptor{h}}
	if place == "callback in a transaction" {
		config.TransactionalID = "tx"
	}
	p.producer = newProducer(t, c, config)
	p.consumer = newConsumer(t, c, stream.ConsumerConfig{
		Group: "g", Topics: []string{"t"}, Reset: stream.ResetEarliest, CommitInterval: time.Second,
		Listener: h, Interceptors: []stream.ConsumerInterceptor{h},
	})
	go p.run(t.Context(), h)
	kit.Returns(t, hang, "the program", func() { <-p.reached })
	return p
}

// run passes all places. It ignores errors, since the function may close anything.
func (p *callbackProgram) run(ctx context.Context, h hooks) {
	record := &stream.Record{Topic: "t"}
	if tx, err := p.producer.Begin(ctx); err == nil {
		tx.Produce(ctx, record, func(stream.Receipt, error) { h.at("callback in a transaction") })
		_ = tx.Commit(ctx)
		return
	}
	p.producer.Produce(ctx, record, func(stream.Receipt, error) { h.at("callback") })
	for {
		if rs, err := p.consumer.Poll(ctx, 1); len(rs) > 0 || err != nil {
			break
		}
	}
	p.consumer.CommitAsync(nil, func(stream.Offsets, error) { h.at("CommitAsync") })
	if h.place == "Revoked" {
		_ = p.consumer.Unsubscribe()
	}
}

func atEachCallbackPlace(t *testing.T, s func(t *testing.T, c stream.Client, place string)) {
	for _, place := range callbackPlaces {
		t.Run(place, func(t *testing.T) {
			inVirtualTime(t, func(t *testing.T, c stream.Client, _ func() stream.Client) { s(t, c, place) })
		})
	}
}

// closeLimit is more than the time that a client gives its producers and consumers, taken together.
const closeLimit = 70 * time.Second

// While a callback blocks, every other call returns within its limit (F17).
func TestBlockedCallbackHoldsUpNoCall(t *testing.T) {
	kit.Slow(t)
	atEachCallbackPlace(t, func(t *testing.T, c stream.Client, place string) {
		p := startCallbackProgram(t, c, place, func(*callbackProgram) { <-t.Context().Done() })
		const limit = 5 * time.Second
		for range 5 { // some of them come when an automatic commit is due
			kit.Returns(t, limit, "Poll", func() { _, _ = p.consumer.Poll(context.Background(), 1) })
		}
		kit.Returns(t, limit, "Commit", func() { _ = p.consumer.Commit(shortContext(t)) })
		kit.Returns(t, 6*time.Minute, "Subscribe", func() { _ = p.consumer.Subscribe("t") })
		kit.Returns(t, 6*time.Minute, "Unsubscribe", func() { _ = p.consumer.Unsubscribe() })
		kit.Returns(t, limit, "Flush", func() { _ = p.producer.Flush(shortContext(t)) })
		kit.Returns(t, limit, "Producer.Close", func() { _ = p.producer.Close(shortContext(t)) })
		kit.Returns(t, limit, "Consumer.Close", func() { _ = p.consumer.Close(shortContext(t)) })
	})
}

// A client closes within its timeout while a callback blocks, even one that Close itself has called (F17).
func TestBlockedCallbackHoldsUpNoClose(t *testing.T) {
	atEachCallbackPlace(t, func(t *testing.T, c stream.Client, place string) {
		startCallbackProgram(t, c, place, func(*callbackProgram) { <-t.Context().Done() })
		kit.Returns(t, closeLimit, "Close", func() { _ = c.Close() })
	})
	t.Run("Revoked in Close", func(t *testing.T) {
		inVirtualTime(t, func(t *testing.T, c stream.Client, _ func() stream.Client) {
			create(t, c, "t", 1)
			fill(t, c, tp("t", 0), 0, 1)
			gather(t, newConsumer(t, c, stream.ConsumerConfig{
				Group: "g", Topics: []string{"t"}, Reset: stream.ResetEarliest,
				Listener: hooks{"Revoked", func() { <-t.Context().Done() }},
			}), 1)
			var err error
			kit.Returns(t, closeLimit, "Close", func() { err = c.Close() })
			kit.ErrorOf(t, "Close", err, stream.ErrTimeout)
		})
	})
}

// A callback can close anything, or end its goroutine, and waits for no timeout (F17).
func TestCallbackThatClosesOrExits(t *testing.T) {
	kit.Slow(t)
	ctx := context.Background()
	for name, act := range map[string]func(*callbackProgram){
		"Flush":          func(p *callbackProgram) { _ = p.producer.Flush(ctx) },
		"Producer.Close": func(p *callbackProgram) { _ = p.producer.Close(ctx) },
		"Consumer.Close": func(p *callbackProgram) { _ = p.consumer.Close(ctx) },
		"Client.Close":   func(p *callbackProgram) { _ = p.client.Close() },
		"Goexit":         func(*callbackProgram) { runtime.Goexit() },
	} {
		t.Run(name, func(t *testing.T) {
			atEachCallbackPlace(t, func(t *testing.T, c stream.Client, place string) {
				p := startCallbackProgram(t, c, place, act)
				kit.Returns(t, 10*time.Second, "the callback", func() { <-p.returned })
				kit.Returns(t, 10*time.Second, "Close", func() { _ = c.Close() })
			})
		})
	}
}

// A Close in a callback takes effect: the producer writes what it has, takes no more, and runs the other callbacks.
func TestProducerClosedByItsCallback(t *testing.T) {
	everywhere(t, func(t *testing.T, c stream.Client, _ func() stream.Client) {
		create(t, c, "t", 1)
		p := newProducer(t, c, stream.ProducerConfig{})
		var callbacks sync.WaitGroup
		var closeErr, flushErr error
		produced := make(chan struct{})
		callbacks.Add(10)
		for i := range 10 {
			p.Produce(t.Context(), &stream.Record{Topic: "t"}, func(stream.Receipt, error) {
				defer callbacks.Done()
				if i == 0 {
					<-produced
					flushErr = p.Flush(context.Background())
					closeErr = p.Close(context.Background())
				}
			})
		}
		close(produced)
		kit.Returns(t, hang, "the callbacks", callbacks.Wait)
		kit.ErrorOf(t, "Flush", flushErr, stream.ErrUnsupported)
		kit.Check(t, closeErr)
		_, err := p.ProduceSync(t.Context(), &stream.Record{Topic: "t"})
		kit.ErrorOf(t, "a later record", err, stream.ErrClosed)
		kit.Eq(t, "records", len(drain(t, c, stream.ReadUncommitted, tp("t", 0))), 10)
	})
}
