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
	"regexp"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/internal/test/realkafka"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/cluster"
)

var (
	moveMB      = flag.Int("move.mb", 0, "megabytes that TestMoveKilled and TestMoveSpeed move; needs Java and Maven")
	moveKills   = flag.Int("move.kills", 50, "kills in TestMoveKilled")
	moveBrokers = flag.Int("move.brokers", 1, "brokers in TestMoveKilled and TestMoveSpeed")
)

const movePartitions = 4

// realMove is a running engine with -move.mb of records in the topic load, and an Apache Kafka broker.
type realMove struct {
	*fixture
	kafka    *realkafka.Cluster
	client   stream.Client
	binary   string
	repeats  int // of runs that could not reach the cluster or the engine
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
	kit.Check(t, exec.CommandContext(ctx, "go", "build", "-o", m.binary, ".").Run())
	// The records are old, so the broker forgets their producer at each check. By default that is every 10 minutes.
	o := realkafka.Options{Brokers: *moveBrokers, Tools: true, Settings: []string{
		"producer.id.expiration.check.interval.ms=1000", "log.initial.task.delay.ms=0", "log.segment.delete.delay.ms=100",
	}}
	t.Setenv("_JAVA_OPTIONS", "-XX:TieredStopAtLevel=4") // a slow broker would flatter the move
	m.kafka = kit.Must(realkafka.Start(ctx, o))(t)
	t.Cleanup(func() { kit.Check(t, m.kafka.Close()) })
	m.broker, m.client = strings.Join(m.kafka.Addrs, ","), kit.Must(cluster.Connect(ctx, m.kafka.Addrs, nil))(t)
	t.Cleanup(func() { kit.Check(t, m.client.Close()) })
	kit.Check(t, m.engine.Admin().CreateTopic(ctx, "load", stream.TopicConfig{Partitions: movePartitions}))
	m.producer = kit.Must(m.engine.NewProducer(ctx, stream.ProducerConfig{
		TransactionalID: "load", Partitioner: stream.ManualPartitioner(), TransactionTimeout: 15 * time.Minute,
	}))(t)
	for i := range m.sums {
		m.sums[i] = sha256.New()
	}
	for left := *moveMB; left > 0; left -= 10 {
		kit.Check(t, m.write(min(left, 10)*1000, true))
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
	m.produce(tx, n, commit)
	if commit {
		return tx.Commit(ctx)
	}
	return cmp.Or(m.producer.Flush(ctx), tx.Abort(ctx))
}

func (m *realMove) produce(to stream.Sender, n int, commit bool) {
	r := stream.Record{Topic: "load", Value: make([]byte, 980), Headers: []stream.Header{{Key: "h"}}}
	for range n {
		r.Key = fmt.Appendf(r.Key[:0], "%010d", m.records)
		for i := copy(r.Value, r.Key); i < len(r.Value); i *= 2 {
			copy(r.Value[i:], r.Value[:i])
		}
		r.Partition, r.Headers[0].Value = int32(m.records%movePartitions), r.Key
		r.Timestamp = time.UnixMilli(1e12 + int64(m.records))
		to.Produce(m.t.Context(), &r, nil)
		if commit {
			m.records++
			fmt.Fprintf(m.sums[r.Partition], "CreateTime:%d\tPartition:%d\th:%s\t%[3]s\t%s",
				r.Timestamp.UnixMilli(), r.Partition, r.Key, r.Value)
		}
	}
}

// unreachable matches the errors of a run while a broker restarts, or after the machine has stalled.
var unreachable = regexp.MustCompile("RequestTimeout|error: cluster at|the running program|does not answer")

// command runs runnel move, and kills it when ctx ends.
func (m *realMove) command(ctx context.Context, flags string) (killed bool) {
	began, cmd := time.Now(), exec.CommandContext(ctx, m.binary, m.args("move $DIR --to $BROKER "+flags)...)
	out, err := cmd.CombinedOutput()
	if ctx.Err() != nil && cmd.ProcessState.ExitCode() <= 0 {
		return cmd.ProcessState != nil && !cmd.ProcessState.Success()
	}
	m.t.Logf("%v, CPU %v: %s", time.Since(began), cmd.ProcessState.UserTime()+cmd.ProcessState.SystemTime(), out)
	if unreachable.Match(out) && m.repeats < 200 {
		m.repeats++
		<-time.After(5 * time.Second)
		return m.command(ctx, flags)
	}
	kit.Check(m.t, err)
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

func (m *realMove) await(ctx context.Context, arrived int) {
	for ctx.Err() == nil && m.arrived(ctx) < arrived {
		<-time.After(20 * time.Millisecond)
	}
}

// killBroker kills and restarts a broker while a run writes. It ends the run once that has got further.
func (m *realMove) killBroker(ctx context.Context, id int) {
	run, kill := context.WithCancel(ctx)
	var wg sync.WaitGroup
	defer wg.Wait()
	defer kill()
	step := *moveMB * 1000 / 100
	goal := m.arrived(ctx) + step
	wg.Go(func() {
		m.await(run, goal)
		m.kafka.Kill(id)
		wg.Go(func() {
			m.await(run, goal+2*step)
			kill()
		})
		if err := m.kafka.Revive(ctx); err != nil {
			m.t.Error(err)
		}
	})
	m.t.Logf("broker %d killed at %d offsets; the run was killed later: %v", id, goal, m.command(run, ""))
}

// A move under load that is killed again and again ends with the committed records on Kafka, once and in order, even
// for a consumer that reads uncommitted ones. Three times a broker is killed too.
func TestMoveKilled(t *testing.T) {
	m, rand := newRealMove(t), kit.Rand(t)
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
	for outages := 0; len(points) < *moveKills; {
		if outages < 3 && len(points) > (outages+1)**moveKills/4 {
			m.killBroker(load, outages%*moveBrokers)
			outages++
		}
		// Two kills in three are spread over the data. The third comes while a run starts and recovers.
		goal, delay := max(len(points)**moveMB*1000 / *moveKills, m.arrived(load)+10), rand.IntN(20)
		if len(points)%3 == 2 {
			goal, delay = 0, rand.IntN(150)
		}
		ctx, kill := context.WithCancel(load)
		wg.Go(func() {
			m.await(ctx, goal)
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
	// The group stands at a record that was written under load.
	ctx, tp, at := t.Context(), stream.TopicPartition{Topic: "load"}, time.UnixMilli(1e12+int64(m.records-100))
	offsets := kit.Must(m.engine.Admin().OffsetsForTime(ctx, at, tp))(t)
	kit.Check(t, m.engine.Admin().SetOffsets(ctx, "g", offsets))
	kit.Check(t, m.engine.Close())
	m.command(ctx, "--switch")
	want := int64(m.records-100) / movePartitions
	kit.Eq(t, "the group's offset", kit.Must(m.client.Admin().Groups(ctx, "g"))(t)[0].Offsets[tp].Offset, want)
	kit.Eq(t, "seek by time", kit.Must(m.client.Admin().OffsetsForTime(ctx, at, tp))(t)[tp].Offset, want)
	// The program goes on. Its records end the partitions, so the consumer meets any surplus before them.
	p := kit.Must(m.client.NewProducer(ctx, stream.ProducerConfig{Partitioner: stream.ManualPartitioner()}))(t)
	m.produce(p, movePartitions, true)
	kit.Check(t, p.Close(ctx))
	m.compare()
}

func (m *realMove) compare() {
	t, args := m.t, m.args("--bootstrap-server $BROKER --topic load --from-beginning --timeout-ms 300000 "+
		"--command-property group.protocol=classic --command-property session.timeout.ms=300000 "+
		fmt.Sprint("--max-messages ", m.records))
	for _, field := range []string{"timestamp", "partition", "headers", "key"} {
		args = append(args, "--formatter-property", "print."+field+"=true")
	}
	cmd := m.kafka.Tool(t.Context(), "consumer.ConsoleConsumer", args...)
	launcher := kit.Must(filepath.Abs("testdata/BufferedTool.java"))(t)
	cmd.Args = slices.Insert(cmd.Args, len(cmd.Args)-len(args)-1, launcher)
	cmd.Stderr = os.Stderr
	lines := bufio.NewScanner(kit.Must(cmd.StdoutPipe())(t))
	lines.Buffer(make([]byte, 1<<16), 1<<16)
	kit.Check(t, cmd.Start())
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
	kit.Check(t, cmp.Or(lines.Err(), cmd.Wait()))
	kit.Eq(t, "records", records, m.records)
	for i, sum := range m.sums {
		kit.Eq(t, fmt.Sprint("SHA-256 of partition ", i), sum.Sum(nil), want[i])
	}
}

// It measures the whole command, with its verification, beside a connected franz-go client that produces as many such
// records from memory. Both are idempotent and wait for all replicas. The first round warms the broker up.
func TestMoveSpeed(t *testing.T) {
	m, ctx := newRealMove(t), t.Context()
	cl := kit.Must(kgo.NewClient(kgo.SeedBrokers(m.kafka.Addrs...), kgo.RecordPartitioner(kgo.ManualPartitioner()),
		kgo.ProducerBatchCompression(kgo.NoCompression())))(t)
	defer cl.Close()
	key, value := make([]byte, 10), make([]byte, 980)
	headers := []kgo.RecordHeader{{Key: "h", Value: key}}
	speed := func(topic string, write func()) float64 {
		began := time.Now()
		write()
		took := time.Since(began)
		kit.Check(t, m.client.Admin().DeleteTopic(ctx, topic))
		<-time.After(time.Second) // until the files are gone
		return float64(*moveMB) / took.Seconds()
	}
	var alone, moved []float64
	for round := range 6 {
		topic := fmt.Sprint("alone", round)
		kit.Check(t, m.client.Admin().CreateTopic(ctx, topic, stream.TopicConfig{Partitions: movePartitions}))
		kit.Check(t, cl.ProduceSync(ctx, &kgo.Record{Topic: topic}).FirstErr())
		alone = append(alone, speed(topic, func() {
			first := kgo.AbortingFirstErrPromise(cl)
			for i := range m.records {
				r := &kgo.Record{Topic: topic, Partition: int32(i % movePartitions), Key: key, Value: value, Headers: headers}
				cl.Produce(ctx, r, first.Promise())
			}
			kit.Check(t, cmp.Or(cl.Flush(ctx), first.Err()))
			cl.PurgeTopicsFromClient(topic)
		}))
		moved = append(moved, speed("load", func() { m.command(ctx, "") }))
		t.Logf("franz-go %.0f MB/s, move %.0f MB/s", alone[round], moved[round])
	}
	slices.Sort(alone[1:])
	slices.Sort(moved[1:])
	t.Logf("medians: franz-go %.0f MB/s, move %.0f MB/s: %.0f %%", alone[3], moved[3], 100*moved[3]/alone[3])
}
