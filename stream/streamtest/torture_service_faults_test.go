package streamtest_test

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"net/http"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/streamtest"
)

// Kafka does not tell a producer with acks=1 that it lacks replicas.
func TestRetriableRefusalWithLeaderAcks(t *testing.T) {
	s := serviceOf(ignoresErrors, kgo.RecordRetries(0), kgo.DisableIdempotentWrite(), kgo.RequiredAcks(kgo.LeaderAck()))
	fails(t, only(s, streamtest.FaultRetriableRefusal), "refused with NOT_LEADER_")
}

// With a short Quiet, the first faults come within the first second of the test. Such a run must not end before its output has been read.
func TestShortQuiet(t *testing.T) {
	for _, kind := range []streamtest.Fault{streamtest.FaultCrashBefore, streamtest.FaultDeploy} {
		s := only(serviceOf(copies), kind)
		s.Quiet = 100 * time.Millisecond
		kit.Contains(t, reportOn(t, s), "the service has passed")
	}
}

// transactional returns a service with a new transactional id for each start.
func transactional(opts ...kgo.Opt) streamtest.Service {
	s := exactlyOnce(serviceOf(nil))
	s.Run = func(ctx context.Context, addr string) error {
		session, err := kgo.NewGroupTransactSession(append(opts, kgo.SeedBrokers(addr), kgo.Dialer(streamtest.DialService(ctx)),
			kgo.ConsumerGroup("g"), kgo.ConsumeTopics("in"), kgo.DefaultProduceTopic("out"), kgo.TransactionalID(rand.Text()),
			kgo.FetchIsolationLevel(kgo.ReadCommitted()))...)
		if err != nil {
			return err
		}
		defer session.Close()
		for ctx.Err() == nil && err == nil {
			for _, r := range session.PollRecords(ctx, 1).Records() {
				if err := errors.Join(session.Begin(), write(ctx, session.Client(), string(r.Value))); err != nil {
					return err
				}
				_, err = session.End(ctx, kgo.TryCommit)
			}
		}
		return err
	}
	return s
}

// The successor of a crashed instance does not wait long for its open transaction, with or without offsets in that.
func TestOpenTransactionCostsLittleTime(t *testing.T) {
	onOneThread(t)
	for _, fault := range []string{"crash-after:Produce:out:2", "crash-before:EndTxn::3"} {
		t.Setenv("RUNNEL_SERVICE_FAULT", fault)
		synctest.Test(t, func(t *testing.T) {
			s := transactional()
			s.Quiet = 20 * time.Second
			began := time.Now()
			kit.Contains(t, trapReport(t, s), "has passed 1 run")
			if took := time.Since(began) - s.Quiet; took > 4*time.Second {
				t.Errorf("the run with %s takes %v", fault, took)
			}
		})
	}
}

// reportsWithin requires a report that has some parts, and comes within a virtual time.
func reportsWithin(t *testing.T, limit time.Duration, s streamtest.Service, parts ...string) {
	t.Helper()
	onOneThread(t)
	synctest.Test(t, func(t *testing.T) {
		s.Parallel = 1
		began := time.Now()
		kit.Contains(t, trapReport(t, s), parts...)
		if took := time.Since(began); took > limit {
			t.Errorf("the verdict takes %v", took)
		}
	})
}

// The abort of an open transaction gives the successor a fresh start, but not if each instance leaves one.
func TestServiceThatAlwaysExitsInATransaction(t *testing.T) {
	s := serviceOf(func(ctx context.Context, c *kgo.Client, records []*kgo.Record) error {
		return errors.Join(c.BeginTransaction(), write(ctx, c, string(records[0].Value)), errors.New("no rate"))
	}, kgo.TransactionalID("t"))
	reportsWithin(t, time.Minute, s, "exits again and again: no rate")
}

// A successor that waits for the offsets of an open transaction may never rest, as when it reads its own heartbeats.
func TestOpenTransactionBesideHeartbeats(t *testing.T) {
	s := transactional(kgo.TransactionTimeout(15 * time.Minute))
	run := s.Run
	s.OtherTopics = []string{"heartbeats"}
	s.Run = func(ctx context.Context, addr string) error {
		c, err := kgo.NewClient(kgo.SeedBrokers(addr), kgo.Dialer(streamtest.DialService(ctx)), kgo.ConsumeTopics("heartbeats"))
		if err != nil {
			return err
		}
		defer c.Close()
		go func() {
			for kit.Pause(ctx, 500*time.Millisecond) {
				c.Produce(ctx, &kgo.Record{Topic: "heartbeats"}, nil)
				c.PollFetches(ctx)
			}
		}()
		return run(ctx, addr)
	}
	t.Setenv("RUNNEL_SERVICE_FAULT", "crash-before:EndTxn::3")
	reportsWithin(t, 30*time.Second, s, "has passed 1 run")
}

// twoPhaseSink works as the sink of Flink does. It stores each open transaction in a checkpoint, and then commits it. After a start it
// commits that of the last checkpoint, beside its consumer and after a delay.
func twoPhaseSink(delay time.Duration) streamtest.Service {
	type checkpoint struct {
		next int64
		end  *kmsg.EndTxnRequest
	}
	var stored streamtest.State[checkpoint]
	s := exactlyOnce(serviceOf(nil))
	s.Run = func(ctx context.Context, addr string) error {
		connect := func(opts ...kgo.Opt) *kgo.Client { // the options are valid
			c, _ := kgo.NewClient(append(opts, kgo.SeedBrokers(addr), kgo.Dialer(streamtest.DialService(ctx)), kgo.DefaultProduceTopic("out"))...)
			return c
		}
		var last checkpoint
		_ = stored.View(ctx, func(c *checkpoint) { last = *c })
		recovered := make(chan struct{})
		go func() {
			defer close(recovered)
			if last.end != nil && kit.Pause(ctx, delay) {
				c := connect()
				defer c.Close()
				_, _ = new(*last.end).RequestWith(ctx, c) // Flink only logs a transaction that is gone
			}
		}()
		return serviceOf(func(ctx context.Context, consumer *kgo.Client, records []*kgo.Record) error {
			<-recovered
			if r := records[0]; r.Offset >= last.next {
				end := kmsg.EndTxnRequest{TransactionalID: rand.Text(), Commit: true}
				c := connect(kgo.TransactionalID(end.TransactionalID))
				defer c.Close()
				err := errors.Join(c.BeginTransaction(), write(ctx, c, string(r.Value)))
				if err == nil {
					end.ProducerID, end.ProducerEpoch, err = c.ProducerID(ctx)
				}
				if err == nil {
					err = stored.Do(ctx, func(c *checkpoint) { *c = checkpoint{r.Offset + 1, new(end)} })
				}
				if err != nil {
					return err
				}
				resp, err := new(end).RequestWith(ctx, c)
				if err != nil || resp.ErrorCode != 0 {
					return errors.Join(err, kerr.UnknownServerError)
				}
			}
			return consumer.CommitRecords(ctx, records...)
		}).Run(ctx, addr)
	}
	return s
}

// The transaction of a crashed instance stays open for its successor.
func TestSinkThatCommitsAfterItsRestart(t *testing.T) {
	kit.Slow(t)
	kit.Contains(t, reportOn(t, twoPhaseSink(time.Second)), "TortureService: the service has passed")
	kit.Contains(t, reportOn(t, only(twoPhaseSink(8*time.Second), streamtest.FaultCrashBefore)), "TortureService: the service has passed")
}

// An open transaction hides the records after it, so it is aborted before the verdict.
func TestOpenTransactionHidesNoRepeat(t *testing.T) {
	s := exactlyOnce(serviceOf(nil))
	s.Run = func(ctx context.Context, addr string) error {
		var pending []*kgo.Record
		return serviceOf(func(ctx context.Context, c *kgo.Client, records []*kgo.Record) error {
			pending = append(pending, records...)
			err := errors.Join(c.BeginTransaction(), write(ctx, c, string(records[0].Value)))
			if err == nil {
				err = c.EndTransaction(ctx, kgo.TryCommit)
			}
			if err != nil || records[0].Offset < 2 {
				return err
			}
			return c.CommitRecords(ctx, pending...)
		}, kgo.TransactionalID(rand.Text())).Run(ctx, addr)
	}
	t.Setenv("RUNNEL_SERVICE_FAULT", "crash-after:Produce:out:3")
	fails(t, s, `repeats a record record: "a"`)
}

// withWholePolls returns a service whose handler gets all three records at once. The handler's context outlives that of the
// service, and isStopping says whether the latter has ended.
func withWholePolls(
	handle func(ctx context.Context, c *kgo.Client, records []*kgo.Record, isStopping func() bool) error,
) streamtest.Service {
	s := serviceOf(nil)
	s.Run = func(ctx context.Context, addr string) error {
		return serviceOf(func(ctx context.Context, c *kgo.Client, records []*kgo.Record) error {
			//lint:ignore SA1012 a nil context takes what is buffered
			records = append(records, c.PollFetches(nil).Records()...)
			graceful, cancel := context.WithTimeout(context.WithoutCancel(ctx), time.Minute)
			defer cancel()
			return handle(graceful, c, records, func() bool { return ctx.Err() != nil })
		}).Run(ctx, addr)
	}
	return only(s, streamtest.FaultDeploy)
}

// leavesItsPoll stops between two records. It then commits those that it has handled if isCorrect, and otherwise all.
func leavesItsPoll(isCorrect bool, handle func(ctx context.Context, c *kgo.Client, value string) error) streamtest.Service {
	return withWholePolls(func(ctx context.Context, c *kgo.Client, records []*kgo.Record, isStopping func() bool) error {
		done := 0
		for ; done < len(records) && !isStopping(); done++ {
			if err := handle(ctx, c, string(records[done].Value)); err != nil {
				return err
			}
		}
		if isCorrect {
			records = records[:done]
		}
		return errors.Join(c.Flush(ctx), c.CommitRecords(ctx, records...))
	})
}

const commitsAtTheStop = "After it was told to stop, the service committed offset 3 of in-0"

func TestDeploy(t *testing.T) {
	kit.Slow(t)
	passes(t, exactlyOnce(leavesItsPoll(true, write)), 3+1+4)
	fails(t, leavesItsPoll(false, write), `loses a record`, "fault: a deploy at", "instance 1 is told to stop",
		"instance 1 ends", commitsAtTheStop)

	// This one ends with its context, in the middle of any request.
	passes(t, only(serviceOf(copies), streamtest.FaultDeploy), 3+3+4)
	kit.Contains(t, reportOn(t, only(transactional(), streamtest.FaultDeploy)), "TortureService: the service has passed")
}

// A service may send no request between the records of a poll.
func TestDeployBetweenRequests(t *testing.T) {
	collects := func(isCorrect bool) streamtest.Service {
		return withWholePolls(func(ctx context.Context, c *kgo.Client, records []*kgo.Record, isStopping func() bool) error {
			var batch []*kgo.Record
			for len(batch) < len(records) && !isStopping() {
				time.Sleep(7 * time.Millisecond)
				batch = append(batch, kgo.SliceRecord(records[len(batch)].Value))
			}
			if err := c.ProduceSync(ctx, batch...).FirstErr(); err != nil {
				return err
			}
			if isCorrect {
				records = records[:len(batch)]
			}
			return c.CommitRecords(ctx, records...)
		})
	}
	kit.Contains(t, reportOn(t, collects(true)), "TortureService: the service has passed")
	fails(t, collects(false), "fault: a deploy at the next Fetch request after the first input", commitsAtTheStop, "deploy:Refetch::1")
	t.Setenv("RUNNEL_SERVICE_FAULT", "deploy:Poll::10")
	fails(t, collects(false), "fault: a deploy at millisecond 10 after the first input", commitsAtTheStop)
}

// State.Do works until the service has ended.
func TestDeployWithState(t *testing.T) {
	var rows streamtest.State[[]string]
	insert := func(ctx context.Context, _ *kgo.Client, value string) error {
		return rows.Do(ctx, func(rows *[]string) { *rows = append(*rows, value) })
	}
	checked := func(s streamtest.Service) streamtest.Service {
		s.Output = nil
		s.Check = func(ctx context.Context, _ []stream.Record) (err error) {
			_ = rows.View(ctx, func(rows *[]string) {
				if !slices.Equal(*rows, []string{"a", "b", "c"}) {
					err = fmt.Errorf("the rows are %s", strings.Join(*rows, ""))
				}
			})
			return err
		}
		return s
	}
	fails(t, checked(leavesItsPoll(false, insert)), "check: the rows are a ", commitsAtTheStop)

	// This one commits first, so it has to finish its record with a context that has ended.
	passes(t, checked(only(serviceOf(func(ctx context.Context, c *kgo.Client, records []*kgo.Record) error {
		if err := c.CommitRecords(context.WithoutCancel(ctx), records...); err != nil {
			return err
		}
		time.Sleep(time.Second)
		return insert(ctx, c, string(records[0].Value))
	}), streamtest.FaultDeploy)), 3+3+4)
}

func TestDeployKillsAfterTheGraceTime(t *testing.T) {
	s := withWholePolls(func(ctx context.Context, c *kgo.Client, records []*kgo.Record, isStopping func() bool) error {
		err := c.CommitRecords(ctx, records...)
		if isStopping() {
			time.Sleep(20 * time.Second)
		}
		for _, r := range records {
			err = errors.Join(err, write(ctx, c, string(r.Value)))
		}
		return err
	})
	fails(t, s, "loses a record", "instance 1 is killed, 5s after it was told to stop", "raise Service.Grace")
	s.Grace = 30 * time.Second
	passes(t, s, 3+1+4)
}

// progressTrap also keeps the notes before the report.
type progressTrap struct {
	*reportTrap
	notes []string
}

func (p *progressTrap) Logf(format string, args ...any) {
	p.notes = append(p.notes, fmt.Sprintf(format, args...))
}

// A clean run says what it waits for, and one that cannot end says why within Patience.
func TestCleanRunsExplainThemselves(t *testing.T) {
	withoutGroup := func(start kgo.Offset) streamtest.Service {
		s := only(serviceOf(nil), streamtest.FaultCrashBefore)
		s.Run = func(ctx context.Context, addr string) error {
			c, err := kgo.NewClient(kgo.SeedBrokers(addr), kgo.Dialer(streamtest.DialService(ctx)), kgo.ConsumeTopics("in"),
				kgo.ConsumeResetOffset(start), kgo.DefaultProduceTopic("out"))
			if err != nil {
				return err
			}
			defer c.Close()
			for ctx.Err() == nil {
				c.PollFetches(ctx).EachRecord(func(r *kgo.Record) { _ = write(ctx, c, string(r.Value)) })
			}
			return nil
		}
		return s
	}
	ticks := serviceOf(func(ctx context.Context, c *kgo.Client, records []*kgo.Record) error {
		err := copies(ctx, c, records)
		for records[0].Offset == 2 && kit.Pause(ctx, time.Second) {
			_ = write(ctx, c, "tick")
		}
		return err
	})
	onOneThread(t)
	for _, c := range []struct {
		service      streamtest.Service
		note, report string
		limit        time.Duration
	}{
		{withoutGroup(kgo.NewOffset().AtEnd()), "", "It has begun to read in-0 at its end", 12 * time.Second},
		{withoutGroup(kgo.NewOffset().AtStart()), "no group commits it. So the run ends after 1m0s of rest", "", 70 * time.Second},
		{ticks, "has committed its input, and is still at work", `still at work 1m0s after it has committed its input`, 65 * time.Second},
	} {
		synctest.Test(t, func(t *testing.T) {
			trap := &progressTrap{reportTrap: &reportTrap{TB: t}}
			began := time.Now()
			done := make(chan struct{})
			go func() {
				defer close(done)
				streamtest.TortureService(trap, c.service)
			}()
			<-done
			kit.Contains(t, strings.Join(trap.notes, "\n"), c.note)
			kit.Contains(t, trap.report, c.report)
			if took := time.Since(began); took > c.limit {
				t.Errorf("%q has taken %v", trap.report, took)
			}
		})
	}
}

// The time of one clean run does not count against the other.
func TestQuickCleanRunAfterASlowOne(t *testing.T) {
	var starts atomic.Int64
	s := only(serviceOf(copies, kgo.ProducerLinger(0)), streamtest.FaultStall)
	run := s.Run
	s.Run = func(ctx context.Context, addr string) error {
		if starts.Add(1) == 1 {
			kit.Pause(ctx, 59*time.Second)
		}
		return run(ctx, addr)
	}
	kit.Contains(t, reportOn(t, s), "TortureService: the service has passed")
}

// The exchange at which a deploy comes is served, so a service that finishes its record does no work twice.
func TestDeployAtADependency(t *testing.T) {
	kit.Slow(t)
	t.Setenv("RUNNEL_SERVICE_FAULT", "deploy:Exchange:db:1")
	for isCorrect, want := range map[bool]string{true: "has passed 3", false: commitsAtTheStop} {
		s := postingService(t)
		s.Run = leavesItsPoll(isCorrect, func(ctx context.Context, _ *kgo.Client, value string) error {
			response, err := http.Post("http://"+streamtest.DependencyAddr(ctx, "db"), "text/plain", strings.NewReader(value))
			if err != nil {
				return err
			}
			return response.Body.Close()
		}).Run
		kit.Contains(t, trapReport(t, s), want)
	}
}
