package crash

import (
	"context"
	"fmt"
	"log/slog"
	"maps"
	"math/rand/v2"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/runnelmq/runnel/internal/test/backendtest"
	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/cluster"
	"github.com/runnelmq/runnel/stream/cron"
	"github.com/runnelmq/runnel/stream/job"
	"github.com/runnelmq/runnel/stream/state"
	"github.com/runnelmq/runnel/stream/streamtest"
)

// A crowd of loops keeps a bound full, while its reader makes room at a steady pace. Each other kind of producer still gets records
// through in every period, and the backlog stays near the bound (C9). The outbox needs a database, so TestRelayGetsItsTurn has it.
func TestTurnsAsAModel(t *testing.T) {
	for _, c := range []struct {
		kind  backendtest.Kind
		bound string
	}{
		{backendtest.Engine, "MaxBacklogBytes"}, {backendtest.Engine, "MaxOpenJobs"}, {backendtest.Engine, "MaxWait"},
		{backendtest.Worker, "MaxBacklogBytes"}, {backendtest.Worker, "MaxOpenJobs"}, {backendtest.Elected, "MaxOpenJobs"},
	} {
		t.Run(fmt.Sprint(c.kind, "/", c.bound), func(t *testing.T) {
			if c.kind == backendtest.Elected {
				kit.Slow(t)
			}
			kit.EachSeed(t, kit.Rounds(1, 30), func(t *testing.T, r *rand.Rand) {
				synctest.Test(t, func(t *testing.T) {
					w := newTurnWorld(t, r, c.kind)
					defer w.stop()
					w.startReader(c.bound)
					w.startCrowd([]int{1, 10, 100}[r.IntN(3)])
					w.startProducers()
					time.Sleep(turnPeriod) // for the elections
					w.checkPeriod()
					w.checkPeriod()
				})
			})
		})
	}
}

const (
	turnPace   = 100 * time.Millisecond // of the reader
	turnPeriod = 40 * time.Second       // enough to go through a line of 100 more than twice
	turnLimit  = 5                      // records
	turnSlack  = 50                     // a load of each producer
)

// turnWorld is one bound with its reader and its producers. The value of a record is the name of its producer.
type turnWorld struct {
	*testing.T
	r       *rand.Rand
	ctx     context.Context
	cancel  context.CancelFunc
	running sync.WaitGroup

	server  *streamtest.KafkaBroker // or nil
	clients []stream.Client         // the reader has the first
	jobs    *job.Queue              // nil for a topic's bound
	names   []string

	mu   sync.Mutex
	read map[string]int // in this period
}

func newTurnWorld(t *testing.T, r *rand.Rand, kind backendtest.Kind) *turnWorld {
	w := &turnWorld{T: t, r: r, read: map[string]int{}}
	w.ctx, w.cancel = context.WithCancel(t.Context())
	options := stream.Options{Logger: slog.New(slog.DiscardHandler)}
	switch kind {
	case backendtest.Engine:
		w.clients = append(w.clients, streamtest.New(t, streamtest.WithOptions(options)))
	case backendtest.Worker:
		w.server = streamtest.Kafka(t, streamtest.WithOptions(options))
		w.clients = append(w.clients, w.server.Engine)
		for range 2 {
			c := kit.Must(cluster.Connect(w.ctx, []string{w.server.Addr}, w.clientOptions()))(t)
			t.Cleanup(func() { _ = c.Close() })
			w.clients = append(w.clients, c)
		}
	default:
		w.clients = append(w.clients, backendtest.NewCluster(t, kind, &options).Start())
	}
	return w
}

func (w *turnWorld) clientOptions() *cluster.Options {
	return &cluster.Options{Dial: w.server.Dial, FullQueues: true, Logger: slog.New(slog.DiscardHandler)}
}

func (w *turnWorld) stop() {
	w.cancel()
	w.running.Wait()
	if w.jobs != nil {
		_ = w.jobs.Close(w.Context())
	}
}

// keep runs a function that must last until the end.
func (w *turnWorld) keep(name string, run func() error) {
	w.running.Go(func() {
		err := run()
		if w.ctx.Err() == nil {
			w.Errorf("%s has ended: %v", name, err)
		}
	})
}

func (w *turnWorld) repeat(name string, pause time.Duration, call func() error) {
	w.keep(name, func() (err error) {
		for err == nil && kit.Pause(w.ctx, pause) {
			err = call()
		}
		return err
	})
}

func (w *turnWorld) handle(r *stream.Record) {
	w.mu.Lock()
	w.read[string(r.Value)]++
	w.mu.Unlock()
	time.Sleep(turnPace)
}

func (w *turnWorld) startReader(bound string) {
	c := w.clients[0]
	if bound == "MaxBacklogBytes" {
		kit.Check(w, c.Admin().CreateTopic(w.ctx, boundTopic, stream.TopicConfig{MaxBacklogBytes: turnLimit * 80}))
		config := stream.ProcessConfig{
			Producer: stream.ProducerConfig{TransactionalID: "reader"}, MaxRecords: 1,
			Consumer: stream.ConsumerConfig{Group: "reader", Topics: []string{boundTopic}, Reset: stream.ResetEarliest},
		}
		w.keep("the reader", func() error {
			return c.Process(w.ctx, config, func(_ context.Context, _ stream.Txn, rs []stream.Record) error {
				w.handle(&rs[0])
				return nil
			})
		})
		return
	}

	config := stream.QueueConfig{Group: boundTopic, Topics: []string{boundTopic}, Workers: 1, MaxOpenJobs: turnLimit}
	if bound == "MaxWait" {
		config.MaxOpenJobs = 2 * turnLimit // for the first burst
		config.MaxWait = turnLimit * turnPace
	}
	kit.Check(w, c.Admin().CreateTopic(w.ctx, boundTopic, stream.TopicConfig{}))
	q := kit.Must(c.NewQueue(w.ctx, config))(w)
	w.keep("the reader", func() error {
		return q.Run(w.ctx, func(_ context.Context, d *stream.Delivery) error {
			w.handle(&d.Record)
			return nil
		})
	})
	w.jobs = kit.Must(job.Open(w.ctx, w.anyClient(), job.Config{Name: boundTopic, Queue: config}))(w)
}

func (w *turnWorld) anyClient() stream.Client { return w.clients[w.r.IntN(len(w.clients))] }

func turnRecord(name string) *stream.Record {
	return &stream.Record{Topic: boundTopic, Value: []byte(name)}
}

// startCrowd runs the loops in the first client, where they are nearest to the room.
func (w *turnWorld) startCrowd(loops int) {
	w.Logf("a crowd of %d", loops)
	p := kit.Must(w.clients[0].NewProducer(w.ctx, stream.ProducerConfig{}))(w)
	for range loops {
		w.repeat("the crowd", time.Millisecond, func() error {
			_, err := p.ProduceSync(w.ctx, turnRecord("crowd"))
			return err
		})
	}
}

func (w *turnWorld) startProducers() {
	starts := map[string]func(name string, c stream.Client){
		"call": w.startCalls, "cron": w.startCron, "scheduler": w.startScheduler, "Process": w.startProcess, "processor": w.startProcessor,
	}
	if w.jobs != nil {
		starts["Enqueue"] = w.startEnqueue
		starts["SendOrStart"] = w.startMail
	}
	if w.server != nil {
		starts["forwarder"] = w.startForwarder
		starts["franz-go"] = w.startKafkaClient
	}
	w.names = slices.Sorted(maps.Keys(starts))
	for _, name := range w.names {
		starts[name](name, w.anyClient())
	}
}

func (w *turnWorld) startCalls(name string, c stream.Client) {
	p := kit.Must(c.NewProducer(w.ctx, stream.ProducerConfig{}))(w)
	w.repeat(name, time.Second, func() error {
		_, err := p.ProduceSync(w.ctx, turnRecord(name))
		return err
	})
}

func (w *turnWorld) startEnqueue(name string, c stream.Client) {
	p := kit.Must(c.NewProducer(w.ctx, stream.ProducerConfig{}))(w)
	w.repeat(name, time.Second, func() error {
		_, err := stream.JobsOf(c, boundTopic).Enqueue(w.ctx, p, turnRecord(name))
		return err
	})
}

func (w *turnWorld) startMail(name string, _ stream.Client) {
	sent := 0
	w.repeat(name, time.Millisecond, func() error {
		sent++
		start := turnRecord(name)
		start.Headers = []stream.Header{stream.JobID(fmt.Sprint(sent))}
		return job.SendOrStart(w.ctx, w.jobs, *start, "box", "", 1)
	})
}

func turnJob(name string) cron.Job {
	return cron.Job{Name: name, Schedule: "@every 5s", Topic: boundTopic, Value: []byte(name)}
}

func (w *turnWorld) startCron(name string, c stream.Client) {
	w.keep(name, func() error {
		return cron.Run(w.ctx, c, cron.Config{Jobs: []cron.Job{turnJob(name)}, Logger: slog.New(slog.DiscardHandler)})
	})
}

func (w *turnWorld) startScheduler(name string, c stream.Client) {
	s := kit.Must(cron.Open(w.ctx, c, cron.SchedulerConfig{Logger: slog.New(slog.DiscardHandler)}))(w)
	kit.Check(w, s.Set(w.ctx, turnJob(name)))
	w.keep(name, func() error {
		defer s.Close(w.Context())
		return s.Run(w.ctx)
	})
}

// feed creates a topic, and keeps sending records to it.
func (w *turnWorld) feed(c stream.Client, topic, value string) {
	kit.Check(w, c.Admin().CreateTopic(w.ctx, topic, stream.TopicConfig{}))
	p := kit.Must(c.NewProducer(w.ctx, stream.ProducerConfig{}))(w)
	w.repeat("the input of "+topic, 5*time.Second, func() error {
		_, err := p.ProduceSync(w.ctx, &stream.Record{Topic: topic, Value: []byte(value)})
		return err
	})
}

func (w *turnWorld) startProcess(name string, c stream.Client) {
	w.feed(c, name, name)
	config := stream.ProcessConfig{
		Producer: stream.ProducerConfig{TransactionalID: name},
		Consumer: stream.ConsumerConfig{Group: name, Topics: []string{name}, Reset: stream.ResetEarliest},
	}
	w.keep(name, func() error {
		return c.Process(w.ctx, config, func(ctx context.Context, tx stream.Txn, _ []stream.Record) error {
			tx.Produce(ctx, turnRecord(name), nil)
			return nil
		})
	})
}

func (w *turnWorld) startProcessor(name string, c stream.Client) {
	w.feed(c, name, "1")
	p := kit.Must(state.New(c, state.Config{Name: name, Dir: w.TempDir(), Logger: slog.New(slog.DiscardHandler)}))(w)
	output := state.Output[string]{Topic: boundTopic, Codec: stream.StringCodec()}
	state.Input[int]{Topic: name}.Handle(p, func(_ context.Context, tx *state.Tx, _ state.Record[int]) error {
		output.Produce(tx, "", name)
		return nil
	})
	w.keep(name, func() error { return p.Run(w.ctx) })
}

func (w *turnWorld) startForwarder(name string, _ stream.Client) {
	device := streamtest.New(w)
	w.feed(device, boundTopic, name)
	options := cluster.ForwardOptions{Topics: []string{boundTopic}, Client: w.clientOptions(), Logger: slog.New(slog.DiscardHandler)}
	w.keep(name, func() error { return cluster.Forward(w.ctx, device, []string{w.server.Addr}, options) })
}

func (w *turnWorld) startKafkaClient(name string, _ stream.Client) {
	c := kit.Must(kgo.NewClient(kgo.SeedBrokers(w.server.Addr), kgo.Dialer(w.server.Dial)))(w)
	context.AfterFunc(w.ctx, c.Close)
	w.repeat(name, time.Second, func() error {
		return c.ProduceSync(w.ctx, &kgo.Record{Topic: boundTopic, Value: []byte(name)}).FirstErr()
	})
}

// checkPeriod lets a period pass.
func (w *turnWorld) checkPeriod() {
	w.mu.Lock()
	clear(w.read)
	w.mu.Unlock()
	time.Sleep(turnPeriod)
	w.mu.Lock()
	read := maps.Clone(w.read)
	w.mu.Unlock()

	w.Logf("read: %v", read)
	total := 0
	for _, name := range append(w.names, "crowd") {
		total += read[name]
		if read[name] == 0 {
			w.Errorf("%s has got no room", name)
		}
	}
	if capacity := int(turnPeriod / turnPace); total < capacity*3/4 {
		w.Errorf("the reader has got %d records, and had time for %d", total, capacity)
	}
	if w.jobs == nil {
		return
	}
	ready := 0
	for _, err := range stream.JobsOf(w.clients[0], boundTopic).List(w.ctx, stream.JobFilter{States: []stream.JobState{stream.JobReady}}) {
		kit.Check(w, err)
		ready++
	}
	w.Logf("ready: %d", ready)
	if ready > turnLimit+turnSlack {
		w.Errorf("%d jobs are ready", ready)
	}
}
