package interop

import (
	"context"
	"crypto/sha512"
	"fmt"
	"maps"
	"net"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/internal/test/slowlink"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/wire"
)

// boundedBroker is a server whose topics have two partitions and a bound.
type boundedBroker struct {
	*run
	eng *stream.Engine
}

// newBoundedBroker starts a server behind a link with a round trip. The run's topic is the first.
func newBoundedBroker(t *testing.T, roundTrip time.Duration, bound int64, topics ...string) boundedBroker {
	ctx, cancel := context.WithTimeout(t.Context(), *patience)
	t.Cleanup(cancel)
	eng := kit.Must(stream.OpenMemory(nil))(t)
	t.Cleanup(func() { kit.Check(t, eng.Close()) })
	for _, topic := range topics {
		kit.Check(t, eng.Admin().CreateTopic(ctx, topic, stream.TopicConfig{Partitions: 2, MaxBacklogBytes: bound}))
	}
	ln := kit.Must(net.Listen("tcp", "127.0.0.1:0"))(t)
	addr := ln.Addr().String()
	if roundTrip > 0 {
		front := kit.Must(net.Listen("tcp", "127.0.0.1:0"))(t)
		link := slowlink.New(new(net.Dialer).DialContext, slowlink.Config{RoundTrip: roundTrip})
		t.Cleanup(link.Close)
		t.Cleanup(func() { kit.Check(t, front.Close()) })
		go link.Serve(front, addr)
		addr = front.Addr().String()
	}
	kit.Must(wire.Serve(eng, ln, &wire.Options{Advertise: addr}))(t)
	return boundedBroker{&run{t, broker{addr: addr}, ctx, topics[0]}, eng}
}

// numbered returns records of ten keys, whose values rise and hardly compress.
func numbered(count int) (records []keyed) {
	for i := range count {
		records = append(records, keyed{fmt.Sprint("key", i%10), fmt.Sprintf("%04d-%x", i, sha512.Sum512(fmt.Append(nil, i)))})
	}
	return records
}

// outcome counts what has become of the records that a client has sent.
type outcome struct {
	Failed    int // the client says so
	Lost      int // it does not
	Repeated  int
	Reordered int // stored behind a later one of its key
}

// outcomeOf compares a topic with what was sent to it.
func (b boundedBroker) outcomeOf(topic string, sent []keyed, failed []string) (o outcome) {
	c := kit.Must(b.eng.NewConsumer(b.ctx, stream.ConsumerConfig{Topics: []string{topic}, Reset: stream.ResetEarliest, MaxWait: -1}))(b)
	defer c.Close(b.ctx)
	isStored := map[string]bool{}
	newest := map[string]string{}
	for _, record := range kit.Must(c.Poll(b.ctx, 100*len(sent)))(b) {
		key, value := string(record.Key), string(record.Value)
		switch {
		case isStored[value]:
			o.Repeated++
		case value < newest[key]:
			o.Reordered++
		}
		isStored[value] = true
		newest[key] = max(newest[key], value)
	}
	for _, record := range sent {
		switch {
		case slices.Contains(failed, record.value):
			o.Failed++
		case !isStored[record.value]:
			o.Lost++
		}
	}
	return o
}

// settledOutcome waits until the server has dealt with all requests, which a client with acks=0 does not wait for.
func (b boundedBroker) settledOutcome(topic string, sent []keyed, failed []string) (o outcome) {
	eventually(b.run, "all records are stored or dropped", true, func() bool {
		o = b.outcomeOf(topic, sent, failed)
		return int64(o.Lost) <= b.eng.Metrics().ByTopic[topic].Dropped
	})
	return o
}

// makeRoom commits the whole topic whenever it has kept producers out for a while, until the test ends. The first time is after outage.
// It returns how often it has done so.
func (b boundedBroker) makeRoom(outage time.Duration) *atomic.Int64 {
	times := new(atomic.Int64)
	b.background(func(ctx context.Context) {
		var refused int64
		for ctx.Err() == nil {
			<-time.After(20 * time.Millisecond)
			if m := b.eng.Metrics().ByTopic[b.topic]; m.Blocked == 0 && m.Refused == refused {
				continue
			}
			<-time.After(outage)
			outage = 600 * time.Millisecond // longer than sarama retries
			refused = b.eng.Metrics().ByTopic[b.topic].Refused
			times.Add(1)
			ends, _ := b.eng.Admin().EndOffsets(ctx, stream.TopicPartition{Topic: b.topic}, stream.TopicPartition{Topic: b.topic, Partition: 1})
			_ = b.eng.Admin().SetOffsets(ctx, "g", ends) // both fail only at the end
		}
	})
	return times
}

func (b boundedBroker) background(fn func(context.Context)) {
	ctx, stop := context.WithCancel(b.ctx)
	var running sync.WaitGroup
	running.Go(func() { fn(ctx) })
	b.Cleanup(func() {
		stop()
		running.Wait()
	})
}

// skipWithoutClients keeps a test that waits in real time out of a plain run. Package wire tests the same rules in virtual time.
func skipWithoutClients(t *testing.T) {
	if *clientsDir == "" {
		t.Skip("waits in real time; needs -clients")
	}
}

// eachSender runs a test for all clients at once, since they mostly wait.
func eachSender(t *testing.T, test func(t *testing.T, client string)) {
	var all sync.WaitGroup
	defer all.Wait()
	for _, client := range slices.AppendSeq(slices.Collect(maps.Keys(goProducers)), maps.Keys(sendingPrograms)) {
		all.Go(func() {
			t.Run(client, func(t *testing.T) { test(t, client) })
		})
	}
}

// With its defaults, each client gets its records into a topic that is often full: all of them, once and in order.
func TestClientsAtABound(t *testing.T) {
	skipWithoutClients(t)
	t.Parallel()
	for _, roundTrip := range []time.Duration{0, 20 * time.Millisecond} {
		t.Run(fmt.Sprint(roundTrip), func(t *testing.T) {
			eachSender(t, func(t *testing.T, client string) {
				b := newBoundedBroker(t, roundTrip, 2000, "t")
				timesFull := b.makeRoom(600 * time.Millisecond)
				records := numbered(100)
				b.fill()
				got := b.settledOutcome("t", records, b.sendAll(client, records))
				if client == "kafka-go" { // it waits for no answer, and spreads a partition's requests over several connections
					got.Reordered = 0
				}
				kit.Eq(t, "outcome", got, outcome{})
				kit.Eq(t, "the topic was full", timesFull.Load() > 0, true)
			})
		})
	}
}

// fill makes partition 0 full, so that even a client that sends all its records in one request meets the bound.
func (b boundedBroker) fill() {
	p := kit.Must(b.eng.NewProducer(b.ctx, stream.ProducerConfig{Partitioner: stream.ManualPartitioner()}))(b)
	kit.Must(p.ProduceSync(b.ctx, &stream.Record{Topic: b.topic, Value: make([]byte, 2000)}))(b)
	kit.Check(b, p.Close(b.ctx))
}

// These are the outcomes that docs/guides/backpressure.md gives for an outage that is longer than a hold.
func TestClientsInALongOutage(t *testing.T) {
	skipWithoutClients(t)
	t.Parallel()
	eachSender(t, func(t *testing.T, client string) {
		b := newBoundedBroker(t, 0, 2000, "t")
		b.makeRoom(25 * time.Second)
		records := numbered(100)
		b.fill()
		got := b.settledOutcome("t", records, b.sendAll(client, records))
		t.Logf("%+v", got)
		kit.Check(t, b.ctx.Err())
		switch client {
		case "kafka-go":
			got.Lost = 0
			got.Reordered = 0
		case "sarama":
			got.Failed = 0
			got.Reordered = 0
		case "kafka-python":
			got.Failed = 0
		case "librdkafka":
			got.Reordered = 0
		case "kafkajs":
			got.Failed = 0
			got.Repeated = 0
		}
		kit.Eq(t, "outcome beside what the guide says", got, outcome{})
	})
}

// Records pass three topics by one producer. A held request for the first topic stands before those that would make room in it, unless
// the client has a connection for each. The hold must then end, and the stages send again what has failed.
func TestPipelineWithOneProducer(t *testing.T) {
	skipWithoutClients(t)
	t.Parallel()
	eachSender(t, func(t *testing.T, client string) {
		b := newBoundedBroker(t, 0, 8000, "a", "b", "c")
		began := time.Now()
		send := b.newProducer(client)
		deliver := func(ctx context.Context, topic string, records []keyed) {
			for len(records) > 0 && ctx.Err() == nil {
				failed := send(topic, records)
				records = slices.DeleteFunc(slices.Clone(records), func(r keyed) bool { return !slices.Contains(failed, r.value) })
			}
		}
		b.addStage("a", func(ctx context.Context, records []keyed) { deliver(ctx, "b", records) })
		b.addStage("b", func(ctx context.Context, records []keyed) { deliver(ctx, "c", records) })
		b.addStage("c", func(context.Context, []keyed) { <-time.After(100 * time.Millisecond) })

		records := numbered(500)
		for some := range slices.Chunk(records, 10) {
			deliver(b.ctx, "a", some)
		}
		eventually(b.run, "records that have not arrived", 0, func() int { return b.outcomeOf("c", records, nil).Lost })
		t.Logf("%+v in %v", b.outcomeOf("c", records, nil), time.Since(began))
		if client != "kafkajs" { // see TestClientsInALongOutage
			kit.Eq(t, "repeated", b.outcomeOf("c", records, nil).Repeated, 0)
		}
	})
}

// addStage reads a topic in a group, and commits what handle has returned from.
func (b boundedBroker) addStage(topic string, handle func(context.Context, []keyed)) {
	c := kit.Must(b.eng.NewConsumer(b.ctx, stream.ConsumerConfig{Group: topic, Topics: []string{topic}}))(b)
	b.background(func(ctx context.Context) {
		for batch := range c.Batches(ctx, 10, 0) {
			var records []keyed
			for _, record := range batch {
				records = append(records, keyed{string(record.Key), string(record.Value)})
			}
			handle(ctx, records)
		}
	})
}

// A group of franz-go that starts at the end commits nothing before its first record, which the bound must therefore let in.
func TestKafkaGroupJoinsAtTheEnd(t *testing.T) {
	skipWithoutClients(t)
	b := newBoundedBroker(t, 0, 2000, "t")
	b.fill()
	kit.Check(t, b.eng.Admin().SetOffsets(b.ctx, "old", stream.Offsets{{Topic: "t"}: {Offset: 1}}))
	cl := newKgo(b.run, kgo.ConsumerGroup("new"), kgo.ConsumeTopics("t"), kgo.ConsumeResetOffset(kgo.NewOffset().AtEnd()))
	eventually(b.run, "members", true, func() bool {
		_, generation := cl.GroupMetadata()
		return generation > 0
	})
	<-time.After(time.Second) // a list of readers is used for half of that
	p := kit.Must(b.eng.NewProducer(b.ctx, stream.ProducerConfig{Partitioner: stream.ManualPartitioner(), FailWhenFull: true}))(t)
	kit.Must(p.ProduceSync(b.ctx, &stream.Record{Topic: "t"}))(t)
}

// So must the bound of a topic that has no other group.
func TestOnlyKafkaGroupStartsAtTheEnd(t *testing.T) {
	skipWithoutClients(t)
	b := newBoundedBroker(t, 0, 2000, "t")
	b.fill()
	newKgo(b.run, kgo.ConsumerGroup("new"), kgo.ConsumeTopics("t"), kgo.ConsumeResetOffset(kgo.NewOffset().AtEnd()))
	p := kit.Must(b.eng.NewProducer(b.ctx, stream.ProducerConfig{Partitioner: stream.ManualPartitioner(), FailWhenFull: true}))(t)
	eventually(b.run, "a record is accepted", true, func() bool {
		_, err := p.ProduceSync(b.ctx, &stream.Record{Topic: "t"})
		return err == nil
	})
}
