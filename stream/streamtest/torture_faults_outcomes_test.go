package streamtest_test

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"go.uber.org/goleak"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/streamtest"
)

// probedCall is a call of the client whose outcomes a test collects.
type probedCall struct {
	// open returns a function that makes the call for the n-th time. limit gives the call its context.
	open func(s shop, limit func() context.Context) (call func(n int) error)
	// isKept reports whether that call has taken effect.
	isKept func(s shop, n int) bool
	want   []string
}

func isStored(s shop, n int) bool { return ordersIn(s.shopTrial, s.Engine(), "out")[n] > 0 }

func offsetOf(s shop, group string) int {
	return int(kit.Must(s.Engine().Admin().Groups(s.ctx, group))(s)[0].Offsets[in0].Offset)
}

var (
	recordOutcomes = []string{"deadline, lost", "disk full, lost", "partition, unknown, lost", "partition, unknown, kept"}
	storeOutcomes  = []string{"store, unknown, lost", "store, unknown, kept", "deadline, unknown, kept"}
)

var probedCalls = map[string]probedCall{
	"ProduceSync": {func(s shop, limit func() context.Context) func(int) error {
		p := s.producer(stream.ProducerConfig{DeliveryTimeout: time.Second})
		return func(n int) error { return errorOf(p.ProduceSync(limit(), orderRecord("out", n))) }
	}, isStored, append(recordOutcomes, "deadline, unknown, kept", "timeout, unknown, kept")},

	"ProduceAll": {func(s shop, limit func() context.Context) func(int) error {
		p := s.producer(stream.ProducerConfig{})
		return func(n int) error { return errorOf(p.ProduceAll(limit(), []stream.Record{*orderRecord("out", n)}, nil)) }
	}, isStored, append(recordOutcomes, "deadline, unknown, kept")},

	"Produce": {func(s shop, limit func() context.Context) func(int) error {
		p := s.producer(stream.ProducerConfig{DeliveryTimeout: time.Second})
		return func(n int) error {
			outcome := make(chan error, 1)
			p.Produce(limit(), orderRecord("out", n), func(_ stream.Receipt, err error) { outcome <- err })
			return <-outcome
		}
	}, isStored, []string{"disk full, lost", "partition, unknown, lost", "partition, unknown, kept", "timeout, unknown, kept"}},

	"Flush": {func(s shop, limit func() context.Context) func(int) error {
		p := s.producer(stream.ProducerConfig{Linger: time.Second})
		return func(n int) error {
			p.Produce(s.ctx, orderRecord("out", n), nil)
			return p.Flush(limit())
		}
	}, isStored, []string{"deadline, kept"}},

	"Enqueue": {func(s shop, limit func() context.Context) func(int) error {
		kit.Must(s.c.NewQueue(s.ctx, stream.QueueConfig{Group: "q", Topics: []string{"out"}}))(s)
		p := s.producer(stream.ProducerConfig{})
		return func(n int) error {
			r := orderRecord("out", n)
			r.Headers = []stream.Header{stream.JobID(strconv.Itoa(n))}
			return errorOf(stream.JobsOf(s.c, "q").Enqueue(limit(), p, r))
		}
	}, isStored, append(recordOutcomes, "deadline, unknown, kept")},

	"Txn.Commit": {func(s shop, limit func() context.Context) func(int) error {
		p := s.producer(stream.ProducerConfig{TransactionalID: "t"})
		return func(n int) error {
			tx := kit.Must(p.Begin(s.ctx))(s)
			tx.Produce(s.ctx, orderRecord("out", n), nil)
			return tx.Commit(limit())
		}
	}, isStored, append(storeOutcomes, "deadline, lost", "store, lost", "aborted, lost")},

	"Txn.Abort": {func(s shop, limit func() context.Context) func(int) error {
		p := s.producer(stream.ProducerConfig{TransactionalID: "t"})
		return func(n int) error {
			tx := kit.Must(p.Begin(s.ctx))(s)
			kit.Must(tx.ProduceSync(s.ctx, orderRecord("out", n)))(s)
			return tx.Abort(limit())
		}
	}, func(s shop, _ int) bool {
		return kit.Must(s.Engine().Admin().Transactions(s.ctx))(s)[0].State != "Ongoing"
	}, []string{"deadline, lost", "store, unknown, kept"}},

	"Consumer.Commit": {func(s shop, limit func() context.Context) func(int) error {
		s.feed()
		co := s.consumer(shopGroup())
		return func(int) error {
			kit.Must(co.Poll(s.ctx, 1))(s)
			return co.Commit(limit())
		}
	}, func(s shop, n int) bool { return offsetOf(s, "g") > n },
		append(storeOutcomes, "deadline, lost", "store, lost", "evicted, lost")},

	"Accept": {func(s shop, limit func() context.Context) func(int) error {
		s.feed()
		q := kit.Must(s.c.NewQueue(s.ctx, stream.QueueConfig{Group: "q", Topics: []string{"in"}}))(s)
		ds := kit.Must(q.Receive(s.ctx, orderCount))(s)
		return func(n int) error { return q.Accept(limit(), ds[n]) }
	}, func(s shop, n int) bool { return offsetOf(s, "q") > n },
		[]string{"deadline, lost", "deadline, unknown, kept", "store, unknown, kept"}},

	"Jobs.Cancel": {func(s shop, limit func() context.Context) func(int) error {
		s.feed()
		kit.Must(s.c.NewQueue(s.ctx, stream.QueueConfig{Group: "q", Topics: []string{"in"}}))(s)
		return func(n int) error {
			s.next() // faults are set at calls of the client and of the state, and Jobs is neither
			filter := stream.JobFilter{Topic: "in", Partition: new(int32(0)), Offset: new(int64(n))}
			return errorOf(stream.JobsOf(s.c, "q").Cancel(limit(), filter))
		}
	}, func(s shop, n int) bool { return offsetOf(s, "q") > n }, []string{"deadline, unknown, kept", "store, unknown, kept"}},

	"CreateTopic": {func(s shop, limit func() context.Context) func(int) error {
		return func(n int) error { return s.c.Admin().CreateTopic(limit(), strconv.Itoa(n), stream.TopicConfig{}) }
	}, func(s shop, n int) bool {
		return errorOf(s.Engine().Admin().Topics(s.ctx, strconv.Itoa(n))) == nil
	}, storeOutcomes},
}

// outcomeOf names an error and the effect of its call.
func outcomeOf(err error, isKept bool) string {
	name := err.Error()
	for _, kind := range []struct {
		name string
		err  error
	}{
		{"partition", stream.ErrPartitionFailed}, {"store", stream.ErrMetaFailed}, {"disk full", stream.ErrDiskFull},
		{"evicted", stream.ErrUnknownMember}, {"timeout", stream.ErrTimeout}, {"deadline", context.DeadlineExceeded},
		{"cancelled", context.Canceled}, {"aborted", stream.ErrTxnAborted},
	} {
		if errors.Is(err, kind.err) {
			name = kind.name
		}
	}
	if errors.Is(err, stream.ErrOutcomeUnknown) {
		name += ", unknown"
	}
	if isKept {
		return name + ", kept"
	}
	return name + ", lost"
}

// firstOutcome runs the call with the faults of a seed until it fails, and returns how, or "". The call's deadline is after timeout.
func (p probedCall) firstOutcome(t *testing.T, seed uint64, timeout time.Duration) (outcome string) {
	report := streamtest.TortureReport(t, 1, seed, func(t *shopTrial, c stream.Client) error {
		s := shop{shopTrial: t, c: c, ctx: t.Context()}
		kit.Must(t.Engine().Admin().EnsureTopic(s.ctx, "out", stream.TopicConfig{}))(t)
		var last context.Context
		call := p.open(s, func() context.Context {
			ctx, cancel := context.WithTimeout(s.ctx, timeout)
			t.Cleanup(cancel)
			last = ctx
			return ctx
		})
		for n := range orderCount {
			if err := call(n); err != nil {
				isEarly := errors.Is(err, context.DeadlineExceeded) && last.Err() == nil
				time.Sleep(10 * time.Second) // the engine recovers
				outcome = outcomeOf(err, p.isKept(s, n))
				if isEarly {
					outcome += ", early"
				}
				break
			}
		}
		return nil
	}, nil, withAnyTopic, streamtest.WithFaults())
	if report != "" {
		t.Fatal(report)
	}
	return outcome
}

// WithFaults gives each call the outcomes that it can have on a disk. In a program of one goroutine, no deadline comes early.
func TestWithFaultsGivesEachOutcome(t *testing.T) {
	kit.Slow(t)
	for _, name := range kit.Size([]string{"ProduceSync"}, slices.Sorted(maps.Keys(probedCalls))) {
		t.Run(name, func(t *testing.T) {
			call, seen := probedCalls[name], map[string]int{}
			isMissing := func(outcome string) bool { return seen[outcome] == 0 }
			for n := 0; n < 1000 && slices.ContainsFunc(call.want, isMissing); n++ {
				outcome := call.firstOutcome(t, streamtest.LateSeed(n), time.Millisecond)
				kit.Eq(t, "early: "+outcome, strings.HasSuffix(outcome, "early"), false)
				seen[outcome]++
			}
			t.Log(seen)
			if i := slices.IndexFunc(call.want, isMissing); i >= 0 {
				t.Errorf("no run had the outcome %q", call.want[i])
			}
		})
	}
}

// A caller without a near deadline never runs out of time.
func TestWithFaultsEndsNoPatientCall(t *testing.T) {
	for _, name := range kit.Size([]string{"ProduceAll"}, []string{"ProduceAll", "Txn.Commit", "Consumer.Commit", "Accept"}) {
		for n := range kit.Rounds(15, 50) {
			outcome := probedCalls[name].firstOutcome(t, streamtest.LateSeed(n), time.Hour)
			kind, _, _ := strings.Cut(outcome, ",")
			kit.Eq(t, name+": "+outcome, slices.Contains([]string{"deadline", "timeout", "cancelled"}, kind), false)
		}
	}
}

// impatientSender sends each order with a deadline, and again if that has passed. Its callers hold a mutex meanwhile.
type impatientSender struct {
	callers   int
	config    stream.ProducerConfig
	hasPassed func(ctx context.Context, err error) bool
}

var impatientSenders = map[string]impatientSender{
	"by its context": {callers: 1, hasPassed: func(ctx context.Context, _ error) bool { return ctx.Err() != nil }},
	"by the error":   {callers: 3, hasPassed: func(_ context.Context, err error) bool { return errors.Is(err, context.DeadlineExceeded) }},
	"by DeliveryTimeout": {callers: 1, config: stream.ProducerConfig{DeliveryTimeout: time.Millisecond},
		hasPassed: func(_ context.Context, err error) bool { return errors.Is(err, stream.ErrTimeout) }},
}

// workload has the mistake unless the producer is named.
func (i impatientSender) workload(name string) func(*shopTrial, stream.Client) error {
	return func(t *shopTrial, c stream.Client) error {
		config := i.config
		config.Name = name
		p := kit.Must(c.NewProducer(t.Context(), config))(t)
		var mutex sync.Mutex
		var sent int64
		sendNext := func() error {
			mutex.Lock()
			defer mutex.Unlock()
			r := orderRecord("out", int(sent))
			sent++
			if name != "" {
				r.Sequence = sent
			}
			for {
				ctx, cancel := context.WithTimeout(t.Context(), 500*time.Microsecond)
				_, err := p.ProduceSync(ctx, r)
				again := err != nil && t.Context().Err() == nil && i.hasPassed(ctx, err)
				cancel()
				if !again {
					return err
				}
			}
		}
		send := func() (err error) {
			for n := 0; n < orderCount/i.callers && err == nil; n++ {
				err = sendNext()
			}
			return err
		}
		for range i.callers - 1 {
			t.Go(send)
		}
		return send()
	}
}

func sentAtMostOnce(t *shopTrial, c stream.Client, _ *shopDB) {
	if n := slices.Max(new(ordersIn(t, c, "out"))[:]); n > 1 {
		t.Errorf("an order is stored %d times", n)
	}
}

// A caller that gives up during ProduceSync and sends again is found. With a name and sequences, it raises no alarm.
func TestWithFaultsFindsARecordThatIsSentAgain(t *testing.T) {
	for _, name := range kit.Size([]string{"by the error"}, slices.Sorted(maps.Keys(impatientSenders))) {
		sender := impatientSenders[name]
		t.Run(name, func(t *testing.T) {
			var needed []uint64
			for range tortureFinds() {
				report := streamtest.TortureReport(t, 500, 0, sender.workload(""), sentAtMostOnce, withAnyTopic, streamtest.WithFaults())
				for _, want := range []string{"runs out of time after its effect", "likely cause: sent again"} {
					kit.Eq(t, fmt.Sprintf("%q in\n%s", want, report), strings.Contains(report, want), true)
				}
				needed = append(needed, numberAfter(report, "run "))
			}
			slices.Sort(needed)
			t.Logf("the finds took %v runs", needed)
			streamtest.Torture(t, 3*tortureRuns(), sender.workload("sender"), sentAtMostOnce, withAnyTopic, streamtest.WithFaults())
		})
	}
}

// sendUnlessTimedOut is a correct program with two goroutines. It sends a record again unless its context has ended or the engine has
// failed, and a real engine gives it no other error.
func sendUnlessTimedOut(t *shopTrial, c stream.Client) error {
	p := kit.Must(c.NewProducer(t.Context(), stream.ProducerConfig{}))(t)
	done := make(chan struct{})
	defer close(done)
	go func() { <-done }()
	for n := 0; n < orderCount; {
		ctx, cancel := context.WithTimeout(t.Context(), 5*time.Second)
		_, err := p.ProduceSync(ctx, orderRecord("out", n))
		hasTimedOut := ctx.Err() != nil
		cancel()
		switch {
		case err == nil || hasTimedOut:
			n++
		case !errors.Is(err, context.DeadlineExceeded):
			return err
		}
	}
	return nil
}

// If a program fails after a call has timed out before its context, the report names the option that prevents that. With the option, a
// record that is sent again after another fault is still found.
func TestWithoutDeadlineFaults(t *testing.T) {
	kit.Slow(t)
	const name = "streamtest.WithoutDeadlineFaults()"
	options := []streamtest.Option{withAnyTopic, streamtest.WithFaults()}
	report := streamtest.TortureReport(t, 500, 0, sendUnlessTimedOut, sentAtMostOnce, options...)
	kit.Contains(t, report, name)

	options = append(options, streamtest.WithoutDeadlineFaults())
	seed := numberAfter(report, "RUNNEL_TORTURE_SEED=")
	kit.Eq(t, "report", streamtest.TortureReport(t, 1, seed, sendUnlessTimedOut, sentAtMostOnce, options...), "")
	streamtest.Torture(t, 3*tortureRuns(), sendUnlessTimedOut, sentAtMostOnce, options...)

	report = streamtest.TortureReport(t, 500, 0, impatientSenders["by DeliveryTimeout"].workload(""), sentAtMostOnce, options...)
	kit.Contains(t, report, "likely cause: sent again")
	kit.Eq(t, "the option is named", strings.Contains(report, name), false)
}

// A timer may start a goroutine that waits for the caller's mutex while the kit lets a deadline pass. That fails no correct program.
func TestWithFaultsPassesATimerBehindAMutex(t *testing.T) {
	kit.LongOnly(t, "it waits for the watchdog in real time")
	var stalls atomic.Int32
	var mutex sync.Mutex // the test holds it in place of the caller, so that it can let the run end afterwards
	mutex.Lock()
	defer goleak.VerifyNone(t, goleak.IgnoreCurrent())
	defer mutex.Unlock()
	streamtest.Torture(t, 200, func(t *shopTrial, c stream.Client) error {
		p := kit.Must(c.NewProducer(t.Context(), stream.ProducerConfig{}))(t)
		send := func(n int) error {
			flush := time.AfterFunc(100*time.Millisecond, func() {
				stalls.Add(1)
				mutex.Lock()
				defer mutex.Unlock()
			})
			defer flush.Stop()
			ctx, cancel := context.WithTimeout(t.Context(), 5*time.Second)
			defer cancel()
			_, err := p.ProduceSync(ctx, orderRecord("out", n))
			return err
		}
		for n := range orderCount {
			if err := send(n); err != nil {
				return err
			}
		}
		return nil
	}, sentAtMostOnce, withAnyTopic, streamtest.WithFaults(), streamtest.WithStallLimit(300*time.Millisecond))
	kit.Eq(t, "runs that have stood still", stalls.Load(), 1)
}
