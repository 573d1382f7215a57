package engine_test

import (
	"context"
	"io"
	"runtime"
	"testing"
	"testing/synctest"
	"time"

	"github.com/runnelmq/runnel/internal/storage/vfs"
	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/internal/test/rig"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/streamtest"
)

func TestMetricsCountWhatWasDone(t *testing.T) {
	eng := streamtest.New(t)
	rig.Create(t, eng, "a", 2)
	before := eng.Metrics()
	// Without Linger, a sender that keeps up makes batches of one record, which hardly shrink.
	zip := rig.NewProducer(t, eng, stream.ProducerConfig{Name: `zi"p`, Compression: stream.CompressionLZ4, Linger: rig.Forever})
	plain := rig.NewProducer(t, eng, stream.ProducerConfig{Partitioner: stream.RoundRobinPartitioner()})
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

	values := rig.Exposition(t, after)
	kit.Eq(t, "records", values[`runnel_producer_records_total{producer=""}`], 1010)
	kit.Eq(t, "records", values[`runnel_producer_records_total{producer="zi\"p"}`], 1000)
	kit.Eq(t, "appended", values["runnel_log_append_records_total"], 2010)
}

// The engine's buffer memory is that of its open producers. A closed producer leaves only its counters.
func TestMetricsDropTheBufferOfAClosedProducer(t *testing.T) {
	eng := streamtest.New(t)
	first := rig.NewProducer(t, eng, stream.ProducerConfig{BufferMemory: 1 << 20})
	second := rig.NewProducer(t, eng, stream.ProducerConfig{BufferMemory: 2 << 20})
	kit.Eq(t, "buffer memory of two producers", eng.Metrics().Producers[""].BufferMemory, 3<<20)
	kit.Check(t, first.Close(t.Context()))
	kit.Eq(t, "buffer memory after one has closed", eng.Metrics().Producers[""].BufferMemory, 2<<20)
	kit.Check(t, second.Close(t.Context()))
	kit.Eq(t, "buffer memory after both have closed", eng.Metrics().Producers[""].BufferMemory, 0)
}

// A cancelled record counts as failed once, even if the rest of its batch fails later.
func TestMetricsCountAFailedRecordOnce(t *testing.T) {
	rig.OnSlowDisk(t, 1, func(t *testing.T, d *rig.SlowDisk, eng *stream.Engine) {
		p := rig.NewProducer(t, eng, stream.ProducerConfig{MaxInFlight: 1, DeliveryTimeout: time.Minute})
		rig.Put(t, p, rig.TP("a", 0), "opens the log")
		release := d.Hang()
		defer release()
		ctx, cancel := context.WithCancel(t.Context())
		// The first record is in flight. The other two wait in one batch.
		for range 2 {
			p.Produce(t.Context(), &stream.Record{Topic: "a"}, nil)
			synctest.Wait()
		}
		go func() { _, _ = p.ProduceSync(ctx, &stream.Record{Topic: "a"}) }()
		synctest.Wait()
		cancel()
		synctest.Wait()
		kit.Eq(t, "failed records after one was cancelled", p.Metrics().Failed, 1)
		time.Sleep(2 * time.Minute)
		kit.Eq(t, "failed records after the other two timed out", p.Metrics().Failed, 3)
		kit.Says(t, p.Flush(t.Context()), stream.ErrTimeout, "2 records")
	})
}

// A record whose sync fails counts as failed once, whichever call has sent it.
func TestMetricsCountAFailedSync(t *testing.T) {
	for name, produce := range rig.Verbs {
		t.Run(name, func(t *testing.T) {
			rig.OnSlowDisk(t, 1, func(t *testing.T, d *rig.SlowDisk, eng *stream.Engine) {
				p := rig.NewProducer(t, eng, stream.ProducerConfig{})
				rig.Put(t, p, rig.TP("a", 0), "opens the log")
				rig.Failing(eng, d.Sim, "topics/a-0", vfs.OpSync)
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
