package cluster_test

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/runnelmq/runnel/internal/client"
	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/internal/test/slowlink"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/cluster"
	"github.com/runnelmq/runnel/stream/streamtest"
)

const windowTrip = 100 * time.Millisecond

var longLink = slowlink.Config{RoundTrip: windowTrip}

// windowed returns a producer with a window of so many requests, which has written the record "first" to partition 0 of the topic t.
func windowed(ctx context.Context, t *testing.T, b *farBroker, requests int, config stream.ProducerConfig) stream.Producer {
	t.Helper()
	create(t, b.Engine, "t", 1)
	p := newProducer(t, connect(t, []string{b.Addr}, cluster.Options{Dial: b.link.Dial, MaxRequestsInFlight: requests}), config)
	kit.Must(p.ProduceSync(ctx, &stream.Record{Topic: "t", Value: []byte("first")}))(t)
	return p
}

// produceNumbers sends the numbers from 0 to n-1, and returns their errors.
func produceNumbers(ctx context.Context, t *testing.T, p stream.Producer, n int) []error {
	t.Helper()
	errs := make([]error, n)
	for i := range n {
		p.Produce(ctx, &stream.Record{Topic: "t", Value: []byte(strconv.Itoa(i))}, func(_ stream.Receipt, err error) { errs[i] = err })
	}
	kit.Check(t, p.Flush(ctx))
	return errs
}

// afterFirst returns the values that follow the record "first".
func afterFirst(t *testing.T, b *farBroker) []string {
	t.Helper()
	return values(drain(t, b.Engine, stream.ReadUncommitted, tp("t", 0)))[1:]
}

func TestWindowSetsTheRoundTrips(t *testing.T) {
	for _, c := range []struct{ requests, maxInFlight, trips int }{{0, 0, 4}, {1, 0, 20}, {1, 5, 20}, {5, 0, 4}, {2, 0, 10}, {5, 2, 10}, {5, 1000, 4}} {
		t.Run(fmt.Sprint(c), func(t *testing.T) {
			onLink(t, longLink, func(ctx context.Context, t *testing.T, b *farBroker) {
				p := windowed(ctx, t, b, c.requests, stream.ProducerConfig{BatchSize: 1, MaxInFlight: c.maxInFlight})
				start := time.Now()
				kit.Check(t, errors.Join(produceNumbers(ctx, t, p, 20)...))
				kit.Eq(t, "round trips", int(time.Since(start)/windowTrip), c.trips)
				kit.Eq(t, "values", afterFirst(t, b), numbers(0, 20))
			})
		})
	}
}

// A producer that halts at its first failure must know the outcome of a batch before it sends the next.
func TestHaltingProducerHasNoWindow(t *testing.T) {
	onLink(t, longLink, func(ctx context.Context, t *testing.T, b *farBroker) {
		create(t, b.Engine, "t", 1)
		c := connect(t, []string{b.Addr}, cluster.Options{Dial: b.link.Dial})
		p := kit.Must(c.NewProducer(client.WithHalt(ctx), stream.ProducerConfig{BatchSize: 1}))(t)
		kit.Must(p.ProduceSync(ctx, &stream.Record{Topic: "t"}))(t)
		start := time.Now()
		kit.Check(t, errors.Join(produceNumbers(ctx, t, p, 20)...))
		kit.Eq(t, "round trips", int(time.Since(start)/windowTrip), 20)
	})
}

func TestWindowIsAtMostFive(t *testing.T) {
	for _, n := range []int{-1, 6} {
		_, err := cluster.Connect(t.Context(), []string{"127.0.0.1:1"}, &cluster.Options{MaxRequestsInFlight: n})
		kit.Says(t, err, stream.ErrInvalidConfig, "MaxRequestsInFlight")
	}
}

// A batch behind another one lingers as long as it would alone, and no longer.
func TestWindowKeepsToLinger(t *testing.T) {
	onLink(t, longLink, func(ctx context.Context, t *testing.T, b *farBroker) {
		const linger = 10 * time.Millisecond
		p := windowed(ctx, t, b, 5, stream.ProducerConfig{Linger: linger})
		p.Produce(ctx, &stream.Record{Topic: "t"}, nil)
		time.Sleep(2 * linger)
		start := time.Now()
		took := make(chan time.Duration)
		p.Produce(ctx, &stream.Record{Topic: "t"}, func(stream.Receipt, error) { took <- time.Since(start) })
		kit.Eq(t, "latency", (<-took).Truncate(linger), linger+windowTrip)
	})
}

// A broker that does not know the producer accepts any sequence, so the first batch goes alone.
func TestWindowOpensAfterAnAcknowledgement(t *testing.T) {
	onLink(t, longLink, func(ctx context.Context, t *testing.T, b *farBroker) {
		p := windowed(ctx, t, b, 5, stream.ProducerConfig{BatchSize: 1})
		time.Sleep(2 * time.Minute)
		requests := b.Watch(t, streamtest.Match{Kind: "Produce"})
		for range 5 {
			p.Produce(ctx, &stream.Record{Topic: "t"}, nil)
		}
		requests.Wait(t, 1)
		time.Sleep(windowTrip / 2)
		kit.Eq(t, "requests before the first answer", requests.Count(), 1)
	})
}

func TestWindowAfterAFailedRequest(t *testing.T) {
	once := streamtest.Match{Kind: "Produce", Times: 1}
	second := streamtest.Match{Kind: "Produce", Skip: 1, Times: 1}
	for name, c := range map[string]struct {
		fault  func(t *testing.T, b *farBroker)
		failed int // the number of the record that fails, or -1
	}{
		"refusal":       {func(t *testing.T, b *farBroker) { b.Refuse(t, once, "NOT_ENOUGH_REPLICAS") }, -1},
		"later refusal": {func(t *testing.T, b *farBroker) { b.Refuse(t, second, "NOT_LEADER_OR_FOLLOWER") }, -1},
		"lost request":  {func(t *testing.T, b *farBroker) { b.LoseRequest(t, second) }, -1},
		"lost response": {func(t *testing.T, b *farBroker) {
			b.LoseResponse(t, streamtest.Match{Kind: "Produce", Skip: 4, Times: 1})
		}, -1},
		"final refusal": {func(t *testing.T, b *farBroker) { b.Refuse(t, second, "TOPIC_AUTHORIZATION_FAILED") }, 1},
		"bad record":    {func(t *testing.T, b *farBroker) { b.Refuse(t, once, "INVALID_RECORD") }, 0},
	} {
		t.Run(name, func(t *testing.T) {
			onLink(t, longLink, func(ctx context.Context, t *testing.T, b *farBroker) {
				p := windowed(ctx, t, b, 5, stream.ProducerConfig{BatchSize: 1})
				c.fault(t, b)
				start := time.Now()
				var want []string
				for i, err := range produceNumbers(ctx, t, p, 60) {
					if (err != nil) != (i == c.failed) || errors.Is(err, stream.ErrOutcomeUnknown) {
						t.Errorf("record %d: %v", i, err)
					}
					if err == nil {
						want = append(want, strconv.Itoa(i))
					}
				}
				if trips := time.Since(start) / windowTrip; trips > 30 {
					t.Errorf("%d round trips: the window has not opened again", trips)
				}
				kit.Eq(t, "values", afterFirst(t, b), want)
			})
		})
	}
}

// No batch follows a retry.
func TestWindowRetriesOneBatchAtATime(t *testing.T) {
	onLink(t, longLink, func(ctx context.Context, t *testing.T, b *farBroker) {
		p := windowed(ctx, t, b, 5, stream.ProducerConfig{BatchSize: 1})
		requests := b.Watch(t, streamtest.Match{Kind: "Produce"})
		isZero := func(r streamtest.Request) bool { return string(r.Records[0].Value) == "0" }
		b.Refuse(t, streamtest.Match{Kind: "Produce", If: isZero, Times: 2}, "NOT_ENOUGH_REPLICAS")
		kit.Check(t, errors.Join(produceNumbers(ctx, t, p, 7)...))
		var arrived []string
		for _, r := range requests.Requests() {
			arrived = append(arrived, values(r.Records)...)
		}
		kit.Eq(t, "arrivals", strings.Join(arrived, " "), "0 1 2 3 4 0 0 1 2 3 4 5 6")
		kit.Eq(t, "values", afterFirst(t, b), numbers(0, 7))
	})
}

// No batch follows a piece of a split one, since it would take the sequence of the next piece.
func TestWindowBehindASplitBatch(t *testing.T) {
	onLink(t, longLink, func(ctx context.Context, t *testing.T, b *farBroker) {
		p := windowed(ctx, t, b, 5, stream.ProducerConfig{BatchSize: 200, Linger: windowTrip / 10})
		b.Refuse(t, streamtest.Match{Kind: "Produce", Times: 1}, "MESSAGE_TOO_LARGE")
		kit.Check(t, errors.Join(produceNumbers(ctx, t, p, 100)...))
		kit.Eq(t, "values", afterFirst(t, b), numbers(0, 100))
	})
}

// The context of a waiting call takes its record out of a batch only until the batch is sent, early or not.
func TestWindowCancelsOnlyWhatHasNotLeft(t *testing.T) {
	onLink(t, longLink, func(ctx context.Context, t *testing.T, b *farBroker) {
		p := windowed(ctx, t, b, 5, stream.ProducerConfig{BatchSize: 1})
		own, cancel := context.WithCancel(ctx)
		time.AfterFunc(windowTrip/4, cancel)
		var rs []stream.Record
		for _, value := range numbers(0, 7) {
			rs = append(rs, stream.Record{Topic: "t", Value: []byte(value)})
		}
		_, err := p.ProduceAll(own, rs, nil)
		kit.Is(t, err, context.Canceled)
		kit.Check(t, p.Flush(ctx))
		kit.Eq(t, "values", afterFirst(t, b), numbers(0, 5))
	})
}

// A batch that does not fit the link beside those in flight stays in the buffer, where its records can still be cancelled.
func TestWindowOfAPartitionKeepsToTheLink(t *testing.T) {
	onLink(t, slowlink.Config{Rate: slowest, RoundTrip: windowTrip}, func(ctx context.Context, t *testing.T, b *farBroker) {
		p := windowed(ctx, t, b, 5, stream.ProducerConfig{BatchSize: 1})
		kit.Must(p.ProduceSync(ctx, &stream.Record{Topic: "t", Key: make([]byte, 70_000), Value: []byte("probed")}))(t)

		// The link carries about 48 kB in the time that a transfer should take.
		own, cancel := context.WithCancel(ctx)
		time.AfterFunc(time.Second, cancel)
		var rs []stream.Record
		for _, value := range numbers(0, 3) {
			rs = append(rs, stream.Record{Topic: "t", Key: make([]byte, 20_000), Value: []byte(value)})
		}
		_, err := p.ProduceAll(own, rs, nil)
		kit.Is(t, err, context.Canceled)
		kit.Check(t, p.Flush(ctx))
		kit.Eq(t, "values", afterFirst(t, b), []string{"probed", "0", "1"})
	})
}

// The batches behind a failed one cannot be repeated with their sequences. Those without an answer may be written, so they get no new one.
func TestWindowBehindAFinalFailure(t *testing.T) {
	onLink(t, longLink, func(ctx context.Context, t *testing.T, b *farBroker) {
		p := windowed(ctx, t, b, 5, stream.ProducerConfig{BatchSize: 1})
		b.Refuse(t, streamtest.Match{Kind: "Produce", Times: 1}, "INVALID_RECORD")
		b.Refuse(t, streamtest.Match{Kind: "Produce", Times: 4}, "REQUEST_TIMED_OUT")
		errs := produceNumbers(ctx, t, p, 7)
		kit.Is(t, errs[0], stream.ErrInvalidRecord)
		for _, err := range errs[1:5] {
			kit.Says(t, err, stream.ErrOutcomeUnknown, "an earlier batch has failed")
		}
		kit.Eq(t, "values", afterFirst(t, b), numbers(5, 7))
	})
}

// A batch times out before any answer. The one behind it is younger, and gets its own outcome. The partition has no producer id
// meanwhile, so a third batch waits for a new one.
func TestWindowBehindATimeout(t *testing.T) {
	for isRefused, want := range map[bool][]string{false: {"early", "late", "0"}, true: {"late", "0"}} {
		onLink(t, longLink, func(ctx context.Context, t *testing.T, b *farBroker) {
			p := windowed(ctx, t, b, 5, stream.ProducerConfig{BatchSize: 1, DeliveryTimeout: 4800 * time.Millisecond})
			if isRefused {
				b.Refuse(t, streamtest.Match{Kind: "Produce", Times: 1}, "NOT_ENOUGH_REPLICAS")
			}
			requests := b.Watch(t, streamtest.Match{Kind: "Produce"})
			b.link.SetRate(8 * 2000)
			outcomes := make(chan error, 2)
			report := func(_ stream.Receipt, err error) { outcomes <- err }
			p.Produce(ctx, &stream.Record{Topic: "t", Key: make([]byte, 10_000), Value: []byte("early")}, report) // it takes 5 s
			time.Sleep(4500 * time.Millisecond)
			p.Produce(ctx, &stream.Record{Topic: "t", Value: []byte("late")}, report)
			kit.Is(t, <-outcomes, stream.ErrTimeout, stream.ErrOutcomeUnknown)
			kit.Check(t, produceNumbers(ctx, t, p, 1)[0])
			kit.Check(t, <-outcomes)
			kit.Eq(t, "values", afterFirst(t, b), want)
			for _, r := range requests.Requests() {
				kit.Eq(t, "has a producer id", producerIDOf(t, r) >= 0, true)
			}
		})
	}
}

// producerIDOf returns the producer id in the first batch of a Produce request.
func producerIDOf(t *testing.T, r streamtest.Request) int64 {
	t.Helper()
	request := kmsg.ProduceRequest{Version: r.Version}
	kit.Check(t, request.ReadFrom(r.Body))
	var batch kmsg.RecordBatch
	kit.Check(t, batch.ReadFrom(request.Topics[0].Partitions[0].Records))
	return batch.ProducerID
}

func TestWindowAtABound(t *testing.T) {
	onLink(t, longLink, func(ctx context.Context, t *testing.T, b *farBroker) {
		p := windowed(ctx, t, b, 5, stream.ProducerConfig{BatchSize: 1, FailWhenFull: true})
		admin := b.Engine.Admin()
		kit.Check(t, admin.AlterTopic(ctx, "t", map[string]string{"runnel.max.backlog.bytes": "1"}))
		time.AfterFunc(windowTrip*3/4, func() { // after the refusal, and before the producer learns of it
			kit.Check(t, admin.SetOffsets(ctx, "g", stream.Offsets{tp("t", 0): {Offset: 1}}))
		})
		for _, err := range produceNumbers(ctx, t, p, 8) {
			kit.Is(t, err, stream.ErrFull)
		}
		kit.Eq(t, "values", afterFirst(t, b), []string{})
	})
}

// If the broker forgets the producer just as it refuses a batch, it accepts the next one. A retry would then change the order.
func TestWindowNeverRetriesBehindLaterRecords(t *testing.T) {
	onFake(t, func(t *testing.T, k *kfake.Cluster, dial dialFunc) {
		link := slowlink.New(dial, longLink)
		t.Cleanup(link.Close)
		c := connect(t, k.ListenAddrs(), cluster.Options{Dial: link.Dial})
		create(t, c, "t", 1)
		p := newProducer(t, c, stream.ProducerConfig{BatchSize: 1})
		kit.Must(p.ProduceSync(t.Context(), &stream.Record{Topic: "t"}))(t)
		for _, code := range []int16{kerr.NotEnoughReplicas.Code, 0} {
			k.ControlKey(kmsg.Produce.Int16(), func(req kmsg.Request) (kmsg.Response, error, bool) {
				resp := req.ResponseKind().(*kmsg.ProduceResponse)
				answer := kmsg.ProduceResponseTopicPartition{ErrorCode: code, BaseOffset: 1}
				resp.Topics = []kmsg.ProduceResponseTopic{{Topic: "t", Partitions: []kmsg.ProduceResponseTopicPartition{answer}}}
				return resp, nil, true
			})
		}
		errs := produceNumbers(t.Context(), t, p, 3)
		if errs[0] == nil || errors.Is(errs[0], stream.ErrOutcomeUnknown) || !strings.Contains(errs[0].Error(), "later records") {
			t.Errorf("the refused record: %v", errs[0])
		}
		kit.Check(t, errors.Join(errs[1:]...))
	})
}

// All requests in flight together cross the link within a timeout.
func TestWindowOnSlowLinks(t *testing.T) {
	onSlowLinks(t, func(ctx context.Context, t *testing.T, b *farBroker) {
		create(t, b.Engine, "t", 8)
		c := connect(t, []string{b.Addr}, cluster.Options{Dial: b.link.Dial})
		p := newProducer(t, c, stream.ProducerConfig{BatchSize: 30_000, DeliveryTimeout: time.Hour})
		requests := b.Watch(t, streamtest.Match{Kind: "Produce"})
		rs := make([]stream.Record, 2000)
		for i := range rs {
			rs[i] = stream.Record{Topic: "t", Key: []byte(strconv.Itoa(i)), Value: make([]byte, 1000)}
		}
		kit.Must(p.ProduceAll(ctx, rs, nil))(t)
		sent := 0
		for _, r := range requests.Requests() {
			sent += len(r.Records)
		}
		kit.Eq(t, "records that crossed the link", sent, len(rs))
		awaitEachKeyOnce(ctx, t, b.Engine, "t", len(rs))
	})
}

// The requests in flight have together no more bytes than one would have alone. So the records behind them can still be cancelled.
func TestWindowKeepsToTheLimitOfTheLink(t *testing.T) {
	onLink(t, slowlink.Config{Rate: slowest, RoundTrip: windowTrip}, func(ctx context.Context, t *testing.T, b *farBroker) {
		create(t, b.Engine, "t", 20)
		c := connect(t, []string{b.Addr}, cluster.Options{Dial: b.link.Dial})
		p := newProducer(t, c, stream.ProducerConfig{Partitioner: stream.RoundRobinPartitioner(), DeliveryTimeout: 20 * time.Second})
		var unknown atomic.Int64
		for range 40 {
			p.Produce(ctx, &stream.Record{Topic: "t", Value: make([]byte, 30_000)}, func(_ stream.Receipt, err error) {
				if errors.Is(err, stream.ErrOutcomeUnknown) {
					unknown.Add(1)
				}
			})
		}
		kit.Check(t, p.Flush(ctx))
		if n := unknown.Load(); n > 2 {
			t.Errorf("%d records were in flight at their timeout", n)
		}
	})
}

// Whatever fails, each record is stored as its outcome says, at most once, and in the order of the calls.
func TestWindowAsAModel(t *testing.T) {
	kit.Slow(t)
	kit.EachSeed(t, kit.Rounds(20, 400), func(t *testing.T, r *rand.Rand) {
		onLink(t, longLink, func(ctx context.Context, t *testing.T, b *farBroker) {
			m := newWindowModel(t, r, b)
			for range 8 {
				m.round(ctx)
			}
			m.check()
		})
	})
}

// windowModel produces numbers to a broker that fails at random.
type windowModel struct {
	t          *testing.T
	r          *rand.Rand
	b          *farBroker
	producer   stream.Producer
	config     stream.ProducerConfig
	partitions int
	outcomes   []*stream.Result // by number
}

func newWindowModel(t *testing.T, r *rand.Rand, b *farBroker) *windowModel {
	m := &windowModel{t: t, r: r, b: b, partitions: 1 + r.IntN(3)}
	create(t, b.Engine, "t", m.partitions)
	m.config = stream.ProducerConfig{
		BatchSize: 1 + r.IntN(200), Partitioner: stream.RoundRobinPartitioner(), Linger: time.Duration(r.IntN(2)) * windowTrip / 10,
		DeliveryTimeout: windowTrip * time.Duration(10+r.IntN(200)), Retries: r.IntN(3) - 1,
	}
	if r.IntN(4) == 0 {
		m.config.TransactionalID = "id"
	}
	m.producer = newProducer(t, connect(t, []string{b.Addr}, cluster.Options{Dial: b.link.Dial, MaxRequestsInFlight: 2 + r.IntN(4)}), m.config)

	var mu sync.Mutex
	faults := rand.New(rand.NewPCG(r.Uint64(), 0))
	oneIn := 30 + r.IntN(200)
	sometimes := streamtest.Match{Kind: "Produce", If: func(streamtest.Request) bool {
		mu.Lock()
		defer mu.Unlock()
		return faults.IntN(oneIn) == 0
	}}
	for _, code := range []string{
		"NOT_ENOUGH_REPLICAS", "NOT_LEADER_OR_FOLLOWER", "REQUEST_TIMED_OUT", "KAFKA_STORAGE_ERROR", "MESSAGE_TOO_LARGE", "INVALID_RECORD",
	} {
		t.Cleanup(b.Refuse(t, sometimes, code).Remove) // a run need not meet each fault
	}
	t.Cleanup(b.LoseRequest(t, sometimes).Remove)
	t.Cleanup(b.LoseResponse(t, sometimes).Remove)
	t.Cleanup(b.Delay(t, sometimes, time.Duration(r.IntN(30))*time.Second).Remove)
	return m
}

// round produces some records, in a transaction if the producer has them.
func (m *windowModel) round(ctx context.Context) {
	var sender stream.Sender = m.producer
	var txn stream.Txn
	if m.config.TransactionalID != "" {
		txn = kit.Must(m.producer.Begin(ctx))(m.t)
		sender = txn
	}
	first := len(m.outcomes)
	for range 60 {
		outcome := new(stream.Result)
		record := &stream.Record{Topic: "t", Value: []byte(strconv.Itoa(len(m.outcomes)))}
		m.outcomes = append(m.outcomes, outcome)
		own, cancel := context.WithCancel(ctx)
		defer cancel()
		sender.Produce(own, record, func(receipt stream.Receipt, err error) { *outcome = stream.Result{Receipt: receipt, Err: err} })
		switch n := m.r.IntN(200); {
		case n == 0:
			m.b.link.Cut()
		case n < 5 && txn == nil:
			cancel()
		case n < 50:
			time.Sleep(windowTrip / 5)
		}
	}
	kit.Check(m.t, m.producer.Flush(ctx))
	if txn == nil {
		return
	}
	if err := txn.Commit(ctx); err != nil {
		_ = txn.Abort(ctx)
		for _, outcome := range m.outcomes[first:] {
			outcome.Err = err
		}
	}
}

func (m *windowModel) check() {
	time.Sleep(2 * time.Minute) // delayed requests arrive, and open transactions time out
	synctest.Wait()
	stored := map[int]stream.Record{}
	for n := range int32(m.partitions) {
		var acknowledged []int
		for _, record := range drain(m.t, m.b.Engine, stream.ReadCommitted, tp("t", n)) {
			number := kit.Must(strconv.Atoi(string(record.Value)))(m.t)
			if _, isRepeat := stored[number]; isRepeat {
				m.t.Errorf("record %d is stored twice", number)
			}
			stored[number] = record
			if m.outcomes[number].Err == nil {
				acknowledged = append(acknowledged, number)
			}
		}
		if !slices.IsSorted(acknowledged) {
			m.t.Errorf("partition %d has the order %v", n, acknowledged)
		}
	}
	for number, outcome := range m.outcomes {
		record, isStored := stored[number]
		switch {
		case outcome.Err == nil && (!isStored || record.Offset != outcome.Receipt.Offset):
			m.t.Errorf("record %d was acknowledged at offset %d; stored: %t, at %d", number, outcome.Receipt.Offset, isStored, record.Offset)
		case outcome.Err != nil && isStored && !errors.Is(outcome.Err, stream.ErrOutcomeUnknown):
			m.t.Errorf("record %d is stored, and has failed with: %v", number, outcome.Err)
		}
	}
}
