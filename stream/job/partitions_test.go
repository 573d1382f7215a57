package job_test

import (
	"cmp"
	"fmt"
	"testing"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/job"
)

// lastPartition is a partitioner that no hash agrees with for long.
type lastPartition struct{}

func (lastPartition) Partition(_ *stream.Record, partitions int) int32 { return int32(partitions - 1) }

func TestNextJobsAndChildrenFollowThePartitioner(t *testing.T) {
	config := job.Config{Topic: stream.TopicConfig{Partitions: 4}, Producer: stream.ProducerConfig{Partitioner: lastPartition{}}}
	withRig(t, config, func(r *rig) {
		r.run(func(ctx ctxType, j *textJob) error {
			var records []stream.Record
			for i := range 8 {
				records = append(records, r.squareOf(i, stream.JobID(fmt.Sprint(i))))
			}
			_, err := job.All[int](ctx, "children", records[:4]...)
			return cmp.Or(err, j.Finish(ctx, nil, records[4:]...))
		})
		kit.Check(r, r.enqueue("a").Wait(r.Context()))
		for i := range 8 {
			kit.Eq(r, "partition", r.get(fmt.Sprint(i)).Partition, 3)
		}
	})
}
