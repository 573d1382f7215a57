package cluster_test

import (
	"context"
	"errors"
	"fmt"
	"net"
	"slices"
	"strconv"
	"sync/atomic"
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/internals"
	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/cluster"
	"github.com/runnelmq/runnel/stream/streamtest"
)

// restart describes a clean restart of Kafka while the records 0 to 4 are in flight, each in a batch of its own.
type restart struct {
	written  int  // before the restart; no answer arrives
	hasRival bool // another producer writes before each batch
	isUnread bool // the producer may not read the topic
	isTxn    bool
}

// imitate makes the broker refuse the repeats of all written batches but the last. The link is cut after the first five have arrived.
func (r restart) imitate(ctx context.Context, t *testing.T, b *farBroker) {
	var isOver atomic.Bool
	time.AfterFunc(windowTrip*3/4, func() {
		isOver.Store(true)
		b.link.Cut()
	})
	rival := newProducer(t, b.Engine, stream.ProducerConfig{Acks: stream.AcksWritten})
	b.Watch(t, streamtest.Match{Kind: "Produce", If: func(streamtest.Request) bool {
		if r.hasRival {
			_, _ = rival.ProduceSync(ctx, &stream.Record{Topic: "t", Value: []byte("rival")})
		}
		return true
	}})
	number := func(request streamtest.Request) int {
		n, _ := strconv.Atoi(string(request.Records[0].Value))
		return n
	}
	if r.written < 5 {
		isLate := func(request streamtest.Request) bool { return !isOver.Load() && number(request) >= r.written }
		b.Refuse(t, streamtest.Match{Kind: "Produce", If: isLate}, "NOT_LEADER_OR_FOLLOWER")
	}
	isForgotten := func(request streamtest.Request) bool { return isOver.Load() && number(request) < r.written-1 }
	b.Refuse(t, streamtest.Match{Kind: "Produce", If: isForgotten}, "OUT_OF_ORDER_SEQUENCE_NUMBER")
	if r.isUnread {
		b.Refuse(t, streamtest.Match{Kind: "Fetch"}, "TOPIC_AUTHORIZATION_FAILED")
	}
}

// sendNumbers produces the numbers from 0 to n-1, and returns where their outcomes will be.
func sendNumbers(ctx context.Context, s stream.Sender, n int) []stream.Result {
	results := make([]stream.Result, n)
	for i := range results {
		s.Produce(ctx, &stream.Record{Topic: "t", Value: []byte(strconv.Itoa(i))}, func(receipt stream.Receipt, err error) {
			results[i] = stream.Result{Receipt: receipt, Err: err}
		})
	}
	return results
}

// A restart fails no record, and each is stored once, in order, and where its receipt says. (C1)
func TestWindowAcrossARestart(t *testing.T) {
	for _, r := range []restart{
		{written: 2}, {written: 3}, {written: 5}, {written: 4, hasRival: true}, {written: 5, hasRival: true, isTxn: true},
		{written: 4, isUnread: true}, {written: 4, isUnread: true, hasRival: true},
	} {
		t.Run(fmt.Sprintf("%+v", r), func(t *testing.T) {
			onLink(t, longLink, func(ctx context.Context, t *testing.T, b *farBroker) {
				create(t, b.Engine, "t", 1)
				config := stream.ProducerConfig{BatchSize: 1}
				if r.isTxn {
					config.TransactionalID = "id"
				}
				p := newProducer(t, b.client, config)
				sender, finish := stream.Sender(p), p.Flush
				if r.isTxn {
					tx := kit.Must(p.Begin(ctx))(t)
					sender, finish = tx, tx.Commit
				}
				kit.Must(sender.ProduceSync(ctx, &stream.Record{Topic: "t", Value: []byte("first")}))(t)
				r.imitate(ctx, t, b)
				results := sendNumbers(ctx, sender, 12)
				kit.Check(t, finish(ctx))

				stored := slices.DeleteFunc(drain(t, b.Engine, stream.ReadCommitted, tp("t", 0))[1:], func(record stream.Record) bool {
					return string(record.Value) == "rival"
				})
				kit.Eq(t, "values", values(stored), numbers(0, 12))
				for i, result := range results {
					kit.Check(t, result.Err)
					want := stored[i].Offset
					if r.isUnread && r.hasRival && i < r.written-1 {
						want = -1
					}
					kit.Eq(t, "offset", result.Receipt.Offset, want)
				}
			})
		})
	}
}

// A broker that has forgotten the producer accepts a later batch without the first, which must then not count as written. (C1)
func TestWitnessOfAMissingBatch(t *testing.T) {
	for _, r := range []restart{{}, {hasRival: true}, {isUnread: true}, {isUnread: true, hasRival: true}} {
		t.Run(fmt.Sprintf("%+v", r), func(t *testing.T) {
			onLink(t, longLink, func(ctx context.Context, t *testing.T, b *farBroker) {
				p := windowed(ctx, t, b, 0, stream.ProducerConfig{BatchSize: 1})
				if r.hasRival {
					fill(t, b.Engine, tp("t", 0), 100, 103)
				}
				dropProducers(ctx, t, b)
				b.Refuse(t, streamtest.Match{Kind: "Produce", Times: 1}, "NOT_LEADER_OR_FOLLOWER")
				if r.isUnread {
					defer b.Refuse(t, streamtest.Match{Kind: "Fetch"}, "TOPIC_AUTHORIZATION_FAILED").Remove() // without a rival, no fetch is needed
				}
				errs := produceNumbers(ctx, t, p, 5)
				kit.Is(t, errs[0], stream.ErrOutcomeUnknown)
				kit.Check(t, errors.Join(errs[1:]...))
			})
		})
	}
}

// dropProducers makes the broker forget all producers of the topic t so far, as it does with those that have closed.
func dropProducers(ctx context.Context, t *testing.T, b *farBroker) {
	partition := kit.Must(internals.Broker(b.Engine).Catalog.Partition(tp("t", 0)))(t)
	for _, known := range kit.Must(b.Engine.Admin().Producers(ctx, tp("t", 0)))(t) {
		partition.ForgetProducer(known.ProducerID)
	}
	for len(kit.Must(b.Engine.Admin().Producers(ctx, tp("t", 0)))(t)) > 0 { // it keeps the latest for a while
		partition.ForgetProducer(-1)
	}
}

// A batch that may have reached the successor of its topic is neither written twice, nor behind later ones. (C1)
func TestWindowIntoATopicThatIsCreatedAgain(t *testing.T) {
	once := streamtest.Match{Kind: "Produce", Times: 1}
	for name, fault := range map[string]func(t *testing.T, b *farBroker){
		"lost answer":    func(t *testing.T, b *farBroker) { b.LoseResponse(t, once) },
		"not the leader": func(t *testing.T, b *farBroker) { b.Refuse(t, once, "NOT_LEADER_OR_FOLLOWER") },
	} {
		for _, window := range []int{0, 1} {
			t.Run(fmt.Sprint(name, window), func(t *testing.T) {
				onLink(t, longLink, func(ctx context.Context, t *testing.T, b *farBroker) {
					p := windowed(ctx, t, b, window, stream.ProducerConfig{BatchSize: 1})
					kit.Check(t, b.Engine.Admin().DeleteTopic(ctx, "t"))
					create(t, b.Engine, "t", 1)
					fault(t, b)
					errs := produceNumbers(ctx, t, p, 8)
					kit.Is(t, errs[0], stream.ErrOutcomeUnknown)
					stored := values(drain(t, b.Engine, stream.ReadUncommitted, tp("t", 0)))
					kit.Eq(t, "values", stored, slices.Compact(slices.Sorted(slices.Values(stored))))
					for i, err := range errs {
						if isStored := slices.Contains(stored, strconv.Itoa(i)); isStored != (err == nil) && !errors.Is(err, stream.ErrOutcomeUnknown) {
							t.Errorf("record %d: stored: %t, error: %v", i, isStored, err)
						}
					}
					kit.Check(t, errors.Join(errs[5:]...))
				})
			})
		}
	}
}

// deafConn discards what arrives while isDeaf is set.
type deafConn struct {
	net.Conn
	isDeaf *atomic.Bool
}

func (c deafConn) Read(p []byte) (int, error) {
	for {
		if n, err := c.Conn.Read(p); err != nil || !c.isDeaf.Load() {
			return n, err
		}
	}
}

// Apache Kafka writes a window of batches, whose answers are lost, and is then restarted cleanly. (C1)
func TestWindowAcrossARestartOfKafka(t *testing.T) {
	onKafka(t, func(t *testing.T, c stream.Client, _ func() stream.Client) {
		if len(kafka.Addrs) > 1 {
			t.Skip("a follower would take over, which remembers five batches")
		}
		ctx := t.Context()
		create(t, c, "t", 1)
		var isDeaf atomic.Bool
		dial := func(ctx context.Context, network, address string) (net.Conn, error) {
			conn, err := new(net.Dialer).DialContext(ctx, network, address)
			if err != nil {
				return nil, err
			}
			return deafConn{conn, &isDeaf}, nil
		}
		p := newProducer(t, connect(t, kafka.Addrs, cluster.Options{Dial: dial}), stream.ProducerConfig{BatchSize: 1, DeliveryTimeout: 10 * hang})
		kit.Must(p.ProduceSync(ctx, &stream.Record{Topic: "t"}))(t)
		fill(t, c, tp("t", 0), 100, 103)

		isDeaf.Store(true)
		results := sendNumbers(ctx, p, 12)
		kit.Await(t, hang, "five batches are written", func() bool {
			return kit.Must(c.Admin().EndOffsets(ctx, tp("t", 0)))(t)[tp("t", 0)].Offset == 4+5
		})
		kafka.Stop(0)
		isDeaf.Store(false)
		kit.Check(t, kafka.Revive(ctx))
		kit.Check(t, p.Flush(ctx))
		for i, result := range results {
			kit.Check(t, result.Err)
			kit.Eq(t, "offset", result.Receipt.Offset, int64(4+i))
		}
		kit.Eq(t, "values", values(drain(t, c, stream.ReadUncommitted, tp("t", 0)))[4:], numbers(0, 12))
	})
}
