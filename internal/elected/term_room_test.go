package elected_test

import (
	"fmt"
	"math/rand/v2"
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/internal/vfs"
	"github.com/runnelmq/runnel/stream"
)

// The records of the history, or its results, would fill the cache.
func TestHistoryGivesWayInTheCache(t *testing.T) {
	for name, size := range map[string]struct{ record, result int }{"records": {record: 500_000}, "results": {result: 60_000}} {
		t.Run(name, func(t *testing.T) {
			if size.result > 0 {
				kit.LongOnly(t, "it needs many jobs")
			}
			withRig(t, func(r *rig) {
				diskBytes := kit.Size(24<<20, 64<<20)
				disk := vfs.NewSim(1)
				disk.SetFree(int64(diskBytes))
				r.tuning.FS = disk
				config := stream.QueueConfig{KeepFinished: 24 * time.Hour}
				in := r.open(config)
				random := rand.NewChaCha8([32]byte{})
				jobs := kit.Size(diskBytes/2, diskBytes) / (size.record + size.result)
				for n := range jobs {
					value := make([]byte, size.record+size.result)
					kit.Must(random.Read(value))(r)
					id := fmt.Sprint(n)
					r.produce(stream.Record{Topic: "jobs", Value: value[:size.record], Headers: []stream.Header{stream.JobID(id)}})
					r.ok(in.receive(id + "#1")[0].Finish(r.ctx, value[size.record:]))
					time.Sleep(10 * time.Millisecond)
				}
				kit.Contains(r, r.log.String(), "left the history")
				r.ok(in.Close())

				in = r.open(config)
				_, err := in.jobs.Get(r.ctx, "0")
				kit.Says(r, err, stream.ErrUnknownJob, "")
				recent := kit.Must(in.jobs.Get(r.ctx, fmt.Sprint(jobs-jobs/8)))(r)
				kit.Eq(r, "bytes of a recent job", len(recent.Value)+len(recent.Result), size.record+size.result)
			})
		})
	}
}
