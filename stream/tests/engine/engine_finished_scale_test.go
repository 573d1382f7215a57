package engine_test

import (
	"context"
	"errors"
	"path"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/runnelmq/runnel/internal/internals"
	"github.com/runnelmq/runnel/internal/storage/vfs"
	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/internal/test/rig"
	"github.com/runnelmq/runnel/stream"
)

// After many jobs of which one in 10 000 is dead or due next year, a partition holds those and at most three segments.
// The long form runs 1 GB of 10 KB jobs through real files with the default settings, and 10 GB with -scale 10. The
// producer stays at most half a segment ahead of the workers.
func TestDeleteFinishedBoundsTheDisk(t *testing.T) {
	kit.Slow(t)
	const oneIn = 10_000
	jobs := int64(kit.Rounds(30_000, 100_000))
	jobBytes := kit.Size[int64](100, 10_000)
	segmentBytes := kit.Size[int64](256<<10, 64<<20)
	config := stream.TopicConfig{DeleteFinished: true, SegmentBytes: kit.Size[int64](segmentBytes, 0)}
	var fsys vfs.FS
	dir := kit.Size("/data", t.TempDir())

	// size leaves out files that go while it counts.
	size := func(dir string) (bytes int64, segments int) {
		infos, _ := fsys.List(dir)
		for _, i := range infos {
			bytes += i.Size
			if strings.HasSuffix(i.Name, ".log") {
				segments++
			}
		}
		return bytes, segments
	}
	partition := path.Join(dir, "topics", rig.Jobs0.String())

	synctest.Test(t, func(t *testing.T) {
		ctx := t.Context()
		fsys = vfs.NewMemory()
		if kit.Long() {
			fsys = vfs.NewDisk() // in the bubble, or its goroutine would keep time from advancing
		}
		defer func() { kit.Check(t, fsys.Close()) }()
		eng := kit.Must(stream.Open(dir, internals.OnFS(fsys, stream.Options{})))(t)
		defer func() { kit.Check(t, eng.Close()) }()
		kit.Check(t, eng.Admin().CreateTopic(ctx, "jobs", config))
		q := kit.Must(eng.NewQueue(ctx, stream.QueueConfig{Group: "q", Topics: []string{"jobs"}, Workers: 64}))(t)

		backlog := make(chan struct{}, segmentBytes/2/jobBytes)
		var handled atomic.Int64
		finished := make(chan struct{})
		done := func() {
			<-backlog
			if handled.Add(1) == jobs {
				close(finished)
			}
		}
		running, stop := context.WithCancel(ctx)
		defer stop()
		go q.Run(running, func(_ context.Context, d *stream.Delivery) error {
			defer done()
			if d.Offset%(2*oneIn) == 1 {
				return stream.Reject(errors.New("no"))
			}
			return nil
		})

		p := rig.NewProducer(t, eng, stream.ProducerConfig{Acks: stream.AcksWritten})
		value := make([]byte, jobBytes)
		var peak int64
		for i := range jobs {
			backlog <- struct{}{}
			job := &stream.Record{Topic: "jobs", Value: value}
			if i%(2*oneIn) == oneIn+1 {
				job.Headers = []stream.Header{stream.NotBefore(time.Now().AddDate(1, 0, 0))}
				done()
			}
			p.Produce(ctx, job, func(_ stream.Receipt, err error) { rig.Report(t, err) })
			if i%500 == 0 {
				bytes, _ := size(partition)
				peak = max(peak, bytes)
			}
		}
		kit.Check(t, p.Close(ctx))
		<-finished

		survivors := (jobs + oneIn - 2) / oneIn
		survivorBytes := survivors * (jobBytes + 300) // with a batch header, a filler and index entries
		kit.Advance(time.Second)
		busy, busySegments := size(partition)
		kit.Advance(settle)
		quiet, quietSegments := size(partition)
		store, _ := size(path.Join(dir, "meta"))
		t.Logf("%d MB of jobs, %d survive: at most %d bytes; %d in %d segments at the end; %d in %d when quiet; meta/ has %d",
			jobs*jobBytes/1e6, survivors, peak, busy, busySegments, quiet, quietSegments, store)
		if busy > survivorBytes+3*segmentBytes || quiet > survivorBytes+4096 || quietSegments > 3 {
			t.Error("the partition is too large")
		}
		kit.Eq(t, "records", int64(len(rig.ReadAll(t, eng, rig.Jobs0))), survivors)
	})
}
