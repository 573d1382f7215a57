package streamtest_test

import (
	"context"
	"errors"
	"runtime"
	"slices"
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

// kafkaFixture is a broker in virtual time, with the topics "in" and "out".
type kafkaFixture struct {
	*testing.T
	*streamtest.KafkaBroker
}

// onOneThread is for tests with a group of franz-go in virtual time; see "Timers in virtual time" in docs/dev/testing.md.
func onOneThread(t *testing.T) {
	before := runtime.GOMAXPROCS(1)
	t.Cleanup(func() { runtime.GOMAXPROCS(before) })
}

func withKafka(t *testing.T, fn func(f kafkaFixture), opts ...streamtest.Option) {
	onOneThread(t)
	synctest.Test(t, func(t *testing.T) {
		k := streamtest.Kafka(t, opts...)
		streamtest.SetWaitLimit(t, time.Minute)
		streamtest.CreateTopic(t, k.Engine, "in", 1)
		streamtest.CreateTopic(t, k.Engine, "out", 1)
		fn(kafkaFixture{t, k})
	})
}

// client returns a client that produces to "out", until the test ends.
func (f kafkaFixture) client(opts ...kgo.Opt) *kgo.Client {
	base := []kgo.Opt{kgo.SeedBrokers(f.Addr), kgo.Dialer(f.Dial), kgo.DefaultProduceTopic("out"), kgo.ClientID("shop")}
	c := kit.Must(kgo.NewClient(append(base, opts...)...))(f)
	f.Cleanup(c.Close)
	return c
}

// member returns a client in the group "g", which reads "in".
func (f kafkaFixture) member(opts ...kgo.Opt) *kgo.Client {
	return f.client(append([]kgo.Opt{kgo.ConsumerGroup("g"), kgo.ConsumeTopics("in"), kgo.DisableAutoCommit()}, opts...)...)
}

func (f kafkaFixture) produce(c *kgo.Client, value string) error {
	return c.ProduceSync(f.Context(), kgo.StringRecord(value)).FirstErr()
}

// poll returns the records that come within ten seconds.
func (f kafkaFixture) poll(c *kgo.Client) []*kgo.Record {
	ctx, cancel := context.WithTimeout(f.Context(), 10*time.Second)
	defer cancel()
	return c.PollFetches(ctx).Records()
}

func (f kafkaFixture) holds(topic string, want ...string) {
	f.Helper()
	streamtest.RequireValues(f, streamtest.ReadAll(f, f.Engine, topic), want...)
}

var produceToOut = streamtest.Match{Kind: "Produce", Topic: "out"}

func once(m streamtest.Match) streamtest.Match {
	m.Times = 1
	return m
}

func TestWatchKeepsRequests(t *testing.T) {
	withKafka(t, func(f kafkaFixture) {
		writes := f.Watch(f, produceToOut)
		others := f.Watch(f, streamtest.Match{Kind: "produce", Topic: "in"})
		commits := f.Watch(f, streamtest.Match{Kind: "OffsetCommit", Group: "g", Topic: "in"})
		joins := f.Watch(f, streamtest.Match{Kind: "JoinGroup", Topic: "in"})
		strangers := f.Watch(f, streamtest.Match{Kind: "OffsetCommit", Group: "other"})
		streamtest.Produce(f, f.Engine, "in", "a")
		c := f.member(kgo.ProducerBatchCompression(kgo.GzipCompression()))
		long := string(make([]byte, 1000)) // so that it is compressed
		record := &kgo.Record{Key: []byte("k"), Value: []byte(long), Headers: []kgo.RecordHeader{{Key: "h", Value: []byte("v")}}}
		kit.Check(f, c.ProduceSync(f.Context(), record).FirstErr())
		kit.Check(f, c.CommitRecords(f.Context(), f.poll(c)...))

		write := writes.Requests()[0]
		kit.Eq(f, "client", write.Kind+" "+write.ClientID, "Produce shop")
		streamtest.RequireRecords(f, write.Records, streamtest.ReadAll(f, f.Engine, "out")...)
		decoded := kmsg.ProduceRequest{Version: write.Version}
		kit.Check(f, decoded.ReadFrom(write.Body))
		kit.Eq(f, "acks", decoded.Acks, -1)
		kit.Eq(f, "offsets", commits.Requests()[0].Offsets, map[stream.TopicPartition]int64{in0: 1})
		kit.Eq(f, "counts", []int{writes.Count(), others.Count(), commits.Count(), strangers.Count()}, []int{1, 0, 1, 0})
		kit.Eq(f, "groups", joins.Requests()[0].Groups, []string{"g"})
	})
}

func TestRefuse(t *testing.T) {
	withKafka(t, func(f kafkaFixture) {
		c := f.client()
		all := f.Watch(f, produceToOut)
		retried := f.Refuse(f, streamtest.Match{Kind: "Produce", Skip: 1, Times: 2}, "NOT_ENOUGH_REPLICAS")
		kit.Check(f, errors.Join(f.produce(c, "a"), f.produce(c, "b")))
		kit.Eq(f, "counts", []int{retried.Count(), all.Count()}, []int{2, 4})

		isC := func(r streamtest.Request) bool { return string(r.Records[0].Value) == "c" }
		final := f.Refuse(f, streamtest.Match{Kind: "Produce", If: isC}, "TOPIC_AUTHORIZATION_FAILED")
		later := f.Refuse(f, streamtest.Match{Kind: "Produce", If: isC}, "INVALID_RECORD")
		kit.Is(f, f.produce(c, "c"), kerr.TopicAuthorizationFailed)
		kit.Check(f, f.produce(c, "d"))
		final.Remove()
		final.Remove()
		f.Engine = streamtest.Restart(f, f.Engine)
		kit.Is(f, f.produce(c, "c"), kerr.InvalidRecord)
		kit.Eq(f, "count of the later hook", later.Count(), 1)
		f.holds("out", "a", "b", "d")
	})
}

// Kafka gives two errors after it has stored the batch, so only an idempotent producer's retry makes no duplicate.
func TestRefusalAfterTheAppend(t *testing.T) {
	for _, code := range []string{"REQUEST_TIMED_OUT", "NOT_ENOUGH_REPLICAS_AFTER_APPEND"} {
		withKafka(t, func(f kafkaFixture) {
			f.Refuse(f, once(produceToOut), code)
			kit.Check(f, f.produce(f.client(), "a"))
			f.Refuse(f, once(produceToOut), code)
			kit.Check(f, f.produce(f.client(kgo.DisableIdempotentWrite()), "b"))
			f.holds("out", "a", "b", "b")
		})
	}
}

func TestOnlyAcksAllLacksReplicas(t *testing.T) {
	for _, code := range []string{"NOT_ENOUGH_REPLICAS", "NOT_ENOUGH_REPLICAS_AFTER_APPEND"} {
		withKafka(t, func(f kafkaFixture) {
			hook := f.Refuse(f, once(produceToOut), code)
			kit.Check(f, f.produce(f.client(kgo.DisableIdempotentWrite(), kgo.RequiredAcks(kgo.LeaderAck())), "a"))
			kit.Eq(f, "refusals with acks=1", hook.Count(), 0)
			kit.Check(f, f.produce(f.client(), "b"))
			kit.Eq(f, "refusals with acks=all", hook.Count(), 1)
		})
	}
}

func TestRefuseACommit(t *testing.T) {
	withKafka(t, func(f kafkaFixture) {
		streamtest.Produce(f, f.Engine, "in", "a")
		c := f.member()
		records := f.poll(c)
		f.Refuse(f, streamtest.Match{Kind: "OffsetCommit", Group: "g"}, "GROUP_AUTHORIZATION_FAILED")
		kit.Is(f, c.CommitRecords(f.Context(), records...), kerr.GroupAuthorizationFailed)
		kit.Eq(f, "offsets", len(kit.Must(f.Engine.Admin().Groups(f.Context(), "g"))(f)[0].Offsets), 0)
	})
}

// A record does not slip through a fetch that was waiting already when the hook was set.
func TestHookHoldsForAWaitingFetch(t *testing.T) {
	withKafka(t, func(f kafkaFixture) {
		c := f.client(kgo.ConsumeTopics("in"))
		f.Watch(f, streamtest.Match{Kind: "Fetch"})
		time.Sleep(time.Second)
		hook := f.Refuse(f, streamtest.Match{Kind: "Fetch", Topic: "in"}, "NOT_LEADER_FOR_PARTITION")
		streamtest.Produce(f, f.Engine, "in", "a")
		kit.Eq(f, "records during the fault", len(f.poll(c)), 0)
		hook.Wait(f, 2)
		hook.Remove()
		kit.Eq(f, "records after it", len(f.poll(c)), 1)
	})
}

func TestDelay(t *testing.T) {
	withKafka(t, func(f kafkaFixture) {
		c := f.client(kgo.ProducerLinger(0))
		kit.Check(f, f.produce(c, "a"))
		f.Delay(f, once(produceToOut), 3*time.Second)
		began := time.Now()
		kit.Check(f, f.produce(c, "b"))
		kit.Eq(f, "delay", time.Since(began), 3*time.Second)

		held := f.Delay(f, produceToOut, time.Hour)
		c.Produce(f.Context(), kgo.StringRecord("c"), nil)
		held.Wait(f, 1)
		f.holds("out", "a", "b")
		held.Remove()
		synctest.Wait()
		f.holds("out", "a", "b", "c")
	})
}

// A producer without idempotence stores its record once after a lost request, and twice after a lost response.
func TestLose(t *testing.T) {
	withKafka(t, func(f kafkaFixture) {
		c := f.client(kgo.DisableIdempotentWrite())
		kit.Check(f, f.produce(c, "a"))
		request := f.LoseRequest(f, once(produceToOut))
		kit.Check(f, f.produce(c, "b"))
		response := f.LoseResponse(f, once(produceToOut))
		kit.Check(f, f.produce(c, "c"))
		kit.Eq(f, "counts", []int{request.Count(), response.Count()}, []int{1, 1})
		f.holds("out", "a", "b", "c", "c")
	})
}

func TestRefusalWithoutAcksClosesTheConnection(t *testing.T) {
	withKafka(t, func(f kafkaFixture) {
		conn := kit.Must(f.Dial(f.Context(), "tcp", f.Addr))(f)
		f.Refuse(f, streamtest.Match{Kind: "Produce"}, "NOT_LEADER_OR_FOLLOWER")
		kit.Must(conn.Write(kmsg.NewRequestFormatter().AppendRequest(nil, &kmsg.ProduceRequest{Version: 7}, 1)))(f)
		kit.Check(f, conn.SetReadDeadline(time.Now().Add(time.Second)))
		kit.Eq(f, "error", errorOf(conn.Read(make([]byte, 1))).Error(), "EOF")
	})
}

func TestWrongHooksFailTheTest(t *testing.T) {
	withKafka(t, func(f kafkaFixture) {
		for want, call := range map[string]func(t testing.TB){
			`no request named "Commit"`:    func(t testing.TB) { f.Watch(t, streamtest.Match{Kind: "Commit"}) },
			`no request named ""`:          func(t testing.TB) { f.Watch(t, streamtest.Match{}) },
			`no error named "NONE"`:        func(t testing.TB) { f.Refuse(t, produceToOut, "NONE") },
			"Fetch request names no group": func(t testing.TB) { f.Watch(t, streamtest.Match{Kind: "Fetch", Group: "g"}) },
			"must not be negative":         func(t testing.TB) { f.Watch(t, streamtest.Match{Kind: "Fetch", Times: -1}) },
			"need a broker from":           func(t testing.TB) { new(streamtest.KafkaBroker).Watch(t, produceToOut) },
			`waiting for 1 Produce requests of topic "out": after 1m0s: there have been 0`: func(t testing.TB) {
				f.Watch(t, produceToOut).Wait(t, 1)
			},
		} {
			failsWith(f, want, call)
		}
	})
}

// groupProtocols are the ways in which a Kafka client can be a member.
var groupProtocols = map[string]kgo.Opt{
	"eager":       kgo.Balancers(kgo.RangeBalancer()),
	"cooperative": kgo.Balancers(kgo.CooperativeStickyBalancer()),
	"kip848":      kgo.ServerSideBalancer(),
}

// After Rebalance a Kafka client has given up its partition, and after Evict it has lost it. Both times it gets the partition back, and
// reads on from its committed offset.
func TestRebalanceAndEvictKafkaClients(t *testing.T) {
	for name, protocol := range groupProtocols {
		t.Run(name, func(t *testing.T) {
			withKafka(t, func(f kafkaFixture) {
				changes := make(chan string, 100)
				note := func(change string) func(context.Context, *kgo.Client, map[string][]int32) {
					return func(_ context.Context, _ *kgo.Client, partitions map[string][]int32) {
						if len(partitions["in"]) > 0 {
							changes <- change
						}
					}
				}
				c := f.member(protocol,
					kgo.OnPartitionsAssigned(note("assigned")), kgo.OnPartitionsRevoked(note("revoked")), kgo.OnPartitionsLost(note("lost")))
				streamtest.Produce(f, f.Engine, "in", "a", "b")
				kit.Check(f, c.CommitRecords(f.Context(), f.poll(c)[0]))
				kit.Eq(f, "first change", <-changes, "assigned")

				expect := func(want ...string) {
					f.Helper()
					time.Sleep(20 * time.Second)
					var got []string
					for len(changes) > 0 {
						got = append(got, <-changes)
					}
					kit.Eq(f, "changes", got, want)
					records := slices.Concat(f.poll(c), f.poll(c)) // the first may have only the error of the eviction
					kit.Eq(f, "records that come again", len(records), 1)
				}
				streamtest.Rebalance(f, f.Engine, "g")
				expect("revoked", "assigned")
				streamtest.Evict(f, f.Engine, "g")
				expect("lost", "assigned")
				streamtest.Evict(f, f.Engine, "g", kit.Must(f.Engine.Admin().Groups(f.Context(), "g"))(f)[0].Members[0].MemberID)
				expect("lost", "assigned")
				failsWith(f, "has only 0 of the members", func(t testing.TB) { streamtest.Evict(t, f.Engine, "g", "stranger") })
			})
		})
	}
}

// In a mixed group, Rebalance and Evict leave the Kafka client alone, so that a test can watch it take over from the other member.
func TestMixedGroupKeepsItsKafkaClient(t *testing.T) {
	withKafka(t, func(f kafkaFixture) {
		var losses atomic.Int32
		countLoss := func(_ context.Context, _ *kgo.Client, partitions map[string][]int32) {
			losses.Add(int32(len(partitions["in"])))
		}
		f.member(kgo.OnPartitionsRevoked(countLoss), kgo.OnPartitionsLost(countLoss))
		time.Sleep(20 * time.Second)

		own := kit.Must(f.Engine.NewConsumer(f.Context(), stream.ConsumerConfig{Group: "g", Topics: []string{"out"}}))(f)
		streamtest.Go(f, func(ctx context.Context) error {
			for range own.Records(ctx) { // the eviction's error is expected
			}
			return nil
		})
		for _, disturb := range []func(){
			func() { streamtest.Rebalance(f, f.Engine, "g") },
			func() { streamtest.Evict(f, f.Engine, "g") },
		} {
			time.Sleep(20 * time.Second)
			generation := own.Group().Generation
			disturb()
			time.Sleep(20 * time.Second)
			kit.Eq(f, "the other member has joined again", own.Group().Generation > generation, true)
			kit.Eq(f, "partitions that the Kafka client has lost", losses.Load(), 0)
		}
	})
}
