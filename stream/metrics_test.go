package stream_test

import (
	"bufio"
	"context"
	"io"
	"runtime"
	"strconv"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/runnelmq/runnel/internal/storage/vfs"
	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/streamtest"
)

func TestMetricsCountWhatWasDone(t *testing.T) {
	eng := streamtest.New(t)
	create(t, eng, "a", 2)
	before := eng.Metrics()
	// Without Linger, a sender that keeps up makes batches of one record, which hardly shrink.
	zip := newProducer(t, eng, stream.ProducerConfig{Name: `zi"p`, Compression: stream.CompressionLZ4, Linger: forever})
	plain := newProducer(t, eng, stream.ProducerConfig{Partitioner: stream.RoundRobinPartitioner()})
	for range 10 {
		kit.Must(plain.ProduceSync(t.Context(), &stream.Record{Topic: "a", Value: make([]byte, 50)}))(t)
	}
	for range 1000 {
		plain.Produce(context.Background(), &stream.Record{Topic: "a", Value: make([]byte, 50)}, nil)
		zip.Produce(context.Background(), &stream.Record{Topic: "a", Key: []byte("k"), Value: make([]byte, 500)}, nil)
	}
	_, err := plain.ProduceSync(t.Context(), &stream.Record{Topic: "a", Value: make([]byte, 2<<20)})
	kit.Is(t, err, stream.ErrRecordTooLarge)
	_, err = plain.ProduceSync(t.Context(), &stream.Record{Topic: "missing"})
	kit.Is(t, err, stream.ErrUnknownTopic)
	kit.Check(t, plain.Flush(t.Context()))
	kit.Check(t, zip.Flush(t.Context()))

	m := plain.Metrics()
	kit.Eq(t, "records", m.Records, 1010)
	kit.Eq(t, "failed", m.Failed, 2)
	kit.Eq(t, "bytes in the log", m.WrittenBytes, m.Bytes)
	kit.Eq(t, "buffer in use", m.BufferBytes, 0)
	if m.Batches < 11 || m.Batches > 1010 || m.QueuedBatches != m.Batches-10 || m.AckedBatches == 0 ||
		m.AckTime < 0 || m.AckTime == 0 && runtime.GOOS != "windows" { // whose clock may not have moved
		t.Errorf("%+v", m)
	}
	z := zip.Metrics()
	kit.Eq(t, "records", z.Records, 1000)
	if z.WrittenBytes*10 > z.Bytes {
		t.Errorf("%d bytes of zeros have become %d", z.Bytes, z.WrittenBytes)
	}
	if r := z.Since(stream.ProducerMetrics{}); r.Compression > 0.1 || r.RecordsPerBatch < 1 || r.RecordsPerSecond != 0 {
		t.Errorf("%+v", r)
	}
	then := z
	then.At, then.Records, then.Failed = then.At.Add(-2*time.Second), 0, 0
	kit.Eq(t, "rate", z.Since(then).RecordsPerSecond, 500)

	all := eng.Metrics()
	kit.Eq(t, "producers", len(all.Producers), 2)
	kit.Eq(t, "appended records", all.AppendedRecords-before.AppendedRecords, 2010)
	kit.Eq(t, "appended batches", all.AppendedBatches, m.Batches+z.Batches)
	kit.Eq(t, "appended bytes", all.AppendedBytes, m.WrittenBytes+z.WrittenBytes)
	if all.Syncs == 0 || all.Topics != 1 || all.Partitions != 2 {
		t.Errorf("%+v", all)
	}

	// Counters remain after their source has been closed.
	kit.Check(t, plain.Close(t.Context()))
	kit.Check(t, eng.Admin().DeleteTopic(t.Context(), "a"))
	after := eng.Metrics()
	kit.Eq(t, "records of closed producers", after.Producers[""].Records, 1010)
	kit.Eq(t, "appended records", after.AppendedRecords, all.AppendedRecords)
	kit.Eq(t, "appended bytes", after.AppendedBytes, all.AppendedBytes)

	values := exposition(t, after)
	kit.Eq(t, "records", values[`runnel_producer_records_total{producer=""}`], 1010)
	kit.Eq(t, "records", values[`runnel_producer_records_total{producer="zi\"p"}`], 1000)
	kit.Eq(t, "appended", values["runnel_log_append_records_total"], 2010)
}

// The engine's buffer memory is that of its open producers. A closed producer leaves only its counters.
func TestMetricsDropTheBufferOfAClosedProducer(t *testing.T) {
	eng := streamtest.New(t)
	first := newProducer(t, eng, stream.ProducerConfig{BufferMemory: 1 << 20})
	second := newProducer(t, eng, stream.ProducerConfig{BufferMemory: 2 << 20})
	kit.Eq(t, "buffer memory of two producers", eng.Metrics().Producers[""].BufferMemory, 3<<20)
	kit.Check(t, first.Close(t.Context()))
	kit.Eq(t, "buffer memory after one has closed", eng.Metrics().Producers[""].BufferMemory, 2<<20)
	kit.Check(t, second.Close(t.Context()))
	kit.Eq(t, "buffer memory after both have closed", eng.Metrics().Producers[""].BufferMemory, 0)
}

// exposition parses the subset of Prometheus's text format in use. HELP and TYPE lines must precede every metric.
func exposition(t *testing.T, m stream.Metrics) map[string]float64 {
	t.Helper()
	var text strings.Builder
	kit.Check(t, m.WritePrometheus(&text))
	values := map[string]float64{}
	var help, typed, kind string
	for lines := bufio.NewScanner(strings.NewReader(text.String())); lines.Scan(); {
		f := strings.SplitN(lines.Text(), " ", 4)
		switch {
		case f[0] == "#" && f[1] == "HELP":
			help = f[2]
		case f[0] == "#" && f[1] == "TYPE":
			typed, kind = f[2], f[3]
		default:
			at := strings.LastIndexByte(lines.Text(), ' ')
			series := lines.Text()[:at]
			name, _, _ := strings.Cut(series, "{")
			if kind == "histogram" {
				name = name[:strings.LastIndexByte(name, '_')]
			}
			if name != help || name != typed {
				t.Errorf("%s comes behind the help of %s and the type of %s", name, help, typed)
			}
			if _, twice := values[series]; twice {
				t.Errorf("%s is there twice", series)
			}
			values[series] = kit.Must(strconv.ParseFloat(lines.Text()[at+1:], 64))(t)
		}
	}
	return values
}

// A cancelled record counts as failed once, even if the rest of its batch fails later.
func TestMetricsCountAFailedRecordOnce(t *testing.T) {
	onSlowDisk(t, 1, func(t *testing.T, d *slowDisk, eng *stream.Engine) {
		p := newProducer(t, eng, stream.ProducerConfig{MaxInFlight: 1, DeliveryTimeout: time.Minute})
		put(t, p, tp("a", 0), "opens the log")
		release := d.hang()
		defer release()
		ctx, cancel := context.WithCancel(t.Context())
		// The first record is in flight. The other two wait in one batch.
		for _, ctx := range []context.Context{t.Context(), ctx, t.Context()} {
			p.Produce(ctx, &stream.Record{Topic: "a"}, nil)
			synctest.Wait()
		}
		cancel()
		synctest.Wait()
		kit.Eq(t, "failed records after one was cancelled", p.Metrics().Failed, 1)
		time.Sleep(2 * time.Minute)
		kit.Eq(t, "failed records after the other two timed out", p.Metrics().Failed, 3)
	})
}

// A record whose sync fails counts as failed once, whichever call has sent it.
func TestMetricsCountAFailedSync(t *testing.T) {
	for name, produce := range verbs {
		t.Run(name, func(t *testing.T) {
			onSlowDisk(t, 1, func(t *testing.T, d *slowDisk, eng *stream.Engine) {
				p := newProducer(t, eng, stream.ProducerConfig{})
				put(t, p, tp("a", 0), "opens the log")
				failing(eng, d.Sim, "topics/a-0", vfs.OpSync)
				_, err := produce(p, t.Context(), &stream.Record{Topic: "a"})
				kit.Is(t, err, stream.ErrOutcomeUnknown)
				d.Inject(nil)
				time.Sleep(time.Minute) // the partition recovers
				kit.Eq(t, "failed records", p.Metrics().Failed, 1)
			})
		})
	}
}

func TestMetricsReportAFailedWrite(t *testing.T) {
	reader, writer := io.Pipe()
	kit.Check(t, reader.Close())
	kit.Is(t, stream.Metrics{}.WritePrometheus(writer), io.ErrClosedPipe)
}
