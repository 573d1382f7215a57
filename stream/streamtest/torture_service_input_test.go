package streamtest_test

import (
	"context"
	"errors"
	"fmt"
	"math"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/streamtest"
)

// withOneKey gives a service three records of one key, whose order it has to keep.
func withOneKey(s streamtest.Service) streamtest.Service {
	for _, value := range s.Input["in"] {
		s.InputRecords = append(s.InputRecords, stream.Record{Topic: "in", Key: []byte("k"), Value: []byte(value)})
	}
	s.Input, s.Ordered = nil, true
	return s
}

// inWorkers returns a handler that gives each record of the input to a worker, which begins after a delay.
func inWorkers(delay func(r *kgo.Record) time.Duration) handler {
	return func(ctx context.Context, c *kgo.Client, records []*kgo.Record) error {
		//lint:ignore SA1012 a nil context takes only what is buffered
		records = append(records, c.PollRecords(nil, 2).Records()...)
		errs := make([]error, len(records))
		var workers sync.WaitGroup
		for i, r := range records {
			workers.Go(func() {
				kit.Pause(ctx, delay(r))
				errs[i] = c.ProduceSync(ctx, kgo.KeySliceRecord(r.Key, r.Value)).FirstErr()
			})
		}
		workers.Wait()
		if err := errors.Join(errs...); err != nil {
			return err
		}
		return c.CommitRecords(ctx, records...)
	}
}

func TestServiceKeepsTheOrderOfAKey(t *testing.T) {
	kit.Slow(t)
	passes(t, withOneKey(serviceOf(copies)), faultsOfCopies)

	s := withOneKey(serviceOf(inWorkers(func(r *kgo.Record) time.Duration { return time.Duration(r.Offset) * time.Second })))
	fails(t, s, "changes the order of a key's records", `"b" with the key "k"`, `record: "a"`, "only when its input was delivered again")
	s.Ordered = false
	kit.Contains(t, reportOn(t, only(s, streamtest.FaultFinalRefusal)), "has passed")

	var starts atomic.Int64
	fails(t, withOneKey(serviceOf(inWorkers(func(r *kgo.Record) time.Duration {
		if r.Offset == 0 && starts.Add(1) == 2 {
			return time.Minute / 2
		}
		return time.Duration(r.Offset) * time.Second
	}))), "even without a fault, the service does not keep the order")

	s = serviceOf(copies)
	s.Ordered = true
	fails(t, s, "Service.Ordered has nothing to compare")
	s.Ignore = []string{"key"}
	fails(t, s, "or if the key is ignored")
}

func TestServiceWithBadRecords(t *testing.T) {
	kit.Slow(t)
	isBad := func(r *kgo.Record) bool { return len(r.Value) != 1 }
	with := func(onBad handler) streamtest.Service {
		s := only(serviceOf(func(ctx context.Context, c *kgo.Client, records []*kgo.Record) error {
			if isBad(records[0]) {
				return onBad(ctx, c, records)
			}
			return copies(ctx, c, records)
		}))
		s.BadRecords = true
		return s
	}
	skips := func(context.Context, *kgo.Client, []*kgo.Record) error { return nil }
	passes(t, with(skips), 2*3)
	passes(t, exactlyOnce(withOneKey(with(copies))), 2*3)

	s := only(serviceOf(writes(func(r *kgo.Record) *kgo.Record { return kgo.StringRecord(fmt.Sprint(r.Offset, r.Value)) })))
	s.BadRecords, s.Partitions = true, 2
	passes(t, s, 2*3)

	s = with(func(_ context.Context, _ *kgo.Client, records []*kgo.Record) error {
		if records[0].Value == nil {
			return errors.New("no value")
		}
		return nil
	})
	fails(t, s, "gets stuck", "has exited 10 times", `fault: a tombstone before record 2 of "in"`, "with the bad record at offset 1 of in-0",
		"gets the bad record again and again", "RUNNEL_SERVICE_FAULT=tombstone:Input:in:2")
	s.Without = append(s.Without, streamtest.FaultTombstone)
	passes(t, s, 2*2)

	fails(t, with(func(ctx context.Context, c *kgo.Client, _ []*kgo.Record) error {
		return c.CommitRecords(ctx, c.PollFetches(ctx).Records()...)
	}), `loses a record record: "b"`, "whole batch")

	// This one writes all other records before it fails.
	fails(t, with(func(ctx context.Context, c *kgo.Client, _ []*kgo.Record) error {
		c.PollFetches(ctx).EachRecord(func(r *kgo.Record) { _ = write(ctx, c, string(r.Value)) })
		kit.Pause(ctx, time.Second)
		return errors.New("a bad record")
	}), "gets stuck")

	t.Setenv("RUNNEL_SERVICE_FAULT", "garbage:Input:in:4")
	fails(t, with(skips), `lacks the place for garbage before record 4 of "in"`)
}

// A service may restart its consumer without exiting, as KafkaJS does. It may also give up a record after many such tries.
func TestServiceThatRestartsItselfAtABadRecord(t *testing.T) {
	givesUpAfter := func(maxTries int) streamtest.Service {
		s := only(serviceOf(nil))
		s.BadRecords = true
		s.Run = func(ctx context.Context, addr string) error {
			for tries := 0; kit.Pause(ctx, time.Second); tries++ {
				_ = serviceOf(func(ctx context.Context, c *kgo.Client, records []*kgo.Record) error {
					if len(records[0].Value) != 1 && tries < maxTries {
						return errors.New("a bad record")
					}
					return copies(ctx, c, records)
				}).Run(ctx, addr)
			}
			return nil
		}
		return s
	}
	t.Setenv("RUNNEL_SERVICE_FAULT", "garbage:Input:in:2")
	reportsWithin(t, 90*time.Second, givesUpAfter(math.MaxInt), "gets stuck", "again and again for 1m0s", "gets the bad record again")
	kit.Contains(t, reportOn(t, givesUpAfter(20)), "has passed 1 run")
}

func TestServiceAtItsFirstStart(t *testing.T) {
	first := func(opts ...kgo.Opt) streamtest.Service {
		s := only(serviceOf(copies, opts...))
		s.FirstStart, s.Partitions = true, 2
		return s
	}
	for _, protocol := range groupProtocols {
		kit.Contains(t, reportOn(t, exactlyOnce(first(protocol))), "has passed 1 run")
		fails(t, first(protocol, kgo.ConsumeResetOffset(kgo.NewOffset().AtEnd())),
			`loses a record`, "and 2 more", "fault: a first start", "auto.offset.reset=earliest", "RUNNEL_SERVICE_FAULT=first-start:Input::1")
	}
}
