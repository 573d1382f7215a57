package main

import (
	"io"
	"math"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/spf13/cobra"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/internal/tool/ops"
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
