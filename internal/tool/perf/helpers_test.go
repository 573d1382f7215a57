package perf

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/internal/tool/perf/workload"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/streamtest"
)

// A lab is a target in virtual time: an engine behind producers and consumers that a test can slow down and break.
type lab struct {
	*testing.T
	engine *stream.Engine
	notes  []string

	// cost is the time that each record takes a producer. Without it, a round without a rate would take no time.
	cost time.Duration
	// send gets the number of each record that is produced, from 1, and returns the records to send in its place.
	send func(n int64, r *stream.Record) []stream.Record
	// polled is called with the number of records so far, before a poll returns.
	polled func(n int64)
	// admin may replace the engine's.
	admin stream.Admin
	// maxAttempts is that of the queues.
	maxAttempts int

	sent, read atomic.Int64
}

func withLab(t *testing.T, fn func(l *lab)) {
	streamtest.Run(t, func(t *testing.T, e *stream.Engine) { fn(&lab{T: t, engine: e, admin: e.Admin()}) })
}

// workloadOf returns the workload of some words such as "rate=100".
func workloadOf(t testing.TB, words string) workload.Workload {
	t.Helper()
	w := workload.Default()
	for word := range strings.FieldsSeq(words) {
		name, value, _ := strings.Cut(word, "=")
		w = kit.Must(w.With(kit.Must(workload.Find(name))(t), value))(t)
	}
	return w
}

func (l *lab) options(words string) Options {
	return Options{
		Workload: workloadOf(l, words), Rounds: 1, Progress: func(string, int64) {},
		Notef:   func(format string, args ...any) { l.notes = append(l.notes, fmt.Sprintf(format, args...)) },
		Targets: []Target{{Name: "lab", Connect: func(context.Context, Needs) (stream.Client, error) { return labClient{l.engine, l}, nil }}},
	}
}

// try runs a plan, and checks that it leaves nothing behind.
func (l *lab) try(ctx context.Context, o Options) (*Report, error) {
	l.Helper()
	plan := kit.Must(NewPlan(o))(l)
	plan.Announce()
	rep, err := plan.Run(ctx)
	kit.Eq(l, "topics left", len(kit.Must(l.engine.Admin().Topics(l.Context()))(l)), 0)
	kit.Eq(l, "groups left", len(kit.Must(l.engine.Admin().Groups(l.Context()))(l)), 0)
	return rep, err
}

func (l *lab) run(o Options) *Report {
	l.Helper()
	return kit.Must(l.try(l.Context(), o))(l)
}

func between[T time.Duration | float64 | int64](t testing.TB, what string, got, least, most T) {
	t.Helper()
	if got < least || got > most {
		t.Errorf("%s is %v, want %v to %v", what, got, least, most)
	}
}

func copyOf(r *stream.Record) stream.Record {
	return stream.Record{Topic: r.Topic, Key: slices.Clone(r.Key), Value: slices.Clone(r.Value)}
}

type labClient struct {
	stream.Client
	lab *lab
}

func (c labClient) Close() error        { return nil }
func (c labClient) Admin() stream.Admin { return c.lab.admin }

func (c labClient) NewProducer(ctx context.Context, config stream.ProducerConfig) (stream.Producer, error) {
	p, err := c.Client.NewProducer(ctx, config)
	return &labProducer{Producer: p, lab: c.lab}, err
}

func (c labClient) NewConsumer(ctx context.Context, config stream.ConsumerConfig) (stream.Consumer, error) {
	consumer, err := c.Client.NewConsumer(ctx, config)
	return labConsumer{consumer, c.lab}, err
}

func (c labClient) NewQueue(ctx context.Context, config stream.QueueConfig) (stream.Queue, error) {
	config.MaxAttempts = c.lab.maxAttempts
	return c.Client.NewQueue(ctx, config)
}

type labProducer struct {
	stream.Producer
	lab *lab

	mu   sync.Mutex
	free time.Time // when it has paid for all records so far
}

// replace takes the time of a record, and returns what is to be sent.
func (p *labProducer) replace(r *stream.Record) []stream.Record {
	p.mu.Lock()
	if now := time.Now(); p.free.Before(now) {
		p.free = now
	}
	p.free = p.free.Add(p.lab.cost)
	wait := time.Until(p.free)
	p.mu.Unlock()
	time.Sleep(wait)
	n := p.lab.sent.Add(1)
	if p.lab.send == nil {
		return []stream.Record{*r}
	}
	return p.lab.send(n, r)
}

func (p *labProducer) Produce(ctx context.Context, r *stream.Record, done func(stream.Receipt, error)) {
	records := p.replace(r)
	if len(records) == 0 {
		done(stream.Receipt{}, nil)
	}
	for i := range records {
		p.Producer.Produce(ctx, &records[i], done)
		done = nil
	}
}

func (p *labProducer) ProduceSync(ctx context.Context, r *stream.Record) (stream.Receipt, error) {
	results, err := p.Producer.ProduceAll(ctx, p.replace(r), nil)
	if len(results) == 0 {
		return stream.Receipt{}, err
	}
	return results[0].Receipt, err
}

type labConsumer struct {
	stream.Consumer
	lab *lab
}

func (c labConsumer) Poll(ctx context.Context, most int) ([]stream.Record, error) {
	records, err := c.Consumer.Poll(ctx, most)
	n := c.lab.read.Add(int64(len(records)))
	if c.lab.polled != nil && len(records) > 0 {
		c.lab.polled(n)
	}
	return records, err
}
