package main

import (
	"bufio"
	"bytes"
	"cmp"
	"context"
	"crypto/sha256"
	"flag"
	"fmt"
	"hash"
	"os"
	"os/exec"
	"path/filepath"
	"sync"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/runnelmq/runnel/internal/realkafka"
	"github.com/runnelmq/runnel/internal/testkit"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/cluster"
)

var (
	moveMB    = flag.Int("move.mb", 0, "megabytes that TestMoveKilled and TestMoveSpeed move; needs Java and Maven")
	moveKills = flag.Int("move.kills", 50, "kills in TestMoveKilled")
)

const movePartitions = 4

// realMove is a running engine with -move.mb of records in the topic load, and an Apache Kafka broker.
type realMove struct {
	*fixture
	kafka    *realkafka.Cluster
	client   stream.Client
	binary   string
	producer stream.Producer
	records  int                       // committed
	sums     [movePartitions]hash.Hash // of those, as the console consumer prints them
}

func newRealMove(t *testing.T) *realMove {
	if *moveMB == 0 {
		t.Skip("needs -move.mb")
	}
	ctx, m := t.Context(), &realMove{fixture: newFixture(t, socket, nil)}
	m.binary = filepath.Join(m.tmp, "runnel")
	testkit.Check(t, exec.CommandContext(ctx, "go", "build", "-o", m.binary, ".").Run())
	// The records are old, so the broker forgets their producer at each check. By default that is every 10 minutes.
	o := realkafka.Options{Tools: true, Settings: []string{"producer.id.expiration.check.interval.ms=1000"}}
	m.kafka = testkit.Must(realkafka.Start(ctx, o))(t)
	t.Cleanup(func() { testkit.Check(t, m.kafka.Close()) })
	m.broker, m.client = m.kafka.Addrs[0], testkit.Must(cluster.Connect(ctx, m.kafka.Addrs, nil))(t)
	t.Cleanup(func() { testkit.Check(t, m.client.Close()) })
	testkit.Check(t, m.engine.Admin().CreateTopic(ctx, "load", stream.TopicConfig{Partitions: movePartitions}))
	m.producer = testkit.Must(m.engine.NewProducer(ctx, stream.ProducerConfig{
		TransactionalID: "load", Partitioner: stream.ManualPartitioner(),
	}))(t)
	for i := range m.sums {
		m.sums[i] = sha256.New()
	}
	for range *moveMB {
		testkit.Check(t, m.write(1000, true))
	}
	return m
}

// write writes a transaction of n records of 1000 bytes.
func (m *realMove) write(n int, commit bool) error {
	ctx := m.t.Context()
	tx, err := m.producer.Begin(ctx)
	if err != nil {
		return err
	}
	for range n {
		key := fmt.Appendf(nil, "%010d", m.records)
		r := stream.Record{
			Topic: "load", Partition: int32(m.records % movePartitions), Key: key, Value: bytes.Repeat(key, 98),
			Headers: []stream.Header{{Key: "h", Value: key}}, Timestamp: time.UnixMilli(1e12 + int64(m.records)),
		}
		if tx.Produce(ctx, &r, nil); commit {
			m.records++
			fmt.Fprintf(m.sums[r.Partition], "CreateTime:%d\tPartition:%d\th:%s\t%s\t%s",
				r.Timestamp.UnixMilli(), r.Partition, key, key, r.Value)
		}
	}
	if commit {
		return tx.Commit(ctx)
	}
	return cmp.Or(m.producer.Flush(ctx), tx.Abort(ctx))
}

// command runs runnel move, and kills it when ctx ends.
func (m *realMove) command(ctx context.Context, flags string) (killed bool) {
	began, cmd := time.Now(), exec.CommandContext(ctx, m.binary, m.args("move $DIR --to $BROKER "+flags)...)
	out, err := cmd.CombinedOutput()
	if ctx.Err() != nil && cmd.ProcessState.ExitCode() <= 0 {
		return cmd.ProcessState != nil && !cmd.ProcessState.Success()
	}
	m.t.Logf("%v: %s", time.Since(began), out)
	testkit.Check(m.t, err)
	return false
}

// arrived returns the sum of the topic's end offsets on the cluster.
func (m *realMove) arrived(ctx context.Context) (n int) {
	ends, _ := m.client.Admin().EndOffsets(ctx)
	for tp, end := range ends {
		if tp.Topic == "load" {
			n += int(end.Offset)
		}
	}
	return n
}

// A move under load that is killed again and again ends with the committed records on Kafka, once and in order, even
// for a consumer that reads uncommitted ones.
func TestMoveKilled(t *testing.T) {
	m, rand := newRealMove(t), testkit.Rand(t)
	load, stop := context.WithCancel(t.Context())
	var wg sync.WaitGroup
	defer wg.Wait()
	defer stop()
	wg.Go(func() {
		for i := 0; load.Err() == nil && !t.Failed(); i++ {
			if err := m.write(20, i%5 > 0); err != nil {
				t.Error(err)
			}
			<-time.After(10 * time.Millisecond)
		}
	})
	var points []int
	for len(points) < *moveKills {
		// Two kills in three are spread over the data. The third comes while a run starts and recovers.
		goal, delay := max(len(points)**moveMB*1000 / *moveKills, m.arrived(load)+10), rand.IntN(5)
		if len(points)%3 == 2 {
			goal, delay = 0, rand.IntN(150)
		}
		ctx, kill := context.WithCancel(load)
		wg.Go(func() {
			for ctx.Err() == nil && m.arrived(ctx) < goal {
				<-time.After(5 * time.Millisecond)
			}
			time.AfterFunc(time.Duration(delay)*time.Millisecond, kill)
		})
		if m.command(ctx, "") {
			points = append(points, m.arrived(load))
		}
		kill()
	}
	t.Logf("offsets on the cluster at the kills: %v", points)
	m.command(load, "")
	stop()
	wg.Wait()
	testkit.Check(t, m.engine.Admin().SetOffsets(t.Context(), "g", stream.Offsets{{Topic: "load"}: {Offset: 1}}))
	testkit.Check(t, m.engine.Close())
	m.command(t.Context(), "--switch")
	m.compare()
}

func (m *realMove) compare() {
	t, args := m.t, m.args("--bootstrap-server $BROKER --topic load --from-beginning --timeout-ms 15000")
	for _, field := range []string{"timestamp", "partition", "headers", "key"} {
		args = append(args, "--formatter-property", "print."+field+"=true")
	}
	cmd := m.kafka.Tool(t.Context(), "consumer.ConsoleConsumer", args...)
	cmd.Stderr = os.Stderr
	lines := bufio.NewScanner(testkit.Must(cmd.StdoutPipe())(t))
	testkit.Check(t, cmd.Start())
	var want [movePartitions][]byte
	for i, sum := range m.sums {
		want[i] = sum.Sum(nil)
		sum.Reset()
	}
	records := 0
	for lines.Scan() {
		if _, rest, ok := bytes.Cut(lines.Bytes(), []byte("\tPartition:")); ok {
			m.sums[rest[0]-'0'].Write(lines.Bytes())
			records++
		}
	}
	testkit.Check(t, cmp.Or(lines.Err(), cmd.Wait()))
	testkit.Eq(t, "records", records, m.records)
	for i, sum := range m.sums {
		testkit.Eq(t, fmt.Sprint("SHA-256 of partition ", i), sum.Sum(nil), want[i])
	}
}

// It measures a move, with its verification, beside franz-go producing as many such records from memory.
func TestMoveSpeed(t *testing.T) {
	m, ctx := newRealMove(t), t.Context()
	cl := testkit.Must(kgo.NewClient(kgo.SeedBrokers(m.broker), kgo.RecordPartitioner(kgo.ManualPartitioner()),
		kgo.ProducerBatchCompression(kgo.NoCompression())))(t)
	defer cl.Close()
	key, value := make([]byte, 10), make([]byte, 980)
	headers := []kgo.RecordHeader{{Key: "h", Value: key}}
	for round := range 3 {
		topic := fmt.Sprint("alone", round)
		testkit.Check(t, m.client.Admin().CreateTopic(ctx, topic, stream.TopicConfig{Partitions: movePartitions}))
		began, first := time.Now(), kgo.AbortingFirstErrPromise(cl)
		for i := range m.records {
			r := &kgo.Record{Topic: topic, Partition: int32(i % movePartitions), Key: key, Value: value, Headers: headers}
			cl.Produce(ctx, r, first.Promise())
		}
		testkit.Check(t, cmp.Or(cl.Flush(ctx), first.Err()))
		alone := time.Since(began).Seconds()
		m.command(ctx, "")
		moved, mb := time.Since(began).Seconds()-alone, float64(*moveMB)
		t.Logf("franz-go %.0f MB/s, move %.0f MB/s: %.0f %%", mb/alone, mb/moved, 100*alone/moved)
		testkit.Check(t, cmp.Or(m.client.Admin().DeleteTopic(ctx, topic), m.client.Admin().DeleteTopic(ctx, "load")))
	}
}
