package main

import (
	"context"
	"encoding/binary"
	"io"
	"maps"
	"math"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/spf13/cobra"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/internal/tool/ops"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/streamtest"
)

// measurementMasks are pairs of arguments for fixture.mask.
var measurementMasks = []string{
	`in [\d.]+ s: [\d,]+ records/s, [\d.]+ \w+/s`, "in N s: N records/s, N B/s",
	`(avg|p[\d.]+|max) [\d.]+[nµm]?s`, "$1 T",
	`(seconds?|avg|p[\d_]+|max)":[\d.e+-]+`, `$1":N`,
}

// The perf commands count what they write and read, and name what is wrong with a request.
func TestPerf(t *testing.T) { transcripts(t, "perf", fillOrders, measurementMasks...) }

// Command lines of Kafka's tools work on a Runnel server and on Kafka, or are refused with what to use.
func TestPerfTakesKafkasCommandLines(t *testing.T) {
	kit.Slow(t)
	onEachServer(t, func(t *testing.T, isKafka bool) {
		f := newServers(t, isKafka, fillOrders)
		for pair := range slices.Chunk(measurementMasks, 2) {
			f.mask(pair[0], pair[1])
		}
		f.replay("perf.kafka", *update && !isKafka)
	})
}

// Properties reach the fields of the producer and the client, and a directory may still follow them.
func TestPerfProperties(t *testing.T) {
	a := newApp(t.Context(), nil, io.Discard, io.Discard)
	var req ops.PerfRequest
	c := &cobra.Command{Use: "perf", Args: cobra.ExactArgs(1), Run: func(*cobra.Command, []string) {}}
	compressionFlag(c, &req.Compression, "compression-type")
	a.addPerfProperties(c, &req, producerProperties)
	c.SetArgs(repeatPropertyFlags(strings.Fields(`perf --property=buffer.memory=5000000000 compression.zstd.level=9 compression.lz4.level=2
		compression.type=zstd delivery.timeout.ms=7 max.block.ms=0 max.in.flight.requests.per.connection=1 max.request.size=2000
		retries=2147483647 transaction.timeout.ms=8 client.id=a=b request.timeout.ms=9 run=3`))[1:])
	kit.Check(t, c.Execute())
	kit.Eq(t, "producer", req.Tuning, ops.PerfTuning{
		BufferMemory: 5e9, CompressionLevel: 9, DeliveryTimeout: 7 * time.Millisecond, MaxBlock: -1, MaxInFlight: 1,
		MaxMessageBytes: 2000, Retries: math.MaxInt32, TransactionTimeout: 8 * time.Millisecond,
	})
	kit.Eq(t, "client id", a.servers.options.ClientID, "a=b")
	kit.Eq(t, "request timeout", a.servers.options.RequestTimeout, 9*time.Millisecond)
}

// The values are those of --payload-file, however it was saved, and a later run takes the topic for its own.
func TestPerfSendsPayloads(t *testing.T) {
	f := newFixture(t, socket, nil)
	for topic, c := range map[string]struct{ text, flags string }{
		"lf":        {"tea\ncafé\n", `--payload-delimiter \n`},
		"windows":   {byteOrderMark + "tea\r\n\r\ncafé", ""},
		"utf16":     {"\xff\xfet\x00e\x00a\x00\n\x00c\x00a\x00f\x00\xe9\x00", ""},
		"delimiter": {"tea|||café|", `--payload-delimiter \|`},
	} {
		kit.Check(t, os.WriteFile(filepath.Join(f.tmp, "values"), []byte(c.text), 0o600))
		for _, command := range []string{"produce --num-records 100", "e2e --num-records 2"} {
			f.expect("perf "+command+" $DIR --topic "+topic+" --payload-file $TMP/values "+c.flags, 0)
		}
		values := slices.Sorted(strings.Lines(f.expect("consume $DIR "+topic, 0)))
		kit.Eq(t, topic, slices.Compact(values), []string{"café\n", "tea\n"})
	}
	kit.Check(t, os.WriteFile(filepath.Join(f.tmp, "values"), []byte("coffee\n"), 0o600))
	f.expect("perf produce $DIR --topic new --payload-file $TMP/values --num-records 10 --json", 0, `"bytes":60,`)
	f.expect("perf produce $DIR --topic lf --payload-file $TMP/values", 2, "wrote from another file")
	kit.Check(t, os.WriteFile(filepath.Join(f.tmp, "values"), []byte("\r\n"), 0o600))
	f.expect("perf produce $DIR --topic new --payload-file $TMP/values", 2, "has no value")
}

func TestPerfTakesKeysAndAWarmup(t *testing.T) {
	f := newFixture(t, socket, nil)
	const produce = "perf produce $DIR --topic test --record-size 1 --num-records 100 "
	const keys = "--key-distribution range --record-key-range 3 "
	f.expect(produce+keys+"--warmup-records 33", 0, "steady state: 67 records sent", "total: 100 records sent")
	var got []string
	for _, r := range streamtest.ReadAll(t, f.engine, "test")[:4] {
		got = append(got, string(r.Key))
	}
	kit.Eq(t, "keys", got, []string{"0", "1", "2", "0"})
	f.expect(produce+"--key-distribution random --record-key-range 10 --json", 0, `"bytes":200,`)
	f.expect(produce+keys+"--partitions 8", 0, "topic test has 1 partition, and not the 8 of --partitions")
	kit.Eq(t, "a note", strings.Contains(f.expect(produce+keys+"--partitions 1", 0), "note"), false)
	f.expect("perf e2e $DIR --topic other --num-records 2 --record-key-size 7 --json", 0, `"bytes":214,`)

	f.expect(produce, 2, "holds records that perf did not write")
	f.expect(produce+"--key-distribution range", 2, "go together")
	f.expect(produce+"--warmup-records 100", 2, "must be below --num-records")
}

// produceRequests counts the Produce requests that clients write, by their acks.
type produceRequests struct {
	mu     sync.Mutex
	counts map[int16]int
}

func (f *fixture) watchProduceRequests() *produceRequests {
	seen, dial := &produceRequests{counts: map[int16]int{}}, f.servers.Dial
	f.servers.Dial = func(ctx context.Context, network, address string) (net.Conn, error) {
		conn, err := dial(ctx, network, address)
		if err != nil {
			return nil, err
		}
		return watchedConn{conn, seen}, nil
	}
	return seen
}

// take returns the counts since its last call.
func (p *produceRequests) take() map[int16]int {
	p.mu.Lock()
	defer p.mu.Unlock()
	defer clear(p.counts)
	return maps.Clone(p.counts)
}

func (p *produceRequests) takeLevels() []int16 { return slices.Sorted(maps.Keys(p.take())) }

type watchedConn struct {
	net.Conn
	seen *produceRequests
}

// Write relies on the client writing a small request in one piece.
func (c watchedConn) Write(b []byte) (int, error) {
	const keyAt, versionAt, clientIDAt = 4, 6, 12
	number := func(at int) int { return int(binary.BigEndian.Uint16(b[at:])) }
	if len(b) > clientIDAt+2 && int(binary.BigEndian.Uint32(b)) == len(b)-4 && number(keyAt) == int(kmsg.Produce) {
		req := kmsg.ProduceRequest{Version: int16(number(versionAt))}
		if req.ReadFrom(b[clientIDAt+2+number(clientIDAt)+1:]) == nil { // the header ends in the number of its tags
			c.seen.mu.Lock()
			c.seen.counts[req.Acks]++
			c.seen.mu.Unlock()
		}
	}
	return c.Conn.Write(b)
}

// Each command sends the level of acks that it was given. A transaction and an ordinary program keep acks=all.
func TestPerfSendsItsAcks(t *testing.T) {
	kit.Slow(t)
	onEachServer(t, func(t *testing.T, isKafka bool) {
		f := newServers(t, isKafka, nil)
		requests := f.watchProduceRequests()
		const (
			produce = "perf produce --servers $BROKER --topic test --num-records 50 --batch-size 1000 "
			e2e     = "perf e2e --servers $BROKER --topic other --num-records 5 "
			run     = "perf run --servers $BROKER --rate 50 --duration 1s --rounds 1 "
		)
		for _, c := range []struct {
			line string
			want int16
		}{
			{produce, -1}, {produce + "--acks 1", 1}, {produce + "--producer-props acks=0", 0}, {produce + "--acks 1 --transactional-id t", -1},
			{e2e, -1}, {e2e + "--producer-acks 1", 1},
			{run, -1}, {run + "--acks 1", 1}, {run + "--acks 0 --partitions 3", 0}, {run + "--acks 0 --send wait", 0}, {run + "--transaction 5", -1},
		} {
			f.expect(c.line, 0)
			kit.Eq(t, c.line, requests.takeLevels(), []int16{c.want})
		}
		f.expect("perf consume --servers $BROKER --topic test", 0, "200 records read")

		p := kit.Must(f.connect("program", false).NewProducer(t.Context(), stream.ProducerConfig{Acks: stream.AcksWritten}))(t)
		kit.Must(p.ProduceSync(t.Context(), &stream.Record{Topic: "test"}))(t)
		kit.Eq(t, "a program's AcksWritten", requests.takeLevels(), []int16{-1})
	})
}

func TestPerfReadsFlagsAsKafkaDoes(t *testing.T) {
	kit.Slow(t)
	onEachServer(t, func(t *testing.T, isKafka bool) {
		f := newServers(t, isKafka, nil)
		requests := f.watchProduceRequests()
		const produce = "perf produce --num-records 20 --topic "
		f.expect(produce+"single --servers $BROKER --producer-props batch.size=0 linger.ms=100", 0)
		kit.Eq(t, "requests without batching", requests.take(), map[int16]int{-1: 20})

		f.expect(produce+`test --producer-props "bootstrap.servers= PLAINTEXT://$BROKER , $BROKER,"`, 0, "20 records sent")
		f.expect(`perf consume --topic test --bootstrap-server "PLAINTEXT://$BROKER, $BROKER"`, 0, "20 records read")
		f.expect(`perf run --rate 50 --duration 1s --rounds 1 --bootstrap-server "PLAINTEXT://$BROKER, $BROKER"`, 0, "keeps up")
		f.expect(produce+"test --bootstrap-server SASL_SSL://user:secret@$BROKER", 2, "without a user or password")

		f.expect(produce+"txn --servers $BROKER --transaction-duration-ms 1000", 0)
		tp := stream.TopicPartition{Topic: "txn"}
		kit.Eq(t, "records and a marker", kit.Must(f.connect("test", false).Admin().EndOffsets(t.Context(), tp))(t)[tp].Offset, 21)
		f.expect(produce+"txn --servers $BROKER --transaction-duration-ms 0", 0)
		kit.Eq(t, "and records without a marker", kit.Must(f.connect("test", false).Admin().EndOffsets(t.Context(), tp))(t)[tp].Offset, 41)
	})
}

func TestPerfNotesRepeatedPayloads(t *testing.T) {
	f := newFixture(t, closed, nil)
	kit.Check(t, os.WriteFile(filepath.Join(f.tmp, "one"), []byte(strings.Repeat("order ", 50)), 0o600))
	const produce = "perf produce $DIR --num-records 500 --linger-ms 1000 --payload-file $TMP/one --topic test"
	kit.Eq(t, "a note without compression", strings.Contains(f.expect(produce, 0), "repeat"), false)
	f.expect(produce+" --compression-type lz4", 0, "repeat within a batch")
}

// No error or note repeats a long piece of a file, or of the command line.
func TestPerfRefusesBriefly(t *testing.T) {
	kit.Slow(t)
	f := newFixture(t, closed, nil)
	long := strings.Repeat("1 2", 100_000)
	const run, produce = "perf run $DIR --dry-run ", "perf produce $DIR --topic test --num-records 1 "
	for _, c := range []struct {
		line, file string
		status     int
	}{
		{run + "--workload $TMP/file", "? " + long + "\n: 1\n? " + long + "\n: 2", 0},
		{run + "--workload $TMP/file", "? messageSize" + long + "\n: 1", 2},
		{run + "--workload $TMP/file", "name: " + long, 2},
		{run + "--workload $TMP/file", "payloadFile: " + long, 2},
		{run + "--workload $TMP/file", "name: *" + strings.Repeat("a", 300_000), 2},
		{run + "--compare $TMP/file", `{"format":1,"complete":true,"settings":{"send":"` + long + `"},"rows":[{"figures":[1]}]}`, 2},
		{run + "--compare $TMP/file", `{"format":` + strings.Repeat("1", 300_000) + "}", 2},
		{run + `--sweep "partitions=1,` + long + `"`, "", 2},
		{run + "--payload-file $TMP/file", strings.Repeat("a\n", 1_000_001), 2},
		{produce + "--payload-file $TMP/file --payload-delimiter ,", strings.Repeat("a,", 1_000_001), 2},
		{produce + "--command-config $TMP/file", strings.Repeat("a", 300_000), 0},
		{produce + "--command-config $TMP/file", "ssl." + strings.Repeat("a", 300_000), 2},
		{produce + "--command-config $TMP/file", "batch.size=" + long, 2},
		{produce + "--command-config $TMP/file", "enable.idempotence=" + long, 2},
		{produce + `--num-records "` + long + `"`, "", 2},
	} {
		kit.Check(t, os.WriteFile(filepath.Join(f.tmp, "file"), []byte(c.file), 0o600))
		stdout, stderr, status := f.run(c.line, "")
		if output := stdout + stderr; len(output) > 1000 || status != c.status {
			t.Errorf("%.70s with %.30q: status %d and %d bytes: %.200s", c.line, c.file, status, len(output), output)
		}
	}
}
