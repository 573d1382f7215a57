package ops

import (
	"context"
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/streamtest"
)

type silentPerf struct{}

func (silentPerf) Progress(Progress)    {}
func (silentPerf) Notef(string, ...any) {}

// A measurement keeps its throughput, its reporting interval and the length of its transactions.
func TestPerfProduceKeepsItsPace(t *testing.T) {
	streamtest.Run(t, func(t *testing.T, e *stream.Engine) {
		req := PerfRequest{
			Topic: "t", Partitions: 1, Records: 11, RecordSize: 10, Throughput: 1, Interval: 4 * time.Second,
			TransactionalID: "x", TxnDuration: 5 * time.Second,
		}
		var seconds []int
		kit.Check(t, PerfProduce.runOn(t.Context(), e, req, silentPerf{}, func(r PerfResult) error {
			seconds = append(seconds, int(r.Seconds))
			if r.Total {
				kit.Eq(t, "bytes a second", r.BytesPerSecond, 11)
			}
			return nil
		}))
		kit.Eq(t, "seconds", seconds, []int{4, 4, 10})
		tp := stream.TopicPartition{Topic: "t"}
		kit.Eq(t, "records and markers", kit.Must(e.Admin().EndOffsets(t.Context(), tp))(t)[tp].Offset, 13)
	})
}

// stallingClient has producers that stall for 3 s in their 1000th call.
type stallingClient struct{ stream.Client }

type stallingProducer struct {
	stream.Producer
	calls int
}

func (c stallingClient) NewProducer(ctx context.Context, config stream.ProducerConfig) (stream.Producer, error) {
	p, err := c.Client.NewProducer(ctx, config)
	return &stallingProducer{Producer: p}, err
}

func (p *stallingProducer) stall() {
	if p.calls++; p.calls == 1000 {
		time.Sleep(3 * time.Second)
	}
}

func (p *stallingProducer) Produce(ctx context.Context, r *stream.Record, done func(stream.Receipt, error)) {
	p.stall()
	p.Producer.Produce(ctx, r, done)
}

func (p *stallingProducer) ProduceSync(ctx context.Context, r *stream.Record) (stream.Receipt, error) {
	p.stall()
	return p.Producer.ProduceSync(ctx, r)
}

// A stall counts for one call in the latency, and for all the records that it has held up in the delay from when they were due.
func TestPerfShowsAStall(t *testing.T) {
	for _, op := range []Op[PerfRequest, PerfResult]{PerfProduce, PerfEndToEnd} {
		streamtest.Run(t, func(t *testing.T, e *stream.Engine) {
			req := PerfRequest{Topic: "t", Partitions: 1, Records: 2000, RecordSize: 10, Throughput: 200}
			var total PerfResult
			kit.Check(t, op.runOn(t.Context(), stallingClient{e}, req, silentPerf{}, func(r PerfResult) error {
				total = r
				return nil
			}))
			if l := total.Latency; l.P99 > 10*time.Millisecond || l.Max < 3*time.Second {
				t.Errorf("%s: latency %+v", op.name, l)
			}
			// 600 records fall due during the stall, 5 ms apart. The slowest hundredth are the first 20.
			if d := total.FromDue; d.P50 > 10*time.Millisecond || d.P99 < 2900*time.Millisecond || d.Max > 3010*time.Millisecond {
				t.Errorf("%s: delay from when due %+v", op.name, d)
			}
		})
	}
}

func TestPerfProduceCanCommitEachRecord(t *testing.T) {
	streamtest.Run(t, func(t *testing.T, e *stream.Engine) {
		req := PerfRequest{Topic: "t", Partitions: 1, Records: 40, Throughput: -1, TransactionalID: "x"}
		kit.Check(t, PerfProduce.runOn(t.Context(), e, req, silentPerf{}, func(PerfResult) error { return nil }))
		tp := stream.TopicPartition{Topic: "t"}
		kit.Eq(t, "records and markers", kit.Must(e.Admin().EndOffsets(t.Context(), tp))(t)[tp].Offset, 80)
	})
}

// Without a throughput too, each record has its own latency. So a call that stalls does not count for its neighbours.
func TestPerfProduceTimesEachRecord(t *testing.T) {
	streamtest.Run(t, func(t *testing.T, e *stream.Engine) {
		req := PerfRequest{Topic: "t", Partitions: 1, Records: 2000, RecordSize: 10, Throughput: -1}
		var total PerfResult
		kit.Check(t, PerfProduce.runOn(t.Context(), stallingClient{e}, req, silentPerf{}, func(r PerfResult) error {
			total = r
			return nil
		}))
		if l := total.Latency; l.P99 > 10*time.Millisecond || l.Max < 3*time.Second {
			t.Errorf("latency %+v", l)
		}
	})
}
