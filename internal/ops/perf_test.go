package ops

import (
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/testkit"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/streamtest"
)

// Percentiles are never too low, and at most 1/64 too high, at every magnitude.
func TestHistogram(t *testing.T) {
	for unit := time.Nanosecond; unit < 1000*time.Hour; unit *= 3 {
		var h histogram
		for i := range time.Duration(1000) {
			h.add((i + 1) * unit)
		}
		for _, q := range []int64{1, 500, 990, 1000} {
			if got, want := h.quantile(q), time.Duration(q)*unit; got < want || got > want+want/64 {
				t.Fatalf("quantile %d: %v, want %v", q, got, want)
			}
		}
	}
}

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
		testkit.Check(t, PerfProduce.runOn(t.Context(), e, req, silentPerf{}, func(r PerfResult) error {
			if seconds = append(seconds, int(r.Seconds)); r.Total {
				testkit.Eq(t, "bytes a second", r.BytesPerSecond, 11)
			}
			return nil
		}))
		testkit.Eq(t, "seconds", seconds, []int{4, 4, 10})
		tp := stream.TopicPartition{Topic: "t"}
		testkit.Eq(t, "records and markers", testkit.Must(e.Admin().EndOffsets(t.Context(), tp))(t)[tp].Offset, 13)
	})
}
