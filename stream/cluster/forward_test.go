package cluster_test

import (
	"context"
	"errors"
	"fmt"
	"regexp"
	"strconv"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/internal/test/slowlink"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/cluster"
	"github.com/runnelmq/runnel/stream/state"
	"github.com/runnelmq/runnel/stream/streamtest"
)

const deadLetters = "runnel-forward.dead"

func startForward(t *testing.T, e *stream.Engine, seeds []string, dial dialFunc, topics ...string) (log *kit.Log, stop func()) {
	log = new(kit.Log)
	o := cluster.ForwardOptions{Topics: topics, Client: &cluster.Options{Dial: dial}, Logger: log.Logger()}
	stop = streamtest.Go(t, func(ctx context.Context) error { return cluster.Forward(ctx, e, seeds, o) })
	synctest.Wait()
	return log, stop
}

func (b *farBroker) forward(t *testing.T, e *stream.Engine, topics ...string) (log *kit.Log, stop func()) {
	return startForward(t, e, []string{b.Addr}, b.link.Dial, topics...)
}

func forwarderOf(e *stream.Engine) stream.ForwarderMetrics {
	return e.Metrics().Forwarders["runnel-forward"]
}

func hasNoBacklog(m stream.ForwarderMetrics) bool { return m.Backlog == 0 && !m.Failing }

func isBlocked(m stream.ForwarderMetrics) bool { return m.Blocked }

func hasSent(n int64) func(stream.ForwarderMetrics) bool {
	return func(m stream.ForwarderMetrics) bool { return m.Sent == n }
}

func awaitForwarder(t *testing.T, e *stream.Engine, what string, holds func(stream.ForwarderMetrics) bool) stream.ForwarderMetrics {
	t.Helper()
	for range 1200 {
		kit.Advance(time.Second)
		if m := forwarderOf(e); holds(m) {
			return m
		}
	}
	t.Fatalf("waiting for %s: %+v", what, forwarderOf(e))
	return stream.ForwarderMetrics{}
}

func TestForwardStartsOfflineAndKeepsRecordsWhole(t *testing.T) {
	kit.Slow(t)
	behindLink(t, slowlink.Config{}, func(t *testing.T, b *farBroker) {
		e := streamtest.New(t)
		b.link.SetDown(true)
		log, stop := b.forward(t, e, "t")
		create(t, b.Engine, "t", 2)
		kit.Check(t, e.Admin().CreateTopic(t.Context(), "t", stream.TopicConfig{Partitions: 2, DeleteFinished: true}))
		job := stream.Header{Key: stream.HeaderJobID, Value: []byte("id")}
		token := stream.Header{Key: "runnel.outbox", Value: []byte("ABCDEFGHIJKLMNOPQRSTUVWXYZ234567")}
		streamtest.ProduceRecords(t, e, "t",
			stream.Record{Partition: 1, Key: []byte("k"), Value: []byte("v"), Headers: []stream.Header{{Key: "h"}, token, job}},
			stream.Record{Partition: 1, Key: []byte{}, Timestamp: time.UnixMilli(0)},
			stream.Record{Value: []byte{}})
		want := streamtest.ReadAll(t, e, "t")
		time.Sleep(15 * time.Minute)
		m := forwarderOf(e)
		kit.Eq(t, "backlog, failing, blocked", fmt.Sprint(m.Backlog, m.Failing, m.Blocked), "3 true false")
		kit.Eq(t, "the age is known", m.Oldest >= 15*time.Minute, true)
		kit.Contains(t, m.LastError.Error(), "the link is down")
		kit.Contains(t, kit.Must(e.Explain(t.Context(), "runnel-forward"))(t)[0].Text, "the link is down")
		kit.Eq(t, "warnings", log.Count("cannot reach the cluster"), 2)

		b.link.SetDown(false)
		kit.Eq(t, "sent", awaitForwarder(t, e, "no backlog", hasNoBacklog).Sent, 3)
		got := streamtest.ReadAll(t, b.Engine, "t")
		for i, r := range got {
			_, offset, _ := cluster.ForwardedFrom(r.Headers)
			kit.Eq(t, "offset in the header", offset, want[i].Offset)
			want[i].Headers = append(want[i].Headers, r.Headers[len(r.Headers)-1])
		}
		kit.Eq(t, "records", got, want)
		time.Sleep(3 * time.Minute)
		kit.Eq(t, "records on the device", len(streamtest.ReadAll(t, e, "t")), 0)
		time.Sleep(time.Minute)
		kit.Eq(t, "dropped", forwarderOf(e).Dropped, 0)
		stop()
		kit.Eq(t, "forwarders", len(e.Metrics().Forwarders), 0)
	})
}

func TestForwardSendsOnlyWhatIsDurableAndCommitted(t *testing.T) {
	behindLink(t, slowlink.Config{}, func(t *testing.T, b *farBroker) {
		e := streamtest.New(t, streamtest.WithOptions(stream.Options{SyncInterval: 50 * time.Second}))
		create(t, b.Engine, "t", 1)
		create(t, e, "t", 1)
		b.forward(t, e, "t")
		requireArrived := func(want ...string) {
			t.Helper()
			time.Sleep(40 * time.Second)
			streamtest.RequireValues(t, streamtest.ReadAll(t, b.Engine, "t"), want...)
		}
		streamtest.ProduceRecords(t, e, "t", stream.Record{Value: []byte("written"), Acks: stream.AcksWritten})
		requireArrived()
		p := newProducer(t, e, stream.ProducerConfig{TransactionalID: "x", TransactionTimeout: 5 * time.Minute})
		for _, value := range []string{"aborted", "committed"} {
			tx := kit.Must(p.Begin(t.Context()))(t)
			kit.Must(tx.ProduceSync(t.Context(), &stream.Record{Topic: "t", Value: []byte(value)}))(t)
			time.Sleep(time.Minute) // for the sync
			requireArrived("written")
			end := map[string]func(context.Context) error{"aborted": tx.Abort, "committed": tx.Commit}
			kit.Check(t, end[value](t.Context()))
		}
		requireArrived("written", "committed")
		kit.Eq(t, "transactions on the cluster", len(kit.Must(b.Engine.Admin().Transactions(t.Context()))(t)), 0)
	})
}

func TestForwardChoosesPartitions(t *testing.T) {
	behindLink(t, slowlink.Config{}, func(t *testing.T, b *farBroker) {
		e := streamtest.New(t)
		create(t, b.Engine, "t", 5)
		streamtest.ProduceRecords(t, e, "t", noise("t", 20, 1)...)
		streamtest.Produce(t, e, "t", numbers(0, 20)...)
		b.forward(t, e, "t")
		awaitForwarder(t, e, "all records", hasSent(40))
		keyless := map[int32]bool{}
		for _, r := range streamtest.ReadAll(t, b.Engine, "t") {
			if r.Key == nil {
				keyless[r.Partition] = true
			} else {
				kit.Eq(t, "partition", r.Partition, stream.KeyPartitioner().Partition(&r, 5))
			}
		}
		kit.Eq(t, "partitions with keyless records", len(keyless), 1)
	})
}

// The receiver gets more partitions while the device is offline, with a batch that waits or without one.
func TestForwardFollowsASplit(t *testing.T) {
	kit.Slow(t)
	for _, hasBatch := range []bool{true, false} {
		behindLink(t, slowlink.Config{}, func(t *testing.T, b *farBroker) {
			e := streamtest.New(t)
			create(t, b.Engine, "t", 1)
			streamtest.Produce(t, e, "t", "first")
			b.forward(t, e, "t")
			time.Sleep(time.Minute)
			b.link.SetDown(true)
			if hasBatch {
				streamtest.ProduceRecords(t, e, "t", noise("t", 20, 1)...)
			}
			time.Sleep(kit.Size(10*time.Minute, time.Hour))
			kit.Must(b.Engine.Admin().EnsureTopic(t.Context(), "t", stream.TopicConfig{Partitions: 4}))(t)
			b.link.SetDown(false)
			if !hasBatch {
				streamtest.ProduceRecords(t, e, "t", noise("t", 20, 1)...)
			}
			awaitForwarder(t, e, "all records", hasSent(21))
			arrived := streamtest.ReadAll(t, b.Engine, "t")
			kit.Eq(t, "records", len(arrived), 21)
			for _, r := range arrived[1:] {
				kit.Eq(t, "partition", r.Partition, stream.KeyPartitioner().Partition(&r, 4))
			}
		})
	}
}

// A batch that may have arrived keeps its partition, since only there does the cluster recognize it as a repeat.
func TestForwardRepeatsNothingAfterASplit(t *testing.T) {
	behindLink(t, slowlink.Config{}, func(t *testing.T, b *farBroker) {
		e := streamtest.New(t)
		create(t, b.Engine, "t", 1)
		streamtest.ProduceRecords(t, e, "t", noise("t", 20, 1)...)
		b.forward(t, e, "t")
		for len(streamtest.ReadAll(t, b.Engine, "t")) == 0 {
			kit.Advance(roundTrip / 4)
		}
		b.link.Freeze() // the answer is still on its way
		kit.Must(b.Engine.Admin().EnsureTopic(t.Context(), "t", stream.TopicConfig{Partitions: 4}))(t)
		awaitForwarder(t, e, "all records", hasSent(20))
		kit.Eq(t, "records", len(streamtest.ReadAll(t, b.Engine, "t")), 20)
	})
}

// A backlog fills the link, and does not keep a record of another topic waiting.
func TestForwardBehindABacklog(t *testing.T) {
	kit.Slow(t)
	rate := kit.Size(slowest, 10*slowlink.Mbit)
	behindLink(t, slowlink.Config{Rate: rate}, func(t *testing.T, b *farBroker) {
		e := streamtest.New(t)
		for _, topic := range []string{"t", "urgent"} {
			create(t, e, topic, 1)
			create(t, b.Engine, topic, 4)
		}
		records := rate / 8 * 200 / 2000
		kit.Must(produceAll(t, e, stream.ProducerConfig{}, noise("t", records, 2000)))(t)
		start := time.Now()
		b.forward(t, e, "t", "urgent")
		for i := range 5 {
			time.Sleep(20 * time.Second)
			kit.Eq(t, "urgent records", len(streamtest.ReadAll(t, b.Engine, "urgent")), i)
			streamtest.Produce(t, e, "urgent", "now")
		}
		awaitForwarder(t, e, "all records", hasSent(int64(records+5)))
		requireShare(t, 0.85, 2000*records, rate, start)
		kit.Eq(t, "records on the cluster", b.Engine.Metrics().AppendedRecords, int64(records+5))
	})
}

func TestForwardWaitsForAMissingTopic(t *testing.T) {
	behindLink(t, slowlink.Config{}, func(t *testing.T, b *farBroker) {
		e := streamtest.New(t)
		create(t, b.Engine, "other", 1)
		log, _ := b.forward(t, e, "t", "other")
		for round := range 2 { // the second time, the forwarder knows the topic
			streamtest.Produce(t, e, "t", "a", "b")
			kit.Is(t, awaitForwarder(t, e, "the alert", isBlocked).LastError, stream.ErrUnknownTopic)
			streamtest.Produce(t, e, "other", "c")
			for range 60 {
				kit.Advance(time.Second)
				kit.Eq(t, "blocked", forwarderOf(e).Blocked, true)
			}
			kit.Eq(t, "records of the other topic", len(streamtest.ReadAll(t, b.Engine, "other")), round+1)
			kit.Eq(t, "errors", log.Count("level=ERROR"), round+1)
			create(t, b.Engine, "t", 1)
			kit.Eq(t, "dead", awaitForwarder(t, e, "no backlog", hasNoBacklog).Dead, 0)
			streamtest.RequireValues(t, streamtest.ReadAll(t, b.Engine, "t"), "a", "b")
			kit.Check(t, b.Engine.Admin().DeleteTopic(t.Context(), "t"))
		}
	})
}

// The right is missing for one batch in the middle of a round. No later batch overtakes it, and those of other partitions do not repeat.
func TestForwardWaitsForAMissingRight(t *testing.T) {
	onFake(t, func(t *testing.T, k *kfake.Cluster, dial dialFunc) {
		c := connect(t, k.ListenAddrs(), cluster.Options{Dial: dial})
		config := stream.TopicConfig{Partitions: 2, Config: map[string]string{"max.message.bytes": "2000"}}
		kit.Check(t, c.Admin().CreateTopic(t.Context(), "t", config))
		kit.Check(t, k.MoveTopicPartition("t", 0, 0))
		kit.Check(t, k.MoveTopicPartition("t", 1, 1))
		var requests atomic.Int32
		k.ControlKey(int16(kmsg.Produce), func(req kmsg.Request) (kmsg.Response, error, bool) {
			if k.CurrentNode() != 0 || requests.Add(1) != 2 {
				return nil, nil, false
			}
			k.SleepControl(func() { time.Sleep(time.Second) })
			return answerProduce(req, kmsg.ProduceResponseTopicPartition{ErrorCode: kerr.TopicAuthorizationFailed.Code})
		})
		e := streamtest.New(t)
		streamtest.ProduceRecords(t, e, "t", noise("t", 100, 200)...)
		startForward(t, e, k.ListenAddrs(), dial, "t")
		kit.Is(t, awaitForwarder(t, e, "the alert", isBlocked).LastError, cluster.ErrAccessDenied)
		awaitForwarder(t, e, "no backlog", hasNoBacklog)
		arrived := drain(t, c, stream.ReadCommitted, tp("t", 0), tp("t", 1))
		kit.Eq(t, "records", len(arrived), 100)
		next := map[int32]int{}
		for _, r := range arrived {
			number := kit.Must(strconv.Atoi(string(r.Key)))(t)
			kit.Eq(t, "in order", number >= next[r.Partition], true)
			next[r.Partition] = number + 1
		}
	})
}

// A forwarder is a reader for the bound of its topic. It waits while the receiver is full, which so fills the sender too.
func TestForwardPassesBackpressureOn(t *testing.T) {
	kit.Slow(t)
	behindLink(t, slowlink.Config{}, func(t *testing.T, b *farBroker) {
		e := streamtest.New(t)
		create(t, b.Engine, "t", 1)
		kit.Check(t, e.Admin().CreateTopic(t.Context(), "t", stream.TopicConfig{MaxBacklogBytes: 1}))
		b.forward(t, e, "t")
		streamtest.Produce(t, e, "t", "a", "b") // the second waits until the first is forwarded
		time.Sleep(time.Minute)

		lift := streamtest.FillTopic(t, b.Engine, "t")
		streamtest.Produce(t, e, "t", "c")
		time.Sleep(kit.Size(10*time.Minute, time.Hour))
		kit.Is(t, forwarderOf(e).LastError, stream.ErrFull)
		_, err := newProducer(t, e, stream.ProducerConfig{FailWhenFull: true}).ProduceSync(t.Context(), &stream.Record{Topic: "t"})
		kit.Says(t, err, stream.ErrFull, "runnel-forward")
		lift()
		kit.Eq(t, "dead letters", awaitForwarder(t, e, "no backlog", hasNoBacklog).Dead, 0)
		streamtest.RequireValues(t, streamtest.ReadAll(t, b.Engine, "t"), "a", "b", "c")
	})
}

func TestForwardDeadLetters(t *testing.T) {
	kit.Slow(t)
	behindLink(t, slowlink.Config{}, func(t *testing.T, b *farBroker) {
		e := streamtest.New(t)
		limits := map[string]string{"max.message.bytes": "2000"}
		kit.Check(t, b.Engine.Admin().CreateTopic(t.Context(), "t", stream.TopicConfig{Cleanup: stream.CleanupCompact, Config: limits}))
		rs := noise("t", 7, 10)
		rs[1].Value = make([]byte, 1<<20-100) // with the headers of a dead letter, it exceeds the default limit
		rs[3].Key = nil
		rs[5].Value = make([]byte, 2000)
		streamtest.ProduceRecords(t, e, "t", rs...)
		freeDisk := streamtest.FillDisk(t, e)
		log, _ := b.forward(t, e, "t")
		kit.Says(t, awaitForwarder(t, e, "the alert", isBlocked).LastError, stream.ErrDiskFull, deadLetters)
		time.Sleep(time.Minute)
		freeDisk()
		m := awaitForwarder(t, e, "no backlog", hasNoBacklog)
		kit.Eq(t, "sent, dead, logged", fmt.Sprint(m.Sent, m.Dead, log.Count("is a dead letter")), "4 3 3")
		kit.Eq(t, "arrived", len(streamtest.ReadAll(t, b.Engine, "t")), 4)

		// The forwarder does not judge by the limit that it has read.
		kit.Check(t, b.Engine.Admin().AlterTopic(t.Context(), "t", nil, "max.message.bytes"))
		streamtest.ProduceRecords(t, e, "t", rs[5])
		awaitForwarder(t, e, "the record that was sent again", hasSent(5))
		e = streamtest.PowerCut(t, e)
		b.forward(t, e, "t")
		kit.Eq(t, "dead after a restart", forwarderOf(e).Dead, 3)
		letters := streamtest.ReadAll(t, e, deadLetters)
		kit.Check(t, e.Admin().DeleteTopic(t.Context(), deadLetters))
		awaitForwarder(t, e, "no dead letters", func(m stream.ForwarderMetrics) bool { return m.Dead == 0 })
		kit.Eq(t, "letters", len(letters), 3)
		for i, reason := range []string{"too large", "key", "too large"} {
			kit.Eq(t, "value", letters[i].Value, rs[2*i+1].Value)
			kit.Contains(t, fmt.Sprintf("%s", letters[i].Headers), "[{__dlq.errors.topic t}", fmt.Sprint("offset ", 2*i+1), reason)
		}
	})
}

// After a boot in 1970, the backlog lies decades ahead of the device's clock. Only the cluster's clock may judge it.
func TestForwardLeavesTimestampsToTheCluster(t *testing.T) {
	onFake(t, func(t *testing.T, k *kfake.Cluster, dial dialFunc) {
		create(t, connect(t, k.ListenAddrs(), cluster.Options{Dial: dial}), "t", 1)
		realTime := time.Now().AddDate(57, 0, 0)
		k.Control(func(req kmsg.Request) (kmsg.Response, error, bool) {
			k.KeepControl()
			if resp, ok := req.ResponseKind().(*kmsg.DescribeConfigsResponse); ok {
				limit := []kmsg.DescribeConfigsResponseResourceConfig{{Name: "message.timestamp.after.max.ms", Value: new("3600000")}}
				resp.Resources = []kmsg.DescribeConfigsResponseResource{{Configs: limit}}
				return resp, nil, true
			}
			if req.Key() == kmsg.Produce.Int16() && firstBatch(req).MaxTimestamp() > realTime.Add(time.Hour).UnixMilli() {
				return answerProduce(req, kmsg.ProduceResponseTopicPartition{ErrorCode: kerr.InvalidTimestamp.Code})
			}
			return nil, nil, false
		})
		e := streamtest.New(t)
		tooLate := stream.Record{Timestamp: realTime.AddDate(1, 0, 0), Value: []byte("too late")}
		streamtest.ProduceRecords(t, e, "t", stream.Record{Timestamp: realTime}, tooLate, stream.Record{})
		startForward(t, e, k.ListenAddrs(), dial, "t")
		awaitForwarder(t, e, "the other records", hasSent(2))
		streamtest.RequireValues(t, streamtest.ReadAll(t, e, deadLetters), "too late")
	})
}

func TestForwardCountsWhatALimitDrops(t *testing.T) {
	kit.Slow(t)
	for _, during := range []string{"a start offline", "a round", "a stop"} {
		behindLink(t, slowlink.Config{}, func(t *testing.T, b *farBroker) {
			e := streamtest.New(t)
			create(t, b.Engine, "t", 1)
			kit.Check(t, e.Admin().CreateTopic(t.Context(), "t", stream.TopicConfig{DeleteFinished: true, RetentionBytes: 1 << 20}))
			b.link.SetDown(during == "a start offline")
			log, stop := b.forward(t, e, "t")
			streamtest.Produce(t, e, "t", "first")
			time.Sleep(time.Minute)
			b.link.SetDown(true)
			b.link.Cut()
			if during == "a stop" {
				stop()
			}
			streamtest.ProduceRecords(t, e, "t", noise("t", 199, 20_000)...)
			time.Sleep(2 * time.Minute)
			if during == "a stop" {
				log, _ = b.forward(t, e, "t")
			}
			dropped := forwarderOf(e).Dropped
			kit.Eq(t, during+": drops show during the outage", dropped > 50, true)

			b.link.SetDown(false)
			kit.Eq(t, during+": dropped", awaitForwarder(t, e, "no backlog", hasNoBacklog).Dropped, dropped)
			kit.Eq(t, during+": arrived", b.Engine.Metrics().AppendedRecords, 200-dropped)

			// The forwarder may look between the removal of two segments, and then logs each.
			var logged int64
			for _, line := range regexp.MustCompile(`partition=t-0 records=(\d+)`).FindAllStringSubmatch(log.String(), -1) {
				logged += kit.Must(strconv.ParseInt(line[1], 10, 64))(t)
			}
			kit.Eq(t, during+": logged", logged, dropped)
		})
	}
}

func TestForwardFollowsTheEngine(t *testing.T) {
	behindLink(t, slowlink.Config{}, func(t *testing.T, b *farBroker) {
		e := streamtest.New(t)
		create(t, b.Engine, "t", 1)
		_, stop := b.forward(t, e, "t")
		sent := 0
		send := func(after string) {
			t.Helper()
			streamtest.Produce(t, e, "t", "a", "b")
			sent += 2
			kit.Eq(t, "sent after "+after, awaitForwarder(t, e, after, hasNoBacklog).Sent, int64(sent))
		}
		send("a new topic")
		kit.Check(t, e.Admin().DeleteTopic(t.Context(), "t"))
		send("a topic that was created again")
		kit.Check(t, e.Admin().AddPartitions(t.Context(), "t", 2))
		send("a new partition")
		streamtest.Evict(t, e, "runnel-forward")
		send("an eviction")
		streamtest.FailNextCommit(t, e)
		send("a failed commit")

		// The partition fails between a round and its commit.
		streamtest.Produce(t, e, "t", "a")
		time.Sleep(roundTrip / 2)
		reopen := streamtest.TakeOffline(t, e, "t", 0)
		time.Sleep(time.Minute)
		streamtest.ProduceRecords(t, e, "t", stream.Record{Partition: 1})
		sent += 2
		awaitForwarder(t, e, "the healthy partition", hasSent(int64(sent)))
		reopen()
		send("a reopened partition")

		// An operator's rewind sends all records again, and the receiver must keep them.
		stop()
		kit.Must(e.Admin().ResetOffsets(t.Context(), "runnel-forward", stream.ToStart()))(t)
		repair := streamtest.FlipBit(t, e, "t", 0, 1)
		b.forward(t, e, "t")
		kit.Is(t, awaitForwarder(t, e, "the alert", isBlocked).LastError, stream.ErrCorrupt)
		repair()
		awaitForwarder(t, e, "the replay", hasNoBacklog)
		names := map[string]bool{}
		for _, r := range streamtest.ReadAll(t, b.Engine, "t") {
			names[string(r.Headers[0].Value)] = true
		}
		kit.Eq(t, "distinct headers", len(names), 2*sent-2)
	})
}

func TestForwardRefuses(t *testing.T) {
	behindLink(t, slowlink.Config{}, func(t *testing.T, b *farBroker) {
		seeds, topics := []string{b.Addr}, []string{"t"}
		client := &cluster.Options{Dial: b.Dial}
		for text, o := range map[string]cluster.ForwardOptions{
			"is empty":       {Client: client},
			"dead letters":   {Client: client, Topics: []string{deadLetters}},
			"a b":            {Client: client, Topics: topics, Name: "a b"},
			"Compression":    {Client: client, Topics: topics, Compression: 99},
			"RequestTimeout": {Client: &cluster.Options{Dial: b.Dial, RequestTimeout: -1}, Topics: topics},
		} {
			kit.Says(t, cluster.Forward(t.Context(), b.Engine, seeds, o), stream.ErrInvalidConfig, text)
		}
		valid := cluster.ForwardOptions{Client: client, Topics: topics}
		kit.Says(t, cluster.Forward(t.Context(), b.Engine, nil, valid), stream.ErrInvalidConfig, "seeds")
		kit.Says(t, cluster.Forward(t.Context(), b.Engine, []string{"host:90920"}, valid), stream.ErrInvalidConfig, "port")

		streamtest.Produce(t, b.Engine, "t", "a")
		_, stop := b.forward(t, b.Engine, "t")
		kit.Contains(t, awaitForwarder(t, b.Engine, "the alert", isBlocked).LastError.Error(), "the engine's own")
		kit.Says(t, cluster.Forward(t.Context(), b.Engine, seeds, valid), stream.ErrInvalidConfig, "already running")
		stop()
		kit.Check(t, b.Engine.Close())
		kit.Is(t, cluster.Forward(t.Context(), b.Engine, seeds, valid), stream.ErrClosed)
	})
}

func TestForwardReportsAMisspelledTopicWithoutRecords(t *testing.T) {
	behindLink(t, slowlink.Config{}, func(t *testing.T, b *farBroker) {
		e := streamtest.New(t)
		b.forward(t, e, "typo")
		kit.Says(t, awaitForwarder(t, e, "the alert", isBlocked).LastError, stream.ErrUnknownTopic, "on the cluster")
		create(t, b.Engine, "typo", 1)
		time.Sleep(time.Minute)
		kit.Says(t, awaitForwarder(t, e, "the alert", isBlocked).LastError, stream.ErrUnknownTopic, "in the engine")
		create(t, e, "typo", 1)
		awaitForwarder(t, e, "the end of the alert", hasNoBacklog)
	})
}

// While the right is missing, the forwarder tries with single records. The alert ends when nothing is left to send.
func TestBlockedForwarderSparesTheLink(t *testing.T) {
	onFake(t, func(t *testing.T, k *kfake.Cluster, dial dialFunc) {
		create(t, connect(t, k.ListenAddrs(), cluster.Options{Dial: dial}), "t", 1)
		var tried atomic.Int32
		k.ControlKey(int16(kmsg.Produce), func(req kmsg.Request) (kmsg.Response, error, bool) {
			k.KeepControl()
			tried.Add(int32(firstBatch(req).Count()))
			return answerProduce(req, kmsg.ProduceResponseTopicPartition{ErrorCode: kerr.TopicAuthorizationFailed.Code})
		})
		e := streamtest.New(t)
		streamtest.Produce(t, e, "t", numbers(0, 100)...)
		startForward(t, e, k.ListenAddrs(), dial, "t")
		time.Sleep(52 * time.Second)
		kit.Eq(t, "records", tried.Load(), 100+10)
		kit.Check(t, e.Admin().DeleteRecords(t.Context(), map[stream.TopicPartition]int64{tp("t", 0): -1}))
		kit.Eq(t, "dropped", awaitForwarder(t, e, "the end of the alert", hasNoBacklog).Dropped, 100)
	})
}

// stuckForwarder returns an engine whose forwarder has sent one record, and has another on its way over a link that is down.
func stuckForwarder(t *testing.T, b *farBroker) (e *stream.Engine, stop func()) {
	e = streamtest.New(t)
	create(t, b.Engine, "t", 1)
	streamtest.Produce(t, e, "t", "sent")
	_, stop = b.forward(t, e, "t")
	awaitForwarder(t, e, "no backlog", hasNoBacklog)
	b.link.SetDown(true)
	b.link.Cut()
	streamtest.Produce(t, e, "t", "on its way")
	time.Sleep(time.Minute)
	return e, stop
}

func TestForwardEndsDuringAnOutage(t *testing.T) {
	behindLink(t, slowlink.Config{}, func(t *testing.T, b *farBroker) {
		_, stop := stuckForwarder(t, b)
		kit.Returns(t, time.Second, "the stop", stop)
	})
	behindLink(t, slowlink.Config{}, func(t *testing.T, b *farBroker) {
		e, _ := stuckForwarder(t, b)
		kit.Check(t, e.Close())
		time.Sleep(6 * time.Second)
		kit.Eq(t, "forwarders", len(e.Metrics().Forwarders), 0)
	})
}

// A record that is deleted on its way counts as dropped once it is clear that it does not arrive, even after a restart.
func TestForwardCountsADeletedRecordThatItGivesUp(t *testing.T) {
	behindLink(t, slowlink.Config{}, func(t *testing.T, b *farBroker) {
		e, _ := stuckForwarder(t, b)
		kit.Check(t, e.Admin().DeleteRecords(t.Context(), map[stream.TopicPartition]int64{tp("t", 0): -1}))
		time.Sleep(time.Minute)
		kit.Eq(t, "dropped", forwarderOf(e).Dropped, 0)
		e = streamtest.PowerCut(t, e)
		b.forward(t, e, "t")
		kit.Eq(t, "dropped", forwarderOf(e).Dropped, 1)
	})
}

func TestForwardPassesADamagedPartition(t *testing.T) {
	behindLink(t, slowlink.Config{}, func(t *testing.T, b *farBroker) {
		e := streamtest.New(t)
		create(t, b.Engine, "t", 2)
		create(t, e, "t", 2)
		streamtest.Produce(t, e, "t", "damaged")
		streamtest.FlipBit(t, e, "t", 0, 0)
		b.forward(t, e, "t")
		for i := range int64(20) {
			streamtest.ProduceRecords(t, e, "t", stream.Record{Partition: 1})
			kit.Advance(time.Second)
			kit.Eq(t, "sent, blocked", fmt.Sprint(forwarderOf(e).Sent, forwarderOf(e).Blocked), fmt.Sprint(i+1, true))
		}
	})
}

func TestForwardStampsARecordWithoutATimestamp(t *testing.T) {
	behindLink(t, slowlink.Config{}, func(t *testing.T, b *farBroker) {
		local := streamtest.Kafka(t)
		create(t, local.Engine, "t", 1)
		create(t, b.Engine, "t", 1)
		client := kit.Must(kgo.NewClient(kgo.SeedBrokers(local.Addr), kgo.Dialer(local.Dial)))(t)
		defer client.Close()
		kit.Check(t, client.ProduceSync(t.Context(), &kgo.Record{Topic: "t", Timestamp: time.UnixMilli(-1)}).FirstErr())
		b.forward(t, local.Engine, "t")
		awaitForwarder(t, local.Engine, "the record", hasSent(1))
	})
}

func TestForwardKeepsNoBatchOfEachPartition(t *testing.T) {
	kit.Slow(t)
	behindLink(t, slowlink.Config{}, func(t *testing.T, b *farBroker) {
		e := streamtest.New(t)
		storeInBatches(t, e, 100, 1<<20, noise("t", 30, 900_000))
		before := kit.LiveHeap()
		b.forward(t, e, "t")
		kit.Advance(18 * roundTrip) // it has read each partition, and found that the cluster lacks the topic
		if kept := kit.LiveHeap() - before; kept > 8<<20 {
			t.Errorf("the forwarder keeps %d MiB", kept>>20)
		}
	})
}

// With the manual's recipes, a dead letter counts when it is tried again. It counts only once, although its record was repeated, and not
// for a processor that has counted the record.
func TestForwardedDeadLetterCountsOnce(t *testing.T) {
	streamtest.Run(t, func(t *testing.T, e *stream.Engine) {
		total, highest := state.Table[int]{Name: "total"}, state.Table[int64]{Name: "highest"}
		var isFixed atomic.Bool
		start := func(name string) *state.Processor {
			p := kit.Must(state.New(e, state.Config{Name: name, Logger: new(kit.Log).Logger()}))(t)
			state.Input[int]{Topic: "t"}.Handle(p, func(_ context.Context, tx *state.Tx, r state.Record[int]) error {
				source, offset, _ := cluster.ForwardedFrom(r.Headers)
				if seen, ok := highest.Get(tx, source); ok && offset <= seen {
					return nil
				}
				highest.Put(tx, source, offset)
				if r.Value == 20 && name == "picky" && !isFixed.Load() {
					return stream.Reject(errors.New("too many"))
				}
				sum, _ := total.Get(tx, "")
				total.Put(tx, "", sum+r.Value)
				return nil
			})
			streamtest.Go(t, p.Run)
			return p
		}
		send := func(value []byte, headers ...stream.Header) {
			streamtest.ProduceRecords(t, e, "t", stream.Record{Value: value, Headers: headers})
		}
		picky, other := start("picky"), start("other")
		for _, r := range [][2]string{{"s:0", "30"}, {"s:1", "20"}, {"s:1", "20"}, {"s:2", "50"}} {
			send([]byte(r[1]), stream.Header{Key: cluster.HeaderForwarded, Value: []byte(r[0])})
		}
		kit.Check(t, picky.CatchUp(t.Context()))
		first := streamtest.ReadAll(t, e, "picky.dead")[0]
		send(first.Value, first.Headers...) // too early
		kit.Check(t, picky.CatchUp(t.Context()))

		isFixed.Store(true)
		letters := streamtest.ReadAll(t, e, "picky.dead")
		kit.Eq(t, "letters", len(letters), 3)
		for _, letter := range letters {
			send(letter.Value, letter.Headers...)
		}
		for _, p := range []*state.Processor{picky, other} {
			kit.Check(t, p.CatchUp(t.Context()))
			kit.Check(t, p.View(t.Context(), func(v *state.View) error {
				sum, _ := total.Get(v, "")
				kit.Eq(t, "total", sum, 100)
				return nil
			}))
		}
	})
}

// A late record has had its other effects, so its copy keeps its source, and is a repeat.
func TestForwardedLateRecordStaysARepeat(t *testing.T) {
	streamtest.Run(t, func(t *testing.T, e *stream.Engine) {
		create(t, e, "sources", 1)
		window := state.Window[int]{Name: "minutes", Size: time.Minute}
		p := kit.Must(state.New(e, state.Config{Name: "p", Logger: new(kit.Log).Logger()}))(t)
		window.Handle(p, func(context.Context, *state.Tx, state.Windowed[int]) error { return nil })
		state.Input[int]{Topic: "t"}.Handle(p, func(_ context.Context, tx *state.Tx, r state.Record[int]) error {
			source, _, _ := cluster.ForwardedFrom(r.Headers)
			tx.Produce(stream.Record{Topic: "sources", Value: []byte(source)})
			window.Add(tx, "", r.Time.Add(-time.Hour), func(n *int) { *n++ })
			return nil
		})
		streamtest.Go(t, p.Run)
		headers := []stream.Header{{Key: cluster.HeaderForwarded, Value: []byte("s:0")}}
		for range 2 {
			streamtest.ProduceRecords(t, e, "t", stream.Record{Value: []byte("1"), Headers: headers})
			kit.Check(t, p.CatchUp(t.Context()))
			headers = streamtest.ReadAll(t, e, "p.late")[0].Headers
		}
		streamtest.RequireValues(t, streamtest.ReadAll(t, e, "sources"), "s", "s")
	})
}
