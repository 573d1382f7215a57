package ops

import (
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
