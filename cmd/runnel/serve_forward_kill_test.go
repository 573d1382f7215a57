package main

import (
	"bytes"
	"context"
	"flag"
	"fmt"
	"net"
	"os"
	"strconv"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/internal/test/realkafka"
	"github.com/runnelmq/runnel/internal/test/slowlink"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/cluster"
)

var forwardKills = flag.Int("forward.kills", 0, "kills of devices in TestForwardersKilled; needs Java and Maven")

const (
	hubPartitions = 3
	sensors       = 8 // of a device; each is a key
)

// farKafka is a broker that advertises the address of a slow proxy.
type farKafka struct {
	*realkafka.Cluster
	proxy  string
	link   *slowlink.Link
	client stream.Client // goes around the proxy
}

func startFarKafka(t *testing.T) *farKafka {
	listener := kit.Must(net.Listen("tcp", "127.0.0.1:0"))(t)
	k := &farKafka{proxy: listener.Addr().String()}
	k.Cluster = kit.Must(realkafka.Start(t.Context(), realkafka.Options{Settings: []string{"advertised.listeners=PLAINTEXT://" + k.proxy}}))(t)
	k.link = slowlink.New(nil, slowlink.Config{Rate: slowlink.Mbit, RoundTrip: 50 * time.Millisecond})
	var serving sync.WaitGroup
	serving.Go(func() { k.link.Serve(listener, k.Addrs[0]) })
	t.Cleanup(func() {
		kit.Check(t, listener.Close())
		serving.Wait()
		k.link.Close()
		kit.Check(t, k.Close())
	})
	direct := func(ctx context.Context, network, _ string) (net.Conn, error) {
		return new(net.Dialer).DialContext(ctx, network, k.Addrs[0])
	}
	k.client = kit.Must(cluster.Connect(t.Context(), k.Addrs, &cluster.Options{Dial: direct}))(t)
	t.Cleanup(func() { kit.Check(t, k.client.Close()) })
	kit.Check(t, k.client.Admin().CreateTopic(t.Context(), "readings", stream.TopicConfig{Partitions: hubPartitions}))
	return k
}

// awaitTraffic waits until so many further bytes have crossed the link to the broker.
func (k *farKafka) awaitTraffic(t *testing.T, bytes int64) {
	before, _ := k.link.Traffic()
	kit.Await(t, hang, "traffic to the broker", func() bool {
		up, _ := k.link.Traffic()
		return up >= before+bytes
	})
}

// device is a process of serve --forward, and a program that produces to it.
type device struct {
	*running
	id           int
	address      string
	args         []string
	acknowledged atomic.Int64 // readings of each sensor
}

func (d *device) boot(t *testing.T) {
	d.running = startProcess(t, os.Kill, asCommandVariable+"=1", d.args...)
	d.await(listening)
}

func (d *device) key(sensor int) string { return fmt.Sprint(d.id, "/", sensor) }

// reading returns a sensor's record number n.
func reading(key string, n int64, start time.Time) *kgo.Record {
	return &kgo.Record{
		Topic: "readings", Key: []byte(key), Value: bytes.Repeat(fmt.Appendf(nil, "%s %06d ", key, n), 20),
		Headers: []kgo.RecordHeader{{Key: "n", Value: strconv.AppendInt(nil, n, 10)}}, Timestamp: time.UnixMilli(start.UnixMilli() + n),
	}
}

// measure produces until ctx ends, and fills about a sixth of the link. Its producer is idempotent, and retries through each kill.
func (d *device) measure(ctx context.Context, client *kgo.Client, start time.Time) error {
	for kit.Pause(ctx, 100*time.Millisecond) {
		var records []*kgo.Record
		for sensor := range sensors {
			records = append(records, reading(d.key(sensor), d.acknowledged.Load(), start))
		}
		if err := client.ProduceSync(context.WithoutCancel(ctx), records...).FirstErr(); err != nil {
			return err
		}
		d.acknowledged.Add(1)
	}
	return nil
}

// Devices with fewer, as many and more partitions feed one topic of Kafka over a slow link, while both sides are killed.
func TestForwardersKilled(t *testing.T) {
	if *forwardKills == 0 {
		t.Skip("needs -forward.kills")
	}
	f := newFixture(t, closed, nil)
	random := kit.Rand(t)
	k := startFarKafka(t)
	start := time.Now()
	measuring, stop := context.WithCancel(t.Context())
	defer stop()

	k.link.SetDown(true)
	var devices []*device
	ended := make(chan error, 3)
	for id, partitions := range []int{1, hubPartitions, 5} {
		d := &device{id: id, address: unusedAddress(t)}
		d.args = f.args(fmt.Sprintf("serve $TMP/%d --listen %s --monitor 127.0.0.1:0 --num-partitions %d --forward %s --forward-topic readings",
			id, d.address, partitions, k.proxy))
		d.boot(t)
		client := kit.Must(kgo.NewClient(kgo.SeedBrokers(d.address), kgo.AlwaysRetryEOF(), kgo.MetadataMinAge(100*time.Millisecond)))(t)
		defer client.Close()
		go func() { ended <- d.measure(measuring, client, start) }()
		kit.Await(t, hang, "readings without a cluster", func() bool { return d.acknowledged.Load() > 10 })
		devices = append(devices, d)
	}
	k.link.SetDown(false)

	for round := range *forwardKills {
		k.awaitTraffic(t, 20_000+random.Int64N(300_000))
		switch round % 6 {
		case 1:
			k.link.Cut()
		case 3:
			k.Kill(0)
		case 5:
			k.link.Freeze()
		}
		victim := devices[random.IntN(len(devices))]
		kit.Eq(t, "exit status of a killed device", victim.interrupt(), -1)
		victim.boot(t)
		kit.Check(t, k.Revive(t.Context()))
	}

	stop()
	for range devices {
		kit.Check(t, kit.Receive(t, hang, "the last readings", ended))
	}
	k.link.SetRate(100 * slowlink.Mbit) // the backlog of a long run would take longer than a hang
	want := map[string]int64{}
	for _, d := range devices {
		d.awaitMetric(`runnel_forwarder_backlog_records{forwarder="runnel-forward"} 0`)
		for sensor := range sensors {
			want[d.key(sensor)] = d.acknowledged.Load()
		}
	}
	kit.Eq(t, "readings by sensor", k.countReadings(t, start), want)
}

// countReadings drops the repeats as a receiver does. The other records must be each sensor's readings, unchanged and in order.
func (k *farKafka) countReadings(t *testing.T, start time.Time) map[string]int64 {
	counts := map[string]int64{}
	highest := map[string]int64{}
	repeats := 0
	records := k.readAll(t)
	for _, r := range records {
		source, offset, ok := cluster.ForwardedFrom(r.Headers)
		kit.Eq(t, "has the header", ok, true)
		if last, isKnown := highest[source]; isKnown && offset <= last {
			repeats++
			continue
		}
		highest[source] = offset
		key := string(r.Key)
		want := reading(key, counts[key], start)
		if !bytes.Equal(r.Value, want.Value) || !bytes.Equal(r.Headers[0].Value, want.Headers[0].Value) || !r.Timestamp.Equal(want.Timestamp) {
			t.Fatalf("%d/%d is %.10q of %v with %s, want reading %d of %s", r.Partition, r.Offset, r.Value, r.Timestamp, r.Headers, counts[key], key)
		}
		counts[key]++
	}
	t.Logf("%d records and %d repeats from %d sources", len(records)-repeats, repeats, len(highest))
	return counts
}

func (k *farKafka) readAll(t *testing.T) []stream.Record {
	ctx, cancel := context.WithTimeout(t.Context(), hang)
	defer cancel()
	var total int64
	for partition := range int32(hubPartitions) {
		tp := stream.TopicPartition{Topic: "readings", Partition: partition}
		total += kit.Must(k.client.Admin().EndOffsets(ctx, tp))(t)[tp].Offset
	}
	c := kit.Must(k.client.NewConsumer(ctx, stream.ConsumerConfig{Topics: []string{"readings"}, Reset: stream.ResetEarliest}))(t)
	defer c.Close(ctx)
	records := make([]stream.Record, total)
	for read := 0; read < len(records); {
		read += kit.Must(c.PollInto(ctx, records[read:]))(t)
	}
	return records
}
