package crash

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"math/rand/v2"
	"path/filepath"
	"sync/atomic"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
)

var backlogDisk = flag.Int64("backlogdisk", 48, "MiB of the disk that TestQueueDrainsAFullDisk fills with jobs")

// scatteredID returns the id of a job by its number. The ids have no order, like random UUIDs.
func scatteredID(n int64) string {
	random := rand.NewPCG(uint64(n), 0)
	return fmt.Sprintf("%016x%016x", random.Uint64(), random.Uint64())
}

// A fullBacklog is a disk that jobs with ids have filled. Each hundredth record repeats the id of an earlier one.
type fullBacklog struct {
	*testing.T
	dir    string
	config stream.QueueConfig
	eng    *stream.Engine
	jobs   int64 // without the repeats
}

func (b *fullBacklog) open() {
	b.eng = kit.Must(stream.Open(b.dir, &stream.Options{}))(b)
}

func (b *fullBacklog) free() int64 {
	var s unix.Statfs_t
	kit.Check(b, unix.Statfs(b.dir, &s))
	return int64(s.Bavail) * int64(s.Bsize)
}

// fill produces until the disk is full. A job's value begins with its number.
func (b *fullBacklog) fill() {
	p := kit.Must(b.eng.NewProducer(b.Context(), stream.ProducerConfig{}))(b)
	defer p.Close(b.Context())
	for {
		records := make([]stream.Record, 100)
		for i := range records {
			n := b.jobs + int64(i)
			if i == len(records)-1 {
				n = n / 2
			}
			records[i] = stream.Record{
				Topic: "jobs", Value: fmt.Appendf(nil, "%-40d", n), Acks: stream.AcksWritten,
				Headers: []stream.Header{stream.JobID(scatteredID(n))},
			}
		}
		results, err := p.ProduceAll(b.Context(), records, nil)
		for _, result := range results[:len(records)-1] {
			if result.Err == nil {
				b.jobs++
			}
		}
		if errors.Is(err, stream.ErrDiskFull) {
			return
		}
		kit.Check(b, err)
	}
}

// stall is how long a thousand jobs may take before the queue counts as stuck.
const stall = 2 * time.Minute

// drain runs all jobs, and opens the engine again on the way.
func (b *fullBacklog) drain() {
	runs := make([]atomic.Int32, b.jobs)
	var total atomic.Int64
	for _, goal := range []int64{b.jobs / 3, b.jobs} {
		kit.Check(b, b.eng.Close())
		b.open()
		q := kit.Must(b.eng.NewQueue(b.Context(), b.config))(b)
		ctx, cancel := context.WithCancel(b.Context())
		stalled := time.AfterFunc(stall, cancel)
		_ = q.Run(ctx, func(_ context.Context, d *stream.Delivery) error {
			var n int64
			if _, err := fmt.Sscan(string(d.Value), &n); err != nil || runs[n].Add(1) > 1 {
				b.Errorf("job %q has run before", d.Value)
			}
			if done := total.Add(1); done >= goal {
				cancel()
			} else if done%1000 == 0 {
				stalled.Reset(stall)
			}
			return nil
		})
		stalled.Stop()
		cancel()
		if total.Load() < goal {
			b.Fatalf("%d of %d jobs have run, and %d bytes are free: %v", total.Load(), b.jobs, b.free(),
				kit.Must(b.eng.Admin().Explain(b.Context(), "q"))(b))
		}
	}
}

// What the engine has accepted, it works off: each job runs once, no repeat runs, and the space comes back. (F2, G10)
func TestQueueDrainsAFullDisk(t *testing.T) {
	kit.LongOnly(t, "mounts file systems")
	for _, mode := range []string{"closed", "open", "window"} {
		t.Run(mode, func(t *testing.T) {
			args := childArgs()
			if args == nil {
				m := NewMount(t, fastDir(), Tmpfs(*backlogDisk<<20))
				cmd := childCommand(t, nil, filepath.Join(m.Dir, "data"))
				limit := 3*hang + time.Duration(*backlogDisk)*3*time.Second // a larger disk holds more jobs
				cmd.Args = append(cmd.Args, fmt.Sprint("-test.timeout=", limit))
				runChildCommand(t, cmd)
				return
			}

			b := &fullBacklog{T: t, dir: args[0]}
			b.config = stream.QueueConfig{Group: "q", Topics: []string{"jobs"}, Workers: 64}
			if mode == "window" {
				b.config.DedupWindow = time.Hour
			}
			b.open()
			defer func() { kit.Check(t, b.eng.Close()) }()
			empty := b.free()
			kit.Check(t, b.eng.Admin().CreateTopic(t.Context(), "jobs", stream.TopicConfig{DeleteFinished: true}))
			q := kit.Must(b.eng.NewQueue(t.Context(), b.config))(t)
			if mode != "open" {
				kit.Check(t, q.Close(t.Context()))
			}
			b.fill()
			b.drain()
			kit.Must(b.eng.Compact(t.Context(), "jobs"))(t)
			t.Logf("%d jobs; %d of %d MiB are free again", b.jobs, b.free()>>20, empty>>20)
			if b.free() < empty/3 {
				t.Error("the space has not come back")
			}
		})
	}
}
