package main

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"regexp"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/runnelmq/runnel/internal/internals"
	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/cluster"
	"github.com/runnelmq/runnel/stream/state"
	"github.com/runnelmq/runnel/stream/streamtest"
)

// newCounter returns a processor that counts the records of events. It is stuck on the value 0.
func newCounter(t *testing.T, c stream.Client) *state.Processor {
	return newLoggingCounter(t, c, slog.New(slog.DiscardHandler))
}

func newLoggingCounter(t *testing.T, c stream.Client, logger *slog.Logger) *state.Processor {
	p := kit.Must(state.New(c, state.Config{Name: "meter", Logger: logger}))(t)
	counts := state.Table[int]{Name: "counts"}
	state.Input[int]{Topic: "events"}.Handle(p, func(_ context.Context, tx *state.Tx, r state.Record[int]) error {
		if r.Value == 0 {
			return errors.New("no plan")
		}
		count, _ := counts.Get(tx, "all")
		counts.Put(tx, "all", count+1)
		return nil
	})
	return p
}

func runCounter(t *testing.T, e *stream.Engine) {
	defer streamtest.Go(t, newCounter(t, e).Run)()
	streamtest.WaitCaughtUp(t, e, "meter")
}

// fillCounter leaves a processor that has counted two records in each of two partitions, and is stopped.
func fillCounter(t *testing.T, e *stream.Engine) {
	streamtest.CreateTopic(t, e, "events", 2)
	for partition := range int32(2) {
		sendEvents(t, e, partition, "1", "1")
	}
	runCounter(t, e)
}

func sendEvents(t *testing.T, e *stream.Engine, partition int32, values ...string) {
	for _, value := range values {
		streamtest.ProduceRecords(t, e, "events", stream.Record{Partition: partition, Value: []byte(value)})
	}
}

// The commands say what a change of its group or its state topic means for a processor, which differs from a consumer there.
func TestCommandsWarnOfAProcessor(t *testing.T) {
	f := newFixture(t, socket, fillCounter)
	const topic = " $DIR _runnel_state.meter "
	f.expect("topics delete"+topic+"--dry-run", 0, "processor meter loses all its tables")
	f.expect("topics alter"+topic+"--config cleanup.policy=compact,delete --dry-run", 0, "processor meter refuses to run")
	f.expect("topics alter"+topic+"--partitions 2 --dry-run", 0, "its state must have one partition")
	harmless := f.expect("topics alter"+topic+"--config segment.ms=60000 --dry-run", 0)
	harmless += f.expect("topics delete $DIR meter.late --dry-run", 0)
	kit.Eq(t, "a harmless change has a warning", strings.Contains(harmless, "processor"), false)
	f.expect("topics erase"+topic+"--key all", 2, "call state.Processor.Erase")

	f.expect("groups delete $DIR --group meter --dry-run", 0, "resumes where that is")
	back := f.expect("groups reset $DIR --group meter --all-topics --to-earliest", 0, "processor meter refuses to run")
	kit.Eq(t, "promises a repeat", strings.Contains(back, "records again"), false)
}

// After each reset of offsets that an error of Run names, the processor runs again.
func TestAdviceOfAProcessor(t *testing.T) {
	events := stream.TopicPartition{Topic: "events", Partition: 1}
	command := regexp.MustCompile(`'runnel (.*)'`)
	for want, damage := range map[string]func(f *fixture){
		"were removed before they were read": func(f *fixture) {
			sendEvents(f.t, f.engine, 1, "1", "1")
			kit.Check(f.t, f.engine.Admin().DeleteRecords(f.t.Context(), map[stream.TopicPartition]int64{events: 3}))
			f.expect("groups explain $DIR --group meter", 0, "so the processor refuses to run")
		},
		"created again": func(f *fixture) {
			f.expect("topics delete $DIR events", 0)
			f.expect("topics create $DIR events --partitions 1", 0)
		},
	} {
		t.Run(want, func(t *testing.T) {
			f := newFixture(t, socket, fillCounter)
			damage(f)
			err := newCounter(t, f.engine).Run(t.Context())
			kit.Says(t, err, state.ErrPosition, want)

			advice := command.FindStringSubmatch(err.Error())[1]
			f.expect(strings.NewReplacer("DIR", "$DIR", " N ", " 0 ").Replace(advice), 0)
			runCounter(t, f.engine)
		})
	}
}

// onBothClients calls fn in virtual time, with an engine and with a cluster's client of it. Both use the same logger.
func onBothClients(t *testing.T, fn func(t *testing.T, e *stream.Engine, c stream.Client, log *kit.Log)) {
	for _, kind := range []string{"engine", "cluster"} {
		t.Run(kind, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				var log kit.Log
				k := streamtest.Kafka(t, streamtest.WithOptions(stream.Options{Logger: log.Logger()}))
				streamtest.CreateTopic(t, k.Engine, "events", 2)
				var c stream.Client = k.Engine
				if kind == "cluster" {
					c = kit.Must(cluster.Connect(t.Context(), []string{k.Addr}, &cluster.Options{Dial: k.Dial, Logger: log.Logger()}))(t)
					t.Cleanup(func() { kit.Check(t, c.Close()) })
				}
				fn(t, k.Engine, c, &log)
			})
		})
	}
}

// Explain does not call a processor's member paused, and says what holds or stops the processor.
func TestExplainOfAProcessor(t *testing.T) {
	onBothClients(t, func(t *testing.T, e *stream.Engine, c stream.Client, _ *kit.Log) {
		explain := func(c stream.Client) string { return fmt.Sprint(kit.Must(c.Admin().Explain(t.Context(), "meter"))(t)) }
		stop := streamtest.Go(t, newCounter(t, c).Run)
		streamtest.WaitCaughtUp(t, c, "meter")
		kit.Contains(t, explain(c), "reads it as a processor")
		kit.Contains(t, explain(e), "reads it as a processor; caught up")

		txn := kit.Must(kit.Must(e.NewProducer(t.Context(), stream.ProducerConfig{
			TransactionalID: "slow", Partitioner: stream.ManualPartitioner(),
		}))(t).Begin(t.Context()))(t)
		kit.Must(txn.ProduceSync(t.Context(), &stream.Record{Topic: "events", Value: []byte("0")}))(t)
		sendEvents(t, e, 1, "1")
		time.Sleep(10 * time.Second)
		kit.Contains(t, explain(c), "open transaction slow", "this partition holds the processor's clock", "clock is held by events-0")

		kit.Check(t, txn.Commit(t.Context()))
		time.Sleep(10 * time.Second)
		kit.Contains(t, explain(c), "has been stuck on events-0 offset 0 for ", ": no plan")

		stop()
		kit.Check(t, e.Admin().DeleteRecords(t.Context(), map[stream.TopicPartition]int64{{Topic: "events"}: 1}))
		kit.Is(t, newCounter(t, c).Run(t.Context()), state.ErrPosition)
		kit.Contains(t, explain(c), "so the processor refuses to run", "in this program has stopped: the processor cannot resume")
	})
}

// A healthy processor and its standby log no warning, and leave each figure that an alert watches at 0. Their paused members stay at the
// first offset, and must not count as skipping the records that are removed behind the processor.
func TestHealthyProcessorRaisesNoAlert(t *testing.T) {
	kit.Slow(t)
	onBothClients(t, func(t *testing.T, e *stream.Engine, c stream.Client, log *kit.Log) {
		for range 2 {
			streamtest.Go(t, newLoggingCounter(t, c, log.Logger()).Run)
		}
		sendEvents(t, e, 0, "1", "1")
		streamtest.WaitCaughtUp(t, c, "meter")
		kit.Check(t, e.Admin().DeleteRecords(t.Context(), map[stream.TopicPartition]int64{{Topic: "events"}: 2}))
		time.Sleep(6 * time.Minute)

		watched := regexp.MustCompile(`lag_|skipped|failed|failing|stuck|dead|holding|loading|incomplete`)
		for _, family := range append(internals.FamiliesOf(e.Metrics()), internals.FamiliesOf(c.Metrics())...) {
			for _, sample := range family.Samples {
				if watched.MatchString(family.Name) && sample.Value != 0 {
					t.Errorf("%s%v is %v", family.Name, sample.Labels, sample.Value)
				}
			}
		}
		if log.Count("level=WARN")+log.Count("level=ERROR")+log.Count("skipping") > 0 {
			t.Errorf("a warning was logged:\n%s", log)
		}
	})
}
