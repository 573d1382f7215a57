package cluster_test

import (
	"context"
	"fmt"
	"math/rand/v2"
	"net"
	"strconv"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/runnelmq/runnel/internal/storage/batch"
	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/internal/test/slowlink"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/cluster"
	"github.com/runnelmq/runnel/stream/streamtest"
)

const (
	slowest   = 128 * slowlink.Kbit
	fast      = 1000 * slowlink.Mbit
	roundTrip = 50 * time.Millisecond
)

// farBroker is a server behind a link, and a client with default settings on the other side.
type farBroker struct {
	*streamtest.KafkaBroker
	link   *slowlink.Link
	client stream.Client
}

// behindLink runs fn in virtual time. The round trip is 50 ms.
func behindLink(t *testing.T, config slowlink.Config, fn func(t *testing.T, b *farBroker)) {
	t.Helper()
	synctest.Test(t, func(t *testing.T) {
		b := &farBroker{KafkaBroker: streamtest.Kafka(t)}
		config.RoundTrip = roundTrip
		b.link = slowlink.New(b.Dial, config)
		t.Cleanup(b.link.Close)
		b.client = connect(t, []string{b.Addr}, cluster.Options{Dial: b.link.Dial})
		fn(t, b)
	})
}

// noise returns n records that do not compress, with the keys 0 to n-1.
func noise(topic string, n, size int) []stream.Record {
	random := rand.NewChaCha8([32]byte{})
	rs := make([]stream.Record, n)
	for i := range rs {
		rs[i] = stream.Record{Topic: topic, Key: []byte(strconv.Itoa(i)), Value: make([]byte, size)}
		_, _ = random.Read(rs[i].Value)
	}
	return rs
}

// requireShare fails unless the bytes that have crossed since start fill at least this share of the link.
func requireShare(t *testing.T, least float64, bytes, rate int, start time.Time) {
	t.Helper()
	share := 8 * float64(bytes) / time.Since(start).Seconds() / float64(rate)
	t.Logf("%.2f of %d bit/s", share, rate)
	if share < least {
		t.Errorf("that is less than %.2f", least)
	}
}

// requireAtReceipts fails unless the topic has each record once, at the place of its receipt.
func requireAtReceipts(t *testing.T, e *stream.Engine, rs []stream.Record, results []stream.Result) {
	t.Helper()
	for _, r := range results {
		kit.Check(t, r.Err)
	}
	stored := streamtest.ReadAll(t, e, rs[0].Topic)
	kit.Eq(t, "records", len(stored), len(rs))
	last := map[int32]int{}
	for _, r := range stored {
		i := kit.Must(strconv.Atoi(string(r.Key)))(t)
		if at := results[i].Receipt; at.Partition != r.Partition || at.Offset != r.Offset || i < last[r.Partition] {
			t.Fatalf("record %d is at %d/%d after record %d, and its receipt is %+v", i, r.Partition, r.Offset, last[r.Partition], at)
		}
		last[r.Partition] = i
	}
}

func TestProducerFillsASlowLink(t *testing.T) {
	kit.Slow(t)
	for name, cfg := range map[string]stream.ProducerConfig{
		"plain": {}, "lingering": {Linger: time.Second}, "compressed": {Compression: stream.CompressionLZ4}, "named": {Name: "n"},
	} {
		for _, partitions := range []int{1, 16} {
			t.Run(fmt.Sprint(name, partitions), func(t *testing.T) {
				for _, rate := range kit.Size([]int{slowest}, []int{slowest, slowlink.Mbit}) {
					behindLink(t, slowlink.Config{Rate: rate}, func(t *testing.T, b *farBroker) {
						create(t, b.Engine, "t", partitions)
						rs := noise("t", rate/8*100/2000, 2000) // for 100 seconds, which is beyond TransactionTimeout
						start := time.Now()
						results := kit.Must(produceAll(t, b.client, cfg, rs))(t)
						requireShare(t, 0.85, 2000*len(rs), rate, start)
						requireAtReceipts(t, b.Engine, rs, results)
					})
				}
			})
		}
	}
}

// warmUp teaches the client that the link is fast.
func (b *farBroker) warmUp(t *testing.T, p stream.Producer) {
	kit.Must(b.Engine.Admin().EnsureTopic(t.Context(), "warm", stream.TopicConfig{Partitions: 1}))(t)
	kit.Must(p.ProduceAll(t.Context(), noise("warm", 500, 2000), nil))(t)
}

// A batch that has timed out is written once, whether it is lost, arrives after its first piece, or arrives before it.
func TestBatchesShrinkAndGrow(t *testing.T) {
	kit.Slow(t)
	for _, ignoresResets := range []bool{false, true} {
		for _, records := range []int{165, 400} { // the link carries 160 before the timeout
			behindLink(t, slowlink.Config{Rate: fast, Buffer: 4 << 20, IgnoresResets: ignoresResets}, func(t *testing.T, b *farBroker) {
				create(t, b.Engine, "t", 1)
				p := newProducer(t, b.client, stream.ProducerConfig{Linger: time.Second})
				b.warmUp(t, p)
				b.link.SetRate(slowest)
				rs := noise("t", records, 2000)
				start := time.Now()
				results, _ := p.ProduceAll(t.Context(), rs, nil)
				if !ignoresResets {
					requireShare(t, 0.85, 2000*records, slowest, start.Add(20*time.Second))
				}
				time.Sleep(time.Minute) // for what is still on its way
				requireAtReceipts(t, b.Engine, rs, results)

				b.link.SetRate(fast)
				b.warmUp(t, p)
				before := p.Metrics().Batches
				kit.Must(p.ProduceAll(t.Context(), rs, nil))(t)
				kit.Eq(t, "batches on the fast link", p.Metrics().Batches-before, 1)
			})
		}
	}
}

var groupOfT = stream.ConsumerConfig{Group: "g", Topics: []string{"t"}, Reset: stream.ResetEarliest}

// readSlowly polls n records. It fails if none arrives for two minutes.
func readSlowly(t *testing.T, c stream.Consumer, n int) (rs []stream.Record) {
	t.Helper()
	for last := time.Now(); len(rs) < n; {
		if got := kit.Must(c.Poll(t.Context(), n-len(rs)))(t); len(got) > 0 {
			rs = append(rs, got...)
			last = time.Now()
		}
		if time.Since(last) > 2*time.Minute {
			t.Fatalf("stuck after %d of %d records", len(rs), n)
		}
	}
	return rs
}

func TestConsumerFillsASlowLink(t *testing.T) {
	kit.Slow(t)
	for rate, records := range map[int]int{slowest: kit.Size(1000, 10_000), 10 * slowlink.Mbit: kit.Size(10_000, 100_000)} {
		behindLink(t, slowlink.Config{Rate: rate}, func(t *testing.T, b *farBroker) {
			create(t, b.Engine, "t", 16)
			kit.Must(produceAll(t, b.Engine, stream.ProducerConfig{BatchSize: 16 << 10}, noise("t", records, 2000)))(t)
			start := time.Now()
			rs := readSlowly(t, newConsumer(t, b.client, groupOfT), records)
			requireShare(t, 0.85, 2000*records, rate, start)
			served := map[int32]bool{}
			for _, r := range rs[:records*9/10] {
				served[r.Partition] = true
			}
			kit.Eq(t, "partitions that did not wait for the others to end", len(served), 16)
		})
	}
}

func TestFetchesShrinkAndGrow(t *testing.T) {
	behindLink(t, slowlink.Config{Rate: slowest}, func(t *testing.T, b *farBroker) {
		create(t, b.Engine, "t", 4)
		kit.Must(produceAll(t, b.Engine, stream.ProducerConfig{BatchSize: 16 << 10}, noise("t", 2000, 2000)))(t)
		c := newConsumer(t, b.client, groupOfT)
		start := time.Now()
		readSlowly(t, c, 1)
		kit.Eq(t, "the first record comes within 10 s", time.Since(start) < 10*time.Second, true)
		b.link.SetRate(fast)
		start = time.Now()
		readSlowly(t, c, 1999)
		kit.Eq(t, "the rest comes within 20 round trips", time.Since(start) < 20*roundTrip, true)
	})
}

// A producer connects again 20 s after its request, and a consumer 10 s after the last byte, whatever the link's speed.
func TestDeadConnectionIsNoticed(t *testing.T) {
	kit.Slow(t)
	for _, rate := range []int{slowest, 10 * slowlink.Mbit} {
		behindLink(t, slowlink.Config{Rate: rate, Buffer: 4 << 20}, func(t *testing.T, b *farBroker) {
			closed := make(chan time.Time, 100)
			c := connect(t, []string{b.Addr}, cluster.Options{Dial: func(ctx context.Context, network, address string) (net.Conn, error) {
				nc, err := b.link.Dial(ctx, network, address)
				return &bulkConn{Conn: nc, closed: closed}, err
			}})
			requireNoticed := func(within time.Duration) {
				t.Helper()
				b.link.Freeze()
				kit.Receive(t, within, "the close of the dead connection", closed)
			}
			create(t, b.Engine, "t", 1)
			kit.Must(produceAll(t, b.Engine, stream.ProducerConfig{}, noise("t", 10, 1_000_000)))(t)
			p := newProducer(t, c, stream.ProducerConfig{})
			for _, r := range noise("t", rate/8*15/2000, 2000) {
				p.Produce(t.Context(), &r, nil)
			}
			time.Sleep(12 * time.Second)
			requireNoticed(20 * time.Second)
			kit.Check(t, p.Close(t.Context()))
			synctest.Wait()
			for len(closed) > 0 {
				<-closed
			}

			consumer := newConsumer(t, c, stream.ConsumerConfig{Topics: []string{"t"}, Reset: stream.ResetEarliest})
			for start := time.Now(); time.Since(start) < 15*time.Second; {
				kit.Must(consumer.Poll(t.Context(), 10_000))(t)
			}
			requireNoticed(10*time.Second + 101*time.Millisecond) // a broker may hold a fetch for 100 ms
		})
	}
}

// bulkConn reports its Close if it has carried 100 kB.
type bulkConn struct {
	net.Conn
	bytes  atomic.Int64
	closed chan<- time.Time
}

func (c *bulkConn) Read(p []byte) (int, error) {
	n, err := c.Conn.Read(p)
	c.bytes.Add(int64(n))
	return n, err
}

func (c *bulkConn) Write(p []byte) (int, error) {
	c.bytes.Add(int64(len(p)))
	return c.Conn.Write(p)
}

func (c *bulkConn) Close() error {
	if c.bytes.Swap(0) > 100_000 {
		c.closed <- time.Now()
	}
	return c.Conn.Close()
}

func TestDeliveryTimeoutHoldsOnASlowLink(t *testing.T) {
	behindLink(t, slowlink.Config{Rate: slowest}, func(t *testing.T, b *farBroker) {
		create(t, b.Engine, "t", 1)
		p := newProducer(t, b.client, stream.ProducerConfig{DeliveryTimeout: 30 * time.Second})
		start := time.Now()
		results, err := p.ProduceAll(t.Context(), noise("t", 1000, 2000), nil)
		kit.Is(t, err, stream.ErrTimeout)
		kit.Eq(t, "the time", time.Since(start).Truncate(time.Second), 30*time.Second)
		kit.Eq(t, "most of the 240 records that the link has carried are acknowledged", failures(results)[0] > 180, true)
	})
}

// A program that offers more than the link carries loses the rest to DeliveryTimeout, but not what the link does carry.
func TestOverloadedProducerMakesProgress(t *testing.T) {
	kit.Slow(t)
	for _, partitions := range kit.Size([]int{16}, []int{1, 16, 200}) {
		behindLink(t, slowlink.Config{Rate: slowest}, func(t *testing.T, b *farBroker) {
			create(t, b.Engine, "t", partitions)
			p := newProducer(t, b.client, stream.ProducerConfig{})
			start := time.Now()
			for _, r := range noise("t", 6000, 4000) {
				p.Produce(t.Context(), &r, nil)
				time.Sleep(80 * time.Millisecond)
			}
			kit.Is(t, p.Flush(t.Context()), stream.ErrTimeout)
			requireShare(t, 0.7, int(p.Metrics().Bytes), slowest, start)
		})
	}
}

// Eight clients share the link, and none of them knows of the others.
func TestClientsShareASlowLink(t *testing.T) {
	kit.Slow(t)
	behindLink(t, slowlink.Config{Rate: slowest}, func(t *testing.T, b *farBroker) {
		var clients sync.WaitGroup
		for i := range 8 {
			topic := fmt.Sprint("t", i)
			create(t, b.Engine, topic, 2)
			c := connect(t, []string{b.Addr}, cluster.Options{Dial: b.link.Dial})
			clients.Go(func() {
				rs := noise(topic, 80, 2000)
				requireAtReceipts(t, b.Engine, rs, kit.Must(produceAll(t, c, stream.ProducerConfig{}, rs))(t))
				readSlowly(t, newConsumer(t, c, stream.ConsumerConfig{Group: topic, Topics: []string{topic}, Reset: stream.ResetEarliest}), 80)
			})
		}
		clients.Wait()
	})
}

// The first round after the link has slowed down times out. The caller sends its records again, and they go in smaller rounds.
func TestRoundsOfANamedProducerShrink(t *testing.T) {
	behindLink(t, slowlink.Config{Rate: fast}, func(t *testing.T, b *farBroker) {
		create(t, b.Engine, "t", 4)
		p := newProducer(t, b.client, stream.ProducerConfig{Name: "n", Linger: time.Second})
		b.warmUp(t, p)
		b.link.SetRate(slowest)
		rs := noise("t", 600, 2000)
		for i := range rs {
			rs[i].Sequence = int64(i + 1)
		}
		_, err := p.ProduceAll(t.Context(), rs, nil)
		kit.Says(t, err, stream.ErrStorage, "rolled back")
		results, _ := p.ProduceAll(t.Context(), rs, nil)
		requireAtReceipts(t, b.Engine, rs, results)
	})
}

// A large record gets its time whether the link is known to be slow or not, and although small requests succeed in between.
func TestLargeRecordAmongSmallOnes(t *testing.T) {
	for rate, earlier := range map[int]int{120 * slowlink.Kbit: 60, 256 * slowlink.Kbit: 0} {
		behindLink(t, slowlink.Config{Rate: rate, Buffer: 32 << 10}, func(t *testing.T, b *farBroker) {
			create(t, b.Engine, "t", 1)
			create(t, b.Engine, "small", 1)
			p := newProducer(t, b.client, stream.ProducerConfig{})
			kit.Must(p.ProduceAll(t.Context(), noise("small", earlier, 2000), nil))(t)
			streamtest.Go(t, func(ctx context.Context) error {
				for kit.Pause(ctx, time.Second) {
					_, _ = p.ProduceAll(ctx, noise("small", 1, 16_000), nil)
				}
				return nil
			})
			kit.Must(p.ProduceAll(t.Context(), noise("t", 1, 1_000_000), nil))(t)
		})
	}
}

// Smaller batches do not help against a broker that takes seconds for a request of any size.
func TestSlowBrokerGetsLargeBatches(t *testing.T) {
	for _, delay := range []time.Duration{2 * time.Second, 4 * time.Second, 7 * time.Second} {
		onFake(t, func(t *testing.T, k *kfake.Cluster, dial dialFunc) {
			c := connect(t, k.ListenAddrs(), cluster.Options{Dial: dial})
			create(t, c, "t", 1)
			k.ControlKey(int16(kmsg.Produce), func(kmsg.Request) (kmsg.Response, error, bool) {
				k.SleepControl(func() { time.Sleep(delay) })
				return nil, nil, false
			})
			p := newProducer(t, c, stream.ProducerConfig{Linger: time.Second})
			kit.Must(p.ProduceAll(t.Context(), noise("t", 1400, 2000), nil))(t)
			kit.Eq(t, fmt.Sprint("batches at ", delay), p.Metrics().Batches, 3)
		})
	}
}

// Kafka cuts a response in the middle of a batch. The next fetch asks for whole batches.
func TestFetchesEndWithABatch(t *testing.T) {
	onFake(t, func(t *testing.T, k *kfake.Cluster, dial dialFunc) {
		c := connect(t, k.ListenAddrs(), cluster.Options{Dial: dial})
		create(t, c, "t", 1)
		var wasted atomic.Int32
		k.ControlKey(int16(kmsg.Fetch), func(req kmsg.Request) (kmsg.Response, error, bool) {
			k.KeepControl()
			topic := req.(*kmsg.FetchRequest).Topics[0]
			asked := topic.Partitions[0]
			answer := kmsg.NewFetchResponseTopicPartition()
			var stored batch.Builder
			for i := range int64(2) {
				stored.Reset(nil)
				stored.Append(0, nil, make([]byte, 600_000), nil)
				answer.RecordBatches = append(answer.RecordBatches, stored.Seal(batch.Stamp{BaseOffset: asked.FetchOffset + i})...)
			}
			answer.RecordBatches = answer.RecordBatches[:asked.PartitionMaxBytes]
			wasted.Store(asked.PartitionMaxBytes - int32(stored.Len()))
			resp := req.ResponseKind().(*kmsg.FetchResponse)
			resp.Topics = []kmsg.FetchResponseTopic{{TopicID: topic.TopicID, Partitions: []kmsg.FetchResponseTopicPartition{answer}}}
			return resp, nil, true
		})
		readSlowly(t, newConsumer(t, c, stream.ConsumerConfig{Topics: []string{"t"}, Reset: stream.ResetEarliest}), 3)
		kit.Eq(t, "under 5 % are wasted", wasted.Load() < 30_000, true)
	})
}

// Many programs limit each poll by a context. That must not cancel the consumer's requests for ever.
func TestShortPollsOnASlowLink(t *testing.T) {
	for _, limit := range []time.Duration{500 * time.Millisecond, time.Second} {
		behindLink(t, slowlink.Config{Rate: slowest}, func(t *testing.T, b *farBroker) {
			storeInBatches(t, b.Engine, 4, 16<<10, noise("t", 500, 2000))
			c := newConsumer(t, b.client, groupOfT)
			read := 0
			for start := time.Now(); read < 500 && time.Since(start) < 2*time.Minute; {
				ctx, cancel := context.WithTimeout(t.Context(), limit)
				rs, _ := c.Poll(ctx, 500)
				cancel()
				read += len(rs)
			}
			kit.Eq(t, "records", read, 500)
		})
	}
}

// A timeout on a fast link gives the next large request no extra time.
func TestTwoDeadConnectionsInARow(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := streamtest.Kafka(t)
		var large atomic.Int32
		c := connect(t, []string{b.Addr}, cluster.Options{Dial: func(ctx context.Context, network, address string) (net.Conn, error) {
			nc, err := b.Dial(ctx, network, address)
			return writeHook{nc, func(request []byte) (int, error) {
				if len(request) > 900_000 && large.Add(1) <= 2 {
					return len(request), nil
				}
				return nc.Write(request)
			}}, err
		}})
		create(t, c, "t", 1)
		start := time.Now()
		kit.Must(newProducer(t, c, stream.ProducerConfig{}).ProduceAll(t.Context(), noise("t", 1, 900_000), nil))(t)
		kit.Eq(t, "the time", time.Since(start).Truncate(time.Second), 40*time.Second)
	})
}

// This link lets the probes through at once, as one with a large burst does.
func TestBatchesShrinkDespiteAQuickProbe(t *testing.T) {
	behindLink(t, slowlink.Config{Rate: fast}, func(t *testing.T, b *farBroker) {
		c := connect(t, []string{b.Addr}, cluster.Options{Dial: func(ctx context.Context, network, address string) (net.Conn, error) {
			nc, err := b.link.Dial(ctx, network, address)
			return writeHook{nc, func(request []byte) (int, error) {
				if key := kmsg.Key(request[5]); key == kmsg.Produce {
					time.Sleep(min(time.Duration(8*len(request))*time.Second/slowest, 11*time.Second))
				}
				return nc.Write(request)
			}}, err
		}})
		create(t, c, "t", 1)
		rs := noise("t", 600, 2000)
		requireAtReceipts(t, b.Engine, rs, kit.Must(produceAll(t, c, stream.ProducerConfig{Linger: time.Second}, rs))(t))
	})
}

// The first probe also covers the records behind the first batch. A second one would use up the time of a distant transaction.
func TestLinkIsProbedOnceForTheBuffer(t *testing.T) {
	behindLink(t, slowlink.Config{Rate: fast, RoundTrip: roundTrip}, func(t *testing.T, b *farBroker) {
		var shortProbes atomic.Int32
		c := connect(t, []string{b.Addr}, cluster.Options{Dial: func(ctx context.Context, network, address string) (net.Conn, error) {
			nc, err := b.link.Dial(ctx, network, address)
			return writeHook{nc, func(request []byte) (int, error) {
				if key := kmsg.Key(request[5]); key == kmsg.Metadata && len(request)>>10 == 12 {
					shortProbes.Add(1)
				}
				return nc.Write(request)
			}}, err
		}})
		create(t, c, "t", 1)
		rs := append(noise("t", 1, 100_000), noise("t", 1, 500_000)...)
		config := stream.ProducerConfig{BatchSize: 200_000, Linger: time.Second} // the first batch waits for the second record
		kit.Eq(t, "failures", failures(kit.Must(produceAll(t, c, config, rs))(t)), nil)
		kit.Eq(t, "short probes", shortProbes.Load(), 1)
	})
}

// A broker without tagged fields cannot be probed, so the first request is small.
func TestUnprobedLinkStartsSmall(t *testing.T) {
	onFake(t, func(t *testing.T, k *kfake.Cluster, dial dialFunc) {
		var first atomic.Int64
		k.ControlKey(kmsg.Produce.Int16(), func(req kmsg.Request) (kmsg.Response, error, bool) {
			first.CompareAndSwap(0, int64(len(req.(*kmsg.ProduceRequest).Topics[0].Partitions[0].Records)))
			return nil, nil, false
		})
		c := connect(t, k.ListenAddrs(), cluster.Options{Dial: dial})
		create(t, c, "t", 1)
		kit.Eq(t, "failures", failures(kit.Must(produceAll(t, c, stream.ProducerConfig{Linger: time.Second}, noise("t", 400, 2000)))(t)), nil)
		if size := first.Load(); size > 64<<10 {
			t.Errorf("the first batch has %d bytes", size)
		}
	}, kfake.MaxVersions(olderBrokers["no topic ids"]))
}

func TestOneStallDoesNotShrinkAFetch(t *testing.T) {
	behindLink(t, slowlink.Config{Rate: fast}, func(t *testing.T, b *farBroker) {
		storeInBatches(t, b.Engine, 1, 16<<10, noise("t", 100, 9000))
		c := connect(t, []string{b.Addr}, cluster.Options{Dial: func(ctx context.Context, network, address string) (net.Conn, error) {
			nc, err := b.link.Dial(ctx, network, address)
			return &stallingConn{Conn: nc}, err
		}})
		consumer := newConsumer(t, c, stream.ConsumerConfig{Topics: []string{"t"}, Reset: stream.ResetEarliest, MaxWait: time.Minute})
		kit.Eq(t, "records", len(kit.Must(consumer.Poll(t.Context(), 100))(t)), 100)
	})
}

// stallingConn pauses once, near the start of a large response.
type stallingConn struct {
	net.Conn
	hasStalled bool
}

func (c *stallingConn) Read(p []byte) (int, error) {
	if len(p) > 100_000 && !c.hasStalled {
		c.hasStalled = true
		time.Sleep(2 * time.Second)
	}
	return c.Conn.Read(p)
}
