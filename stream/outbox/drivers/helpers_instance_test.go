//go:build linux

package drivers

import (
	"context"
	"errors"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/cluster"
	"github.com/runnelmq/runnel/stream/outbox"
	"github.com/runnelmq/runnel/stream/streamtest"
)

// instance is one of several processes of a world's application. It has its own connections.
type instance struct {
	w      *world
	client stream.Client
	box    *outbox.Outbox
	hook   atomic.Pointer[hook]
	relay  *relay
}

// newEngine returns a further engine with the topics of a world.
func (w *world) newEngine() *stream.Engine {
	eng := streamtest.New(w.t, streamtest.WithOptions(stream.Options{Logger: discard}))
	streamtest.CreateTopic(w.t, eng, topic, 1)
	streamtest.CreateTopic(w.t, eng, "probes", 1)
	return eng
}

// newServer makes a server the world's engine, and returns the function that connects to it.
func (w *world) newServer() (connect func() stream.Client, address string) {
	broker := streamtest.Kafka(w.t)
	w.eng = broker.Engine
	streamtest.CreateTopic(w.t, w.eng, topic, 1)
	streamtest.CreateTopic(w.t, w.eng, "probes", 1)
	return func() stream.Client {
		options := cluster.Options{Dial: broker.Dial, Logger: discard, FullQueues: true}
		client := kit.Must(cluster.Connect(w.t.Context(), []string{broker.Addr}, &options))(w.t)
		w.t.Cleanup(func() { _ = client.Close() })
		return client
	}, broker.Addr
}

// newInstance does not start the relay yet.
func (w *world) newInstance(client stream.Client) *instance {
	in := &instance{w: w, client: client}
	db := w.open(&in.hook)
	in.box = outbox.New(db, w.config)
	w.t.Cleanup(func() {
		in.stop()
		kit.Check(w.t, db.Close())
	})
	return in
}

// join starts an instance, and waits until it leads or stands by.
func (w *world) join(client stream.Client) *instance {
	in := w.newInstance(client)
	in.start()
	return in
}

func (in *instance) start() {
	in.hook.Store(nil)
	in.relay = startRelay(in.box, in.client)
	kit.Await(in.w.t, hang, "the start of a relay", func() bool { return !in.metrics().At.IsZero() })
}

func (in *instance) stop() {
	if in.relay == nil {
		return
	}
	if err := in.relay.stop(); !errors.Is(err, context.Canceled) {
		in.w.t.Errorf("the relay returned %v", err)
	}
	in.relay = nil
}

func (in *instance) cutOff() {
	in.hook.Store(new(hook(func(string, func() error) error { return errInjected })))
}

// kill stops the relay without a word to the database.
func (in *instance) kill() {
	in.cutOff()
	in.stop()
}

// dieAt lets all statements fail from the next one on that contains text. If isExecuted, that one still takes effect.
func (in *instance) dieAt(text string, isExecuted bool) {
	r := in.relay
	in.hook.Store(new(hook(func(query string, run func() error) error {
		if !strings.Contains(query, text) {
			return run()
		}
		if isExecuted {
			kit.Check(in.w.t, run())
		}
		in.cutOff()
		r.cancel()
		return errInjected
	})))
}

func (in *instance) metrics() stream.OutboxMetrics {
	return in.client.Metrics().Outboxes["runnel_outbox"]
}

func (in *instance) want(values ...string) {
	in.w.t.Helper()
	if got := valuesOf(streamtest.ReadAll(in.w.t, in.client, topic)); !slices.Equal(got, values) {
		in.w.t.Fatalf("wrong records: got %d, %.300q; want %d, %.300q", len(got), got, len(values), values)
	}
}

// deliver adds jobs, and returns how long it takes any instance to send them.
func (w *world) deliver(values ...string) time.Duration {
	w.t.Helper()
	began := time.Now()
	w.add(values...)
	kit.Await(w.t, hang, "the pending rows", func() bool { return w.count(pending) == 0 })
	return time.Since(began)
}

// atMost checks a duration in virtual time.
func (w *world) atMost(what string, got, limit time.Duration) {
	w.t.Helper()
	if w.Dialect == outbox.SQLite && got > limit {
		w.t.Errorf("%s has taken %v, want at most %v", what, got, limit)
	}
}
