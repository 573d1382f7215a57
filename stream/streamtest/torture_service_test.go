package streamtest_test

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"regexp"
	"runtime"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/sasl/scram"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/internal/torture/plan"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/streamtest"
)

// These tests are in virtual time, with franz-go. TestTorture in stream/wire/interop has the other clients, in real time.

// handler handles the records of one poll, and commits them.
type handler func(ctx context.Context, c *kgo.Client, records []*kgo.Record) error

// serviceOf returns a service that reads three records from "in", one at a time.
func serviceOf(handle handler, opts ...kgo.Opt) streamtest.Service {
	return streamtest.Service{
		Input: map[string][]string{"in": {"a", "b", "c"}}, Output: []string{"out"},
		Run: func(ctx context.Context, addr string) error {
			c, err := kgo.NewClient(append([]kgo.Opt{
				kgo.SeedBrokers(addr), kgo.Dialer(streamtest.DialService(ctx)), kgo.ConsumerGroup("g"), kgo.ConsumeTopics("in"),
				kgo.DefaultProduceTopic("out"), kgo.DisableAutoCommit(), kgo.ProducerBatchCompression(kgo.NoCompression()),
			}, opts...)...)
			if err != nil {
				return err
			}
			defer c.Close()
			for ctx.Err() == nil && err == nil {
				if records := c.PollRecords(ctx, 1).Records(); len(records) > 0 {
					err = handle(ctx, c, records)
				}
			}
			return err
		},
	}
}

func write(ctx context.Context, c *kgo.Client, value string) error {
	return c.ProduceSync(ctx, kgo.StringRecord(value)).FirstErr()
}

// writes returns a correct handler that writes what output returns.
func writes(output func(r *kgo.Record) *kgo.Record) handler {
	return func(ctx context.Context, c *kgo.Client, records []*kgo.Record) error {
		if err := c.ProduceSync(ctx, output(records[0])).FirstErr(); err != nil {
			return err
		}
		return c.CommitRecords(ctx, records...)
	}
}

var copies = writes(func(r *kgo.Record) *kgo.Record { return &kgo.Record{Key: r.Key, Value: r.Value} })

// commitsFirst returns a handler that writes some time after its commit.
func commitsFirst(delay time.Duration) handler {
	return func(ctx context.Context, c *kgo.Client, records []*kgo.Record) error {
		if err := c.CommitRecords(ctx, records...); err != nil {
			return err
		}
		kit.Pause(ctx, delay)
		return write(ctx, c, string(records[0].Value))
	}
}

func ignoresErrors(ctx context.Context, c *kgo.Client, records []*kgo.Record) error {
	_ = write(ctx, c, string(records[0].Value))
	return c.CommitRecords(ctx, records...)
}

// only leaves out all other kinds of faults.
func only(s streamtest.Service, kinds ...streamtest.Fault) streamtest.Service {
	for _, kind := range plan.Kinds {
		if !slices.Contains(kinds, streamtest.Fault(kind)) {
			s.Without = append(s.Without, streamtest.Fault(kind))
		}
	}
	return s
}

// reportTrap keeps the report of TortureService, with "failed: " before that of a failure.
type reportTrap struct {
	testing.TB
	report string
}

func (r *reportTrap) Logf(format string, args ...any) { r.report = fmt.Sprintf(format, args...) }

func (r *reportTrap) Fatalf(format string, args ...any) {
	r.Logf("failed: "+format, args...)
	runtime.Goexit()
}

// coverageLines matches what a pass says of its coverage.
var coverageLines = regexp.MustCompile(`(?m)^(tried|repeats|not tried): .*`)

// trapReport returns the report on a service in one line, without its coverage.
func trapReport(t *testing.T, s streamtest.Service, opts ...streamtest.Option) string {
	return strings.Join(strings.Fields(coverageLines.ReplaceAllString(wholeReport(t, s, opts...), "")), " ")
}

func wholeReport(t *testing.T, s streamtest.Service, opts ...streamtest.Option) string {
	trap := &reportTrap{TB: t}
	var call sync.WaitGroup
	call.Go(func() { streamtest.TortureService(trap, s, opts...) })
	call.Wait()
	return trap.report
}

// reportOn is trapReport in virtual time. The runs are one after the other, so that the first finding is always the same.
func reportOn(t *testing.T, s streamtest.Service, opts ...streamtest.Option) (report string) {
	t.Helper()
	onOneThread(t)
	synctest.Test(t, func(t *testing.T) {
		s.Parallel = max(s.Parallel, 1)
		report = trapReport(t, s, opts...)
		time.Sleep(time.Hour) // for the goroutines that ignore their context
	})
	return report
}

func passes(t *testing.T, s streamtest.Service, runs int, opts ...streamtest.Option) {
	t.Helper()
	kit.Eq(t, "report", reportOn(t, s, opts...), fmt.Sprintf("TortureService: the service has passed %d runs, each with a fault", runs))
}

func fails(t *testing.T, s streamtest.Service, parts ...string) {
	t.Helper()
	kit.Contains(t, reportOn(t, s), append(parts, "failed: ")...)
}

// In virtual time there are three Produce requests with eight faults each, three commits with six, and four deploys in the poll.
const faultsOfCopies = 3*8 + 3*6 + 4

func TestServicePassesAllFaults(t *testing.T) {
	kit.Slow(t)
	s := serviceOf(copies)
	s.Parallel = 8
	passes(t, s, faultsOfCopies)
}

// The report has the record, the fault, the requests, the cause and a command, which repeats that run alone.
func TestServiceReport(t *testing.T) {
	kit.Slow(t)
	s := serviceOf(ignoresErrors)
	report := regexp.MustCompile(`\d+\.\d\d s `).ReplaceAllString(reportOn(t, s), "")
	kit.Eq(t, "report", report, `failed: TortureService: the service loses a record record: "a" in "out" `+
		`fault: a final refusal of the Produce request with record 1 for "out" requests: instance 1 Fetch up to offset 3 of in-0 `+
		`> instance 1 Produce "a" in "out": refused with TOPIC_AUTHORIZATION_FAILED instance 1 OffsetCommit offset 1 of in-0 `+
		`instance 1 Produce "b" in "out" instance 1 OffsetCommit offset 2 of in-0 `+
		`instance 1 Produce "c" in "out" instance 1 OffsetCommit offset 3 of in-0 `+
		`likely cause: The broker refused the Produce request with this record (TOPIC_AUTHORIZATION_FAILED), but the group committed `+
		`offset 1 of in-0. The service ignores the error, its client commits automatically, or another worker has committed. `+
		`Check the result of each write, and do not commit past one that has failed. If the service gives up such records on purpose, use `+
		`Without: []streamtest.Fault{"final-refusal:out"}. `+
		`replay: RUNNEL_SERVICE_FAULT=final-refusal:Produce:out:1 go test -run '^TestServiceReport$'`)

	s.Without = []streamtest.Fault{streamtest.FaultFinalRefusal}
	passes(t, s, faultsOfCopies-3)

	t.Setenv("RUNNEL_SERVICE_FAULT", "final-refusal:Produce:out:3")
	fails(t, s, `record: "c"`)
	t.Setenv("RUNNEL_SERVICE_FAULT", "stall:Produce:out:3")
	kit.Contains(t, reportOn(t, s), "has passed 1 run with a fault")
	t.Setenv("RUNNEL_SERVICE_FAULT", "stall:Produce:out:4")
	fails(t, s, "1 of 1 faults have never fired")
	t.Setenv("RUNNEL_SERVICE_FAULT", "stall")
	fails(t, s, `"stall" is not a fault`)
}

func exactlyOnce(s streamtest.Service) streamtest.Service {
	s.ExactlyOnce = true
	return s
}

// Each kind of fault, by itself, finds a mistake that it is for.
func TestEachServiceFaultFindsItsMistake(t *testing.T) {
	doesNotWait := func(ctx context.Context, c *kgo.Client, records []*kgo.Record) error {
		c.Produce(ctx, kgo.SliceRecord(records[0].Value), nil)
		kit.Pause(ctx, time.Second)
		return c.CommitRecords(ctx, records...)
	}
	for kind, c := range map[streamtest.Fault]struct {
		service streamtest.Service
		want    string
	}{
		streamtest.FaultCrashBefore: {serviceOf(commitsFirst(0)), "committed offset 1 of in-0 before the service produced"},
		streamtest.FaultCrashAfter:  {serviceOf(commitsFirst(0)), "committed offset 1 of in-0 while this record was only in"},
		streamtest.FaultLostResponse: {
			exactlyOnce(serviceOf(copies, kgo.DisableIdempotentWrite())), "The producer repeated a request whose response was lost",
		},
		streamtest.FaultStall:            {serviceOf(doesNotWait), "while the Produce request for this record had no response"},
		streamtest.FaultRetriableRefusal: {serviceOf(ignoresErrors, kgo.RecordRetries(0)), "(NOT_ENOUGH_REPLICAS)"},
		streamtest.FaultFinalRefusal: {
			serviceOf(copies, kgo.RequiredAcks(kgo.NoAck()), kgo.DisableIdempotentWrite()), "The producer uses acks=0",
		},
		streamtest.FaultEviction: {exactlyOnce(serviceOf(copies)), "refused with UNKNOWN_MEMBER_ID"},
	} {
		t.Run(string(kind), func(t *testing.T) { fails(t, only(c.service, kind), string(kind)+":", c.want) })
	}
}

// The same holds for the faults with a second instance, which need real time.
func TestServiceWithASecondInstance(t *testing.T) {
	kit.LongOnly(t, "needs loopback TCP")
	// This one commits only after its last record.
	commitsAtTheEnd := func(ctx context.Context, c *kgo.Client, records []*kgo.Record) error {
		kit.Pause(ctx, 2*time.Second)
		if err := write(ctx, c, string(records[0].Value)); err != nil || records[0].Offset < 2 {
			return err
		}
		return c.CommitRecords(ctx, records...)
	}
	for name, c := range map[string]struct {
		service streamtest.Service
		want    string
	}{
		"correct": {only(serviceOf(copies), streamtest.FaultRebalance, streamtest.FaultZombie), "has passed 12 runs"},
		"rebalance": {
			only(exactlyOnce(serviceOf(commitsAtTheEnd, kgo.Balancers(kgo.RangeBalancer()))), streamtest.FaultRebalance), "repeats a record",
		},
		"zombie":     {only(exactlyOnce(serviceOf(copies)), streamtest.FaultZombie), "pauses, and is removed from the group"},
		"only alone": {only(withLockFile(), streamtest.FaultRebalance), `Without: []streamtest.Fault{"rebalance", "zombie"}`},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			kit.Contains(t, trapReport(t, c.service), c.want)
		})
	}
}

// A successor waits neither for the session nor for the transaction of a crashed instance, although it has another transactional id.
func TestServiceWithTransactions(t *testing.T) {
	kit.Slow(t)
	for name, protocol := range groupProtocols {
		s := transactional(protocol)
		s.Patience = 15 * time.Second // the timeouts are 45 s and 40 s
		s.Partitions, s.MaxRuns = 2, kit.Size(23, 100)
		t.Run(name, func(t *testing.T) { kit.Contains(t, reportOn(t, s), "TortureService: the service has passed") })
	}
}

// What a crashed instance does while it shuts down has no effect. Otherwise its flush would hide the loss.
func TestCrashedInstanceCanDoNothing(t *testing.T) {
	s := serviceOf(func(ctx context.Context, c *kgo.Client, records []*kgo.Record) error {
		graceful := context.WithoutCancel(ctx)
		_ = c.CommitRecords(graceful, records...)
		return write(graceful, c, string(records[0].Value))
	})
	fails(t, only(s, streamtest.FaultCrashAfter), "loses a record")
}

func TestNoFalseAlarm(t *testing.T) {
	kit.Slow(t)
	harmless := []streamtest.Fault{streamtest.FaultLostResponse, streamtest.FaultRetriableRefusal}
	t.Run("starts slowly", func(t *testing.T) {
		s := serviceOf(copies)
		run := s.Run
		s.Run = func(ctx context.Context, addr string) error {
			kit.Pause(ctx, 50*time.Second)
			return run(ctx, addr)
		}
		passes(t, only(s, streamtest.FaultCrashAfter), 6)
	})
	t.Run("writes late", func(t *testing.T) { passes(t, only(serviceOf(commitsFirst(2*time.Second)), harmless...), 12) })
	t.Run("acks=0", func(t *testing.T) {
		s := serviceOf(copies, kgo.RequiredAcks(kgo.NoAck()), kgo.DisableIdempotentWrite())
		s.Without = []streamtest.Fault{streamtest.FaultStall, streamtest.FaultRetriableRefusal, streamtest.FaultFinalRefusal}
		passes(t, s, 3*5+4)
	})
	t.Run("starts at the end", func(t *testing.T) {
		passes(t, only(serviceOf(copies, kgo.ConsumeResetOffset(kgo.NewOffset().AtEnd())), streamtest.FaultCrashBefore), 6)
	})
	t.Run("neither writes nor commits its last record", func(t *testing.T) {
		s := serviceOf(func(ctx context.Context, c *kgo.Client, records []*kgo.Record) error {
			if records[0].Offset == 2 {
				return nil
			}
			return copies(ctx, c, records)
		})
		kit.Contains(t, reportOn(t, s), "has passed 32 runs", "leaves 1 of 3 input records uncommitted")
	})
	t.Run("exits after each record", func(t *testing.T) {
		s := serviceOf(func(ctx context.Context, c *kgo.Client, records []*kgo.Record) error {
			return errors.Join(copies(ctx, c, records), errors.New("done"))
		})
		s.Input, s.MaxRuns = map[string][]string{"in": strings.Fields("a b c d e f g h i j k l")}, 3
		kit.Contains(t, reportOn(t, only(s, streamtest.FaultCrashBefore, streamtest.FaultFinalRefusal)), "has passed 3 runs")
	})
	t.Run("panics at an error", func(t *testing.T) {
		s := serviceOf(func(ctx context.Context, c *kgo.Client, records []*kgo.Record) error {
			if err := copies(ctx, c, records); err != nil {
				panic(err)
			}
			return nil
		})
		passes(t, only(s, streamtest.FaultFinalRefusal), 3)
	})
	t.Run("writes heartbeats", func(t *testing.T) {
		s := serviceOf(func(ctx context.Context, c *kgo.Client, records []*kgo.Record) error {
			go func() {
				for kit.Pause(ctx, time.Second) {
					c.Produce(ctx, &kgo.Record{Topic: "heartbeats"}, nil)
				}
			}()
			return copies(ctx, c, records)
		})
		s.OtherTopics = []string{"heartbeats"}
		kit.Contains(t, reportOn(t, only(s, streamtest.FaultCrashBefore)), "TortureService: the service has passed")
	})
	t.Run("reads its own heartbeats", func(t *testing.T) {
		s := serviceOf(nil)
		s.OtherTopics = []string{"heartbeats"}
		s.Run = func(ctx context.Context, addr string) error {
			c := kit.Must(kgo.NewClient(kgo.SeedBrokers(addr), kgo.Dialer(streamtest.DialService(ctx)), kgo.ConsumeTopics("heartbeats")))(t)
			defer c.Close()
			go func() {
				for kit.Pause(ctx, time.Second) {
					c.Produce(ctx, &kgo.Record{Topic: "heartbeats"}, nil)
					c.PollFetches(ctx)
				}
			}()
			return serviceOf(copies).Run(ctx, addr)
		}
		kit.Contains(t, reportOn(t, only(s, streamtest.FaultEviction)), "TortureService: the service has passed")
	})
	t.Run("retries late from an outbox", func(t *testing.T) {
		s := serviceOf(func(ctx context.Context, c *kgo.Client, records []*kgo.Record) error {
			err := c.CommitRecords(ctx, records...)
			for err == nil && write(ctx, c, string(records[0].Value)) != nil && kit.Pause(ctx, 10*time.Second) {
			}
			return err
		})
		passes(t, only(s, streamtest.FaultFinalRefusal), 3)
	})
	t.Run("empties its outbox after a slow start", func(t *testing.T) {
		var outbox streamtest.State[[]*kgo.Record]
		s := serviceOf(nil)
		s.Run = func(ctx context.Context, addr string) error {
			kit.Pause(ctx, 20*time.Second)
			c := kit.Must(kgo.NewClient(kgo.SeedBrokers(addr), kgo.Dialer(streamtest.DialService(ctx)), kgo.DefaultProduceTopic("out")))(t)
			defer c.Close()
			var stored []*kgo.Record
			_ = outbox.View(ctx, func(all *[]*kgo.Record) { stored = slices.Clone(*all) })
			for _, r := range stored {
				_ = write(ctx, c, string(r.Value)) // only crashes are tried
			}
			return serviceOf(func(ctx context.Context, c *kgo.Client, records []*kgo.Record) error {
				if err := outbox.Do(ctx, func(all *[]*kgo.Record) { *all = append(*all, records...) }); err != nil {
					return err
				}
				return commitsFirst(0)(ctx, c, records)
			}).Run(ctx, addr)
		}
		passes(t, only(s, streamtest.FaultCrashAfter), 9)
	})
	t.Run("ends its transaction late", func(t *testing.T) {
		s := serviceOf(func(ctx context.Context, c *kgo.Client, records []*kgo.Record) error {
			err := errors.Join(c.BeginTransaction(), write(ctx, c, string(records[0].Value)), c.CommitRecords(ctx, records...))
			kit.Pause(ctx, 20*time.Second)
			return errors.Join(err, c.EndTransaction(ctx, kgo.TryCommit))
		}, kgo.TransactionalID("tx"))
		passes(t, only(s, streamtest.FaultRetriableRefusal), 9)
	})
	t.Run("backs off for long", func(t *testing.T) {
		s := serviceOf(func(ctx context.Context, c *kgo.Client, records []*kgo.Record) error {
			for copies(ctx, c, records) != nil && kit.Pause(ctx, 50*time.Second) {
			}
			return nil
		})
		passes(t, only(s, streamtest.FaultFinalRefusal), 3)
	})
	t.Run("has no group", func(t *testing.T) {
		s := serviceOf(nil)
		s.Run = func(ctx context.Context, addr string) error {
			c := kit.Must(kgo.NewClient(kgo.SeedBrokers(addr), kgo.Dialer(streamtest.DialService(ctx)), kgo.ConsumeTopics("in")))(t)
			defer c.Close()
			var err error
			for ctx.Err() == nil && err == nil {
				for _, r := range c.PollRecords(ctx, 1).Records() {
					err = c.ProduceSync(ctx, &kgo.Record{Topic: "out", Value: r.Value}).FirstErr()
				}
			}
			return err
		}
		passes(t, s, 3*7+4)
	})
	t.Run("logs in with TLS", func(t *testing.T) {
		certificate := streamtest.NewCertificate(t)
		s := serviceOf(nil)
		s.Run = func(ctx context.Context, addr string) error {
			return serviceOf(copies, kgo.Dialer(certificate.Dialer(streamtest.DialService(ctx))),
				kgo.SASL(scram.Auth{User: "shop", Pass: "secret"}.AsSha256Mechanism())).Run(ctx, addr)
		}
		passes(t, only(s, streamtest.FaultStall), 3, streamtest.WithTLS(certificate), streamtest.WithUser("shop", "secret"))
	})
}

// A record that takes long does not end the clean run, which would hide the mistake behind it.
func TestSlowServiceIsTestedToItsEnd(t *testing.T) {
	kit.Slow(t)
	fails(t, serviceOf(func(ctx context.Context, c *kgo.Client, records []*kgo.Record) error {
		if records[0].Offset < 2 {
			return copies(ctx, c, records)
		}
		kit.Pause(ctx, 40*time.Second)
		return commitsFirst(0)(ctx, c, records)
	}), `loses a record record: "c"`)
}

// The stall outlasts the service's own interval of commits.
func TestStallOutlastsALongInterval(t *testing.T) {
	fails(t, only(serviceOf(func(ctx context.Context, c *kgo.Client, records []*kgo.Record) error {
		c.Produce(ctx, kgo.SliceRecord(records[0].Value), nil)
		kit.Pause(ctx, 15*time.Second)
		return c.CommitRecords(ctx, records...)
	}), streamtest.FaultStall), "loses a record")
}

// A repeat counts also if it comes a while after all input is committed.
func TestLateRepeatIsFound(t *testing.T) {
	s := exactlyOnce(serviceOf(func(ctx context.Context, c *kgo.Client, records []*kgo.Record) error {
		kit.Pause(ctx, 2*time.Second)
		value := string(records[0].Value)
		err := write(ctx, c, value)
		if err != nil {
			_ = write(ctx, c, value)
		}
		_ = c.CommitRecords(ctx, records...)
		if err != nil && value == "c" && kit.Pause(ctx, 2*time.Second) {
			return write(ctx, c, value)
		}
		return nil
	}))
	fails(t, only(s, streamtest.FaultFinalRefusal), `repeats a record record: "c"`)
}

// A refusal can be left out for one topic. The report says which topics are not tested.
func TestServiceWithDeadLetters(t *testing.T) {
	s := only(serviceOf(func(ctx context.Context, c *kgo.Client, records []*kgo.Record) error {
		if value := records[0].Value; string(value) == "bad" || write(ctx, c, string(value)) != nil {
			c.ProduceSync(ctx, &kgo.Record{Topic: "dead", Value: value}) // the error is ignored
		}
		return c.CommitRecords(ctx, records...)
	}), streamtest.FaultFinalRefusal)
	s.Input, s.Output = map[string][]string{"in": {"a", "bad"}}, []string{"out", "dead"}
	s.Without = append(s.Without, streamtest.FaultFinalRefusal.At("dead"))
	fails(t, s, `the service wrote to "dead" next`, `Without: []streamtest.Fault{"final-refusal:out"}`)
	s.Without[len(s.Without)-1] = streamtest.FaultFinalRefusal.At("out")
	fails(t, s, `record: "bad" in "dead"`)

	s.Output, s.OtherTopics = []string{"out", "unused"}, []string{"dead"}
	kit.Contains(t, reportOn(t, s), "has passed", `no record in ["unused"]`, `The service also writes to ["dead"]`)
}

// An eviction is not tried at a step before the service has joined its group.
func TestNoEvictionBeforeTheJoin(t *testing.T) {
	s := serviceOf(nil)
	s.Output = []string{"out", "log"}
	s.Run = func(ctx context.Context, addr string) error {
		c := kit.Must(kgo.NewClient(kgo.SeedBrokers(addr), kgo.Dialer(streamtest.DialService(ctx))))(t)
		defer c.Close()
		c.ProduceSync(ctx, &kgo.Record{Topic: "log"})
		return serviceOf(copies).Run(ctx, addr)
	}
	passes(t, only(s, streamtest.FaultEviction), 6)
	t.Setenv("RUNNEL_SERVICE_FAULT", "eviction:Produce:log:1")
	fails(t, s, "never fired")
}

// If two clean runs differ, the error says what to ignore, and that advice works.
func TestVaryingOutput(t *testing.T) {
	kit.Slow(t)
	for _, c := range []struct {
		output func(r *kgo.Record) *kgo.Record
		ignore []string
	}{
		{func(r *kgo.Record) *kgo.Record {
			return kgo.StringRecord(fmt.Sprintf(`{"n": %q, "meta": {"id": %q, "v": 1}}`, r.Value, rand.Text()))
		}, []string{"value.meta.id"}},
		{func(r *kgo.Record) *kgo.Record {
			return kgo.StringRecord(fmt.Sprintf(`{"lines": [{"n": %q, "id": %q}, {"id": %[2]q}]}`, r.Value, rand.Text()))
		}, []string{"value.lines.id"}},
		{func(r *kgo.Record) *kgo.Record { return kgo.KeySliceRecord([]byte(rand.Text()), r.Value) }, []string{"key"}},
		{func(r *kgo.Record) *kgo.Record { return kgo.KeySliceRecord(r.Value, []byte(rand.Text())) }, []string{"value"}},
	} {
		s := only(serviceOf(writes(c.output)), streamtest.FaultCrashAfter)
		fails(t, s, "two runs without a fault have different outputs", fmt.Sprintf("They are equal with Ignore: %#v", c.ignore))
		s.Ignore = c.ignore
		passes(t, s, 6)
	}
	fails(t, serviceOf(writes(func(*kgo.Record) *kgo.Record { return kgo.StringRecord(rand.Text()) })), "Judge the runs with Service.Check")

	// Two runs side by side have the same time in their records, and the later ones do not.
	s := serviceOf(writes(func(r *kgo.Record) *kgo.Record {
		return kgo.StringRecord(fmt.Sprintf(`{"n": %q, "at": %d}`, r.Value, time.Now().Unix()/2))
	}))
	s.Parallel = 2
	fails(t, s, `They are equal with Ignore: []string{"value.at"}`)
}

// Two equal records of a clean run are both needed.
func TestEqualRecordsAreCounted(t *testing.T) {
	s := only(serviceOf(ignoresErrors), streamtest.FaultFinalRefusal)
	s.Input = map[string][]string{"in": {"a", "a"}}
	fails(t, s, `loses a record record: "a"`)

	s.Input, s.Ignore = map[string][]string{"in": {"a", "b"}}, []string{"value"}
	fails(t, s, `record: "a"`, "The broker refused the Produce request with this record")
}

func TestStateInMemoryIsFound(t *testing.T) {
	s := serviceOf(nil)
	s.Run = func(ctx context.Context, addr string) error {
		count := 0
		return serviceOf(writes(func(r *kgo.Record) *kgo.Record {
			count++
			return kgo.StringRecord(fmt.Sprint(string(r.Value), count))
		})).Run(ctx, addr)
	}
	fails(t, s, "writes other records than without a fault", `instead: "b1" in "out", and 1 more`, "a restart loses")
}

func TestStuckService(t *testing.T) {
	hangs := func(ctx context.Context, c *kgo.Client, records []*kgo.Record) error {
		if copies(ctx, c, records) != nil {
			<-ctx.Done()
		}
		return nil
	}
	fails(t, serviceOf(hangs), "the service gets stuck", "has done nothing for 1m0s", "final-refusal")

	fails(t, withLockFile(), "the service gets stuck", "exits: the lock file exists", "has exited 10 times in a row")
}

// withLockFile returns a service that starts only once in each run.
func withLockFile() streamtest.Service {
	var isLocked streamtest.State[bool]
	s := serviceOf(copies)
	run := s.Run
	s.Run = func(ctx context.Context, addr string) error {
		var err error
		_ = isLocked.View(ctx, func(locked *bool) {
			if *locked {
				err = errors.New("the lock file exists")
			}
			*locked = true
		})
		if err != nil {
			return err
		}
		return run(ctx, addr)
	}
	return s
}

// A State stands for a database, and a check judges it.
func TestServiceWithState(t *testing.T) {
	kit.Slow(t)
	var ledger streamtest.State[[]string]
	withLedger := func(handle handler) streamtest.Service {
		s := serviceOf(handle)
		s.Output = nil
		s.Check = func(ctx context.Context, _ []stream.Record) (err error) {
			_ = ledger.View(ctx, func(rows *[]string) {
				if got := strings.Join(slices.Sorted(slices.Values(*rows)), ""); got != "abc" {
					err = fmt.Errorf("the rows are %s", got)
				}
			})
			return err
		}
		return s
	}
	insert := func(isIdempotent bool) handler {
		return func(ctx context.Context, _ *kgo.Client, records []*kgo.Record) error {
			return ledger.Do(ctx, func(rows *[]string) {
				if row := string(records[0].Value); !isIdempotent || !slices.Contains(*rows, row) {
					*rows = append(*rows, row)
				}
			})
		}
	}
	thenCommit := func(handle handler) handler {
		return func(ctx context.Context, c *kgo.Client, records []*kgo.Record) error {
			if err := handle(ctx, c, records); err != nil {
				return err
			}
			return c.CommitRecords(ctx, records...)
		}
	}

	passes(t, withLedger(thenCommit(insert(true))), 3*7+3*6+4)
	fails(t, withLedger(thenCommit(insert(false))), "check: the rows are aabc", "a crash after call 1 of State.Do", "delivered again")
	inBackground := func(ctx context.Context, c *kgo.Client, records []*kgo.Record) error {
		go insert(true)(ctx, c, records)
		kit.Pause(ctx, time.Second)
		return nil
	}
	fails(t, only(withLedger(thenCommit(inBackground)), streamtest.FaultStall), "check: the rows are bc",
		"the change of the state was not done")
	ignoresError := func(ctx context.Context, c *kgo.Client, records []*kgo.Record) error {
		_ = insert(true)(ctx, c, records)
		return nil
	}
	fails(t, withLedger(thenCommit(ignoresError)), "a final refusal of call 1 of State.Do", "State.Do: fails", "Check its error")
	retries := func(ctx context.Context, c *kgo.Client, records []*kgo.Record) error {
		if insert(false)(ctx, c, records) == nil {
			return nil
		}
		return insert(false)(ctx, c, records)
	}
	fails(t, only(withLedger(thenCommit(retries)), streamtest.FaultLostResponse), "the rows are aabc")
	// The second call is after the crash, and must change nothing.
	passes(t, only(withLedger(func(ctx context.Context, c *kgo.Client, records []*kgo.Record) error {
		if err := insert(true)(ctx, c, records); err != nil {
			return insert(false)(ctx, c, records)
		}
		return c.CommitRecords(ctx, records...)
	}), streamtest.FaultCrashAfter), 6)
	fails(t, withLedger(thenCommit(func(context.Context, *kgo.Client, []*kgo.Record) error { return nil })),
		"without any fault, Service.Check fails: the rows are")

	s := withLedger(thenCommit(insert(true)))
	s.Check = func(ctx context.Context, _ []stream.Record) error {
		<-ctx.Done()
		return nil
	}
	fails(t, s, "Service.Check has not ended in 1m0s")
	s.Check = func(context.Context, []stream.Record) error { panic("no table") }
	fails(t, s, "Service.Check fails: panic: no table")

	kit.Is(t, ledger.Do(t.Context(), func(*[]string) {}), stream.ErrInvalidConfig)
	kit.Is(t, errorOf(streamtest.DialService(t.Context())(t.Context(), "tcp", "")), stream.ErrInvalidConfig)
}

// A check gets the committed output, and the input has its keys, headers and partitions.
func TestServiceCheckOfOutput(t *testing.T) {
	s := only(serviceOf(writes(func(r *kgo.Record) *kgo.Record {
		return kgo.StringRecord(fmt.Sprintf("%s %d %d", r.Key, r.Partition, len(r.Headers)))
	})), streamtest.FaultRetriableRefusal)
	s.Input, s.Partitions = nil, 3
	s.InputRecords = []stream.Record{
		{Topic: "in", Partition: 1, Key: []byte("k")}, {Topic: "in", Key: []byte("k"), Headers: []stream.Header{{Key: "h"}}},
	}
	byKey := stream.KeyPartitioner().Partition(&s.InputRecords[1], 3)
	s.Check = func(_ context.Context, output []stream.Record) error {
		streamtest.RequireValuesInAnyOrder(t, output, "k 1 0", fmt.Sprintf("k %d 1", byKey)) // this service passes at the first call
		return nil
	}
	passes(t, s, 4)
}

// The runs are bounded, reach the last record early, and the report has the requests that are left.
func TestServiceRunsAreBounded(t *testing.T) {
	s := only(serviceOf(copies), streamtest.FaultCrashBefore)
	s.Input, s.MaxRuns = map[string][]string{"in": strings.Fields("a b c d e f g h i")}, 6
	kit.Eq(t, "report", reportOn(t, s), "TortureService: the service has passed 6 runs, each with a fault "+
		"There are 18 faults; raise Service.MaxRuns to try all. Some or all were not tried at: "+
		`the OffsetCommit request of "g" that covers input record 2 to 4, 6 to 8 the Produce request with record 2 to 4, 6 to 8 for "out"`)
}

// A fault that never fires is no pass, and one whose step has gone comes at the last step.
func TestServiceFaultsThatDoNotFire(t *testing.T) {
	for audits, want := range map[int64]string{
		0: "2 of 8 faults have never fired",
		1: `and not at: the Produce request with record 2 for "audit"`,
	} {
		var starts atomic.Int64
		s := serviceOf(nil)
		s.OtherTopics = []string{"audit"}
		s.Run = func(ctx context.Context, addr string) error {
			n := audits
			if starts.Add(1) <= 2 {
				n = 2
			}
			return serviceOf(func(ctx context.Context, c *kgo.Client, records []*kgo.Record) error {
				if records[0].Offset < n {
					c.ProduceSync(ctx, &kgo.Record{Topic: "audit"})
				}
				return copies(ctx, c, records)
			}).Run(ctx, addr)
		}
		kit.Contains(t, reportOn(t, only(s, streamtest.FaultRetriableRefusal)), want)
	}
}

func TestServiceThatDoesNotWork(t *testing.T) {
	kit.Slow(t)
	with := func(change func(s *streamtest.Service)) streamtest.Service {
		s := serviceOf(copies)
		change(&s)
		return s
	}
	runs := func(run func(context.Context, string) error) streamtest.Service {
		return with(func(s *streamtest.Service) { s.Run = run })
	}
	restless := func(ctx context.Context, c *kgo.Client, _ []*kgo.Record) error {
		for kit.Pause(ctx, 2*time.Second) {
			_ = write(ctx, c, "tick")
		}
		return nil
	}
	for want, s := range map[string]streamtest.Service{
		"needs Service.Run":                       runs(nil),
		"exits again and again: no settings":      runs(func(context.Context, string) error { return errors.New("no settings") }),
		"as after t.Fatal":                        runs(func(context.Context, string) error { runtime.Goexit(); return nil }),
		"has not connected to the address":        runs(func(ctx context.Context, _ string) error { <-ctx.Done(); return nil }),
		"is still at work after 10m0s":            serviceOf(restless),
		`has not fetched 3 of the 3 records in`:   serviceOf(copies, kgo.ConsumeTopics("ni")),
		`OtherTopics: []string{"otu"} creates it`: serviceOf(copies, kgo.DefaultProduceTopic("otu")),
		`over 3s after it commits its input, raise Service.Quiet`: serviceOf(
			func(ctx context.Context, c *kgo.Client, records []*kgo.Record) error {
				return c.CommitRecords(ctx, records...)
			}),
		`no record to ["out"]. Its group "g" reads ["in"]. It has written to ["otu"]`: serviceOf(
			copies, kgo.DefaultProduceTopic("otu"), kgo.AllowAutoTopicCreation()),
		`not used the group "h"; its groups are ["g"]`: with(func(s *streamtest.Service) { s.Group = "h" }),
		"Service.Input has no records":                 with(func(s *streamtest.Service) { s.Input = nil }),
		"Service.Output or Service.Check is needed":    with(func(s *streamtest.Service) { s.Output = nil }),
		`"in" is both an input and an output`:          with(func(s *streamtest.Service) { s.Output = []string{"in"} }),
		`Service.Ignore has "id"`:                      with(func(s *streamtest.Service) { s.Ignore = []string{"id"} }),
		`no fault named "crash"`:                       with(func(s *streamtest.Service) { s.Without = []streamtest.Fault{"crash"} }),
		"there is no fault to try":                     only(serviceOf(copies)),
		"is negative":                                  with(func(s *streamtest.Service) { s.MaxRuns = -1 }),
		"raise Service.Partitions": with(func(s *streamtest.Service) {
			s.InputRecords = []stream.Record{{Topic: "in", Partition: 1}}
		}),
	} {
		fails(t, s, want)
	}
}

// A service that ignores its context neither blocks the test nor has an effect after its crash.
func TestServiceThatIgnoresItsContext(t *testing.T) {
	s := only(serviceOf(copies), streamtest.FaultCrashBefore)
	run := s.Run
	s.Run = func(ctx context.Context, addr string) error {
		defer time.Sleep(time.Minute)
		return run(ctx, addr)
	}
	kit.Contains(t, reportOn(t, s), "has passed 6 runs", "has not returned 10s after its context ended")
}

func FuzzParseFault(f *testing.F) {
	for _, text := range []string{"stall:Produce:out:3", "zombie:OffsetCommit:a:b:12", "crash-after:EndTxn::1", "stall:Do:1", "::"} {
		f.Add(text)
	}
	f.Fuzz(func(t *testing.T, text string) {
		if fault, err := plan.ParseFault(text); err == nil {
			kit.Eq(t, "fault", kit.Must(plan.ParseFault(fault.String()))(t), fault)
		}
	})
}
