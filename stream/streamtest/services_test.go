package streamtest_test

import (
	"context"
	"crypto/sha256"
	"fmt"
	"log/slog"
	"runtime"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/cluster"
	"github.com/runnelmq/runnel/stream/streamtest"
)

type serviceFunc = func(context.Context) error

// latest is a group with the default Reset that reads "in".
func latest(group string) stream.ConsumerConfig {
	return stream.ConsumerConfig{Group: group, Reset: stream.ResetLatest, Topics: []string{"in"}, CommitInterval: time.Millisecond, MaxWait: 10 * time.Millisecond}
}

// copyLoop copies what a consumer reads to the topic "out".
func copyLoop(c stream.Client, config stream.ConsumerConfig) serviceFunc {
	return func(ctx context.Context) error {
		p, err := c.NewProducer(ctx, stream.ProducerConfig{})
		if err != nil {
			return err
		}
		consumer, err := c.NewConsumer(ctx, config)
		if err != nil {
			return err
		}
		for r, err := range consumer.Records(ctx) {
			if err == nil {
				_, err = p.ProduceSync(ctx, &stream.Record{Topic: "out", Value: r.Value})
			}
			if err != nil {
				return err
			}
		}
		return nil
	}
}

// copyServices return a service that copies "in" to "out" as a group with the default Reset.
var copyServices = map[string]func(c stream.Client, group string) serviceFunc{
	"a loop": func(c stream.Client, group string) serviceFunc { return copyLoop(c, latest(group)) },
	"a listener": func(c stream.Client, group string) serviceFunc {
		config := latest(group)
		config.Listener = &rebalanceLog{}
		return copyLoop(c, config)
	},
	"Process": func(c stream.Client, group string) serviceFunc {
		config := stream.ProcessConfig{Producer: stream.ProducerConfig{TransactionalID: group}, Consumer: latest(group)}
		return func(ctx context.Context) error {
			return c.Process(ctx, config, func(ctx context.Context, tx stream.Txn, rs []stream.Record) error {
				for _, r := range rs {
					tx.Produce(ctx, &stream.Record{Topic: "out", Value: r.Value}, nil)
				}
				return nil
			})
		}
	},
	"work at the start, on other goroutines": func(c stream.Client, group string) serviceFunc {
		return func(ctx context.Context) error {
			ended := make(chan error)
			go func() {
				sha256.Sum256(make([]byte, 4<<20))
				if _, err := c.Admin().EnsureTopic(ctx, "of-"+group, stream.TopicConfig{}); err != nil {
					ended <- err
					return
				}
				go func() { ended <- copyLoop(c, latest(group))(ctx) }()
			}()
			return <-ended
		}
	},
}

// goProduceAndWait starts two services, and expects both to get the records that follow.
func goProduceAndWait(t *testing.T, c stream.Client, service func(stream.Client, string) serviceFunc, isTopicFirst bool) {
	streamtest.CreateTopic(t, c, "out", 1)
	if isTopicFirst {
		streamtest.Produce(t, c, "in", "old")
	}
	streamtest.Go(t, service(c, "g1"))
	streamtest.Go(t, service(c, "g2"))
	streamtest.Produce(t, c, "in", "a", "b")
	streamtest.WaitCaughtUp(t, c, "g1")
	streamtest.WaitCaughtUp(t, c, "g2")
	streamtest.RequireValuesInAnyOrder(t, streamtest.ReadAll(t, c, "out"), "a", "a", "b", "b")
}

// inEachTime runs fn in real and in virtual time, several times each with -long.
func inEachTime(t *testing.T, name string, fn func(t *testing.T)) {
	for range kit.Rounds(1, 5) {
		t.Run(name+"/real", fn)
		t.Run(name+"/virtual", func(t *testing.T) { synctest.Test(t, fn) })
	}
}

// Services with the default Reset get the records that Produce writes after Go, and not those from before.
func TestProduceLetsServicesStart(t *testing.T) {
	for name, service := range copyServices {
		for _, isTopicFirst := range []bool{true, false} {
			inEachTime(t, fmt.Sprint(name, "/", isTopicFirst), func(t *testing.T) {
				goProduceAndWait(t, streamtest.New(t), service, isTopicFirst)
			})
		}
	}
}

// A service may subscribe only once it has read another topic.
func TestProduceLetsAServiceLoadItsSettings(t *testing.T) {
	inEachTime(t, "settings", func(t *testing.T) {
		eng := streamtest.New(t)
		streamtest.CreateTopic(t, eng, "in", 1)
		streamtest.CreateTopic(t, eng, "out", 1)
		streamtest.Go(t, func(ctx context.Context) error {
			c := kit.Must(eng.NewConsumer(ctx, stream.ConsumerConfig{Topics: []string{"settings"}}))(t)
			for range c.Records(ctx) {
				break
			}
			for range 10_000 {
				runtime.Gosched()
			}
			return copyLoop(eng, latest("g"))(ctx)
		})
		streamtest.Produce(t, eng, "settings", "s")
		streamtest.Produce(t, eng, "in", "a")
		streamtest.WaitCaughtUp(t, eng, "g", "in")
		streamtest.RequireValues(t, streamtest.ReadAll(t, eng, "out"), "a")
	})
}

// Produce also waits for services that speak Kafka's protocol.
func TestProduceLetsKafkaClientsStart(t *testing.T) {
	for _, name := range kit.Size([]string{"a loop"}, []string{"a loop", "Process"}) {
		inEachTime(t, name, func(t *testing.T) {
			k := streamtest.Kafka(t)
			options := &cluster.Options{}
			if !kit.Long() || strings.HasSuffix(k.Addr, ":1") {
				options.Dial = k.Dial
			}
			c := kit.Must(cluster.Connect(t.Context(), []string{k.Addr}, options))(t)
			t.Cleanup(func() { kit.Check(t, c.Close()) })
			overWire := func(_ stream.Client, group string) serviceFunc { return copyServices[name](c, group) }
			goProduceAndWait(t, k.Engine, overWire, true)
		})
	}
}

// A subtest also lets the services of its parent start.
func TestProduceLetsTheServicesOfAParentStart(t *testing.T) {
	f := newFixture(t, streamtest.New(t))
	streamtest.Go(t, copyServices["work at the start, on other goroutines"](f.eng, "g"))
	t.Run("child", func(t *testing.T) { streamtest.Produce(t, f.eng, "in", "a") })
	streamtest.WaitCaughtUp(t, f.eng, "g")
	f.holds("out", "a")
}

// Produce does not wait for a service that blocks, sleeps, spins or has ended, and lets no virtual time pass.
func TestProduceGoesOnWithoutASubscription(t *testing.T) {
	services := map[string]serviceFunc{
		"blocks": func(ctx context.Context) error { <-ctx.Done(); return nil },
		"ends":   func(context.Context) error { return nil },
	}
	if kit.Long() {
		services["spins"] = func(ctx context.Context) error {
			for ctx.Err() == nil {
				runtime.Gosched()
			}
			return nil
		}
	}
	for name, service := range services {
		t.Run(name, func(t *testing.T) {
			inBothTimes(t, func(f *fixture) {
				defer streamtest.Go(f, service)()
				streamtest.Produce(f, f.eng, "in", "a")
				f.holds("in", "a")
			})
		})
	}
	virtually(t, func(f *fixture) {
		began := time.Now()
		streamtest.Go(f, lateService(f.eng, latest("g")))
		streamtest.Produce(f, f.eng, "in", "skipped")
		kit.Eq(f, "wait", time.Since(began), 0)
		time.Sleep(time.Second)
		streamtest.Produce(f, f.eng, "in", "read")
		streamtest.WaitCaughtUp(f, f.eng, "g")
		f.holds("out", "read")
	})
}

// lateService sleeps before it subscribes.
func lateService(c stream.Client, config stream.ConsumerConfig) serviceFunc {
	return func(ctx context.Context) error {
		time.Sleep(time.Millisecond)
		return copyLoop(c, config)(ctx)
	}
}

// outputTrap is a test that has failed or not. It keeps its log, and its cleanups until finish.
type outputTrap struct {
	testing.TB
	hasFailed bool
	output    string
	cleanups  []func()
}

func (o *outputTrap) Failed() bool                    { return o.hasFailed }
func (o *outputTrap) Logf(format string, args ...any) { o.output += fmt.Sprintf(format, args...) }
func (o *outputTrap) Cleanup(fn func())               { o.cleanups = append(o.cleanups, fn) }

func (o *outputTrap) finish() {
	for _, fn := range slices.Backward(o.cleanups) {
		fn()
	}
}

// The output of a test that fails names each group that has joined too late for its Reset, whatever the engine's logger.
func TestLateGroupIsNamed(t *testing.T) {
	for _, hasFailed := range []bool{true, false} {
		synctest.Test(t, func(t *testing.T) {
			k := streamtest.Kafka(t, streamtest.WithOptions(stream.Options{Logger: slog.New(slog.DiscardHandler)}))
			f := newFixture(t, k.Engine)
			c := kit.Must(cluster.Connect(f.ctx, []string{k.Addr}, &cluster.Options{Dial: k.Dial}))(t)
			defer c.Close()
			manual, earliest := latest("manual"), latest("earliest")
			manual.ManualCommit, earliest.Reset = true, stream.ResetEarliest

			trap := &outputTrap{TB: t}
			streamtest.Go(trap, copyLoop(f.eng, latest("in-time")))
			streamtest.Go(trap, lateService(c, latest("remote")))
			for _, config := range []stream.ConsumerConfig{latest("late"), manual, earliest} {
				streamtest.Go(trap, lateService(f.eng, config))
			}
			streamtest.Produce(trap, f.eng, "in", "a")
			time.Sleep(time.Second)
			trap.hasFailed = hasFailed
			trap.finish()

			for group, isLate := range map[string]bool{"late": true, "manual": true, "remote": true, "earliest": false, "in-time": false} {
				isNamed := strings.Contains(trap.output, fmt.Sprintf(`group %q has joined only after Produce wrote to "in"`, group))
				kit.Eq(t, group+" in "+trap.output, isNamed, isLate && hasFailed)
			}
		})
	}
}
