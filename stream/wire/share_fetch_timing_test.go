package wire

import (
	"testing"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/runnelmq/runnel/internal/storage/batch"
	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
)

// One franz-go client takes and accepts jobs of 100 bytes, over loopback and on real files.
func BenchmarkShareGroup(b *testing.B) {
	const perBatch = 1000
	r := newRig(b, rigConfig{dir: b.TempDir(), tcp: true})
	r.openQueue(stream.QueueConfig{})
	for range b.N/perBatch + 1 {
		r.put(stampedBatch(batch.NoProducer(), 100, make([]int64, perBatch)...), 0)
	}
	cl := kit.Must(kgo.NewClient(kgo.SeedBrokers(r.s.Addr()), kgo.ShareGroup("q"), kgo.ConsumeTopics("t")))(b)
	b.Cleanup(cl.Close)
	b.ResetTimer()
	for taken := 0; taken < b.N; {
		fetches := cl.PollFetches(b.Context()) // this accepts the jobs of the poll before
		kit.Check(b, fetches.Err())
		taken += fetches.NumRecords()
	}
}
