package elected_test

import (
	"fmt"
	"math/rand/v2"
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/backend"
	"github.com/runnelmq/runnel/internal/storage/vfs"
	"github.com/runnelmq/runnel/internal/test/kit"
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
				kit.Contains(r, r.log.String(), "deleted from the history")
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

const tooLittleRoom = "has too little room for the queue's history"

// finishLargeJobs adds the jobs "0" and so on to the history, each with 500 kB that cannot be compressed.
func (in *instance) finishLargeJobs(jobs int) {
	r := in.rig
	random := rand.NewChaCha8([32]byte{})
	for n := range jobs {
		record := job(fmt.Sprint(n))
		record.Value = make([]byte, 500_000)
		kit.Must(random.Read(record.Value))(r)
		r.produce(record)
		in.accept(fmt.Sprint(n, "#1"))
		time.Sleep(10 * time.Millisecond)
	}
}

// shrinkDisk gives the next instance a disk of its own, with so many free bytes.
func (r *rig) shrinkDisk(free int64) {
	disk := vfs.NewSim(1)
	disk.SetFree(free)
	r.tuning.FS = disk
}

// An instance with too little room for the history leaves the queue to one that has more, and takes it only if none is left.
func TestTakeoverWithLittleRoom(t *testing.T) {
	kit.LongOnly(t, "it needs a large history")
	withRig(t, func(r *rig) {
		r.tuning.RewriteBytes = 4 << 20
		first := r.open(withHistory)
		first.finishLargeJobs(32)
		enqueuer, _ := r.openTyped()
		r.ok(first.Close())
		time.Sleep(settleTime)

		for range 2 {
			r.shrinkDisk(28 << 20)
			r.open(withHistory)
		}
		time.Sleep(settleTime)
		kit.Eq(r, "the enqueuer has kept the queue", r.keeper.Load() == enqueuer, true)
		kit.Eq(r, "refusals", r.log.Count(tooLittleRoom), 2)

		r.ok(enqueuer.Close())
		time.Sleep(settleTime)
		worker := r.keeper.Load()
		kit.Eq(r, "a worker has taken it", worker != enqueuer, true)
		kit.Contains(r, r.log.String(), "deleted from the history")
		r.produce(job("next"))
		worker.accept("next#1")
	})
}

// A view cannot let the history give way, so it refuses the calls that need one that is too large.
func TestViewWithLittleRoom(t *testing.T) {
	withRig(t, func(r *rig) {
		r.tuning.RewriteBytes = 4 << 20
		in := r.open(withHistory)
		in.finishLargeJobs(12)
		r.ok(in.Close())

		r.shrinkDisk(9 << 20)
		w := r.newWatcher()
		_, err := w.jobs.Get(backend.OnlyLooking(r.ctx), "0")
		kit.Says(r, err, stream.ErrStorage, tooLittleRoom)
	})
}

// Small jobs at a steady rate would fill the cache several times. The history gives way before the queue has to stop reading.
func TestSteadyJobsNeverFillTheCache(t *testing.T) {
	kit.LongOnly(t, "it needs many jobs")
	withRig(t, func(r *rig) {
		disk := vfs.NewSim(1)
		disk.SetFree(int64(32<<20 + 64<<20*max(kit.Scale()-0.5, 0)*2)) // 96 MiB at the scale 1
		r.tuning.FS = disk
		in := r.open(withHistory)
		random := rand.NewChaCha8([32]byte{})
		for second := 0; r.log.Count("deleted from the history") < 2; second++ {
			records := make([]stream.Record, 100)
			for i := range records {
				records[i] = job(fmt.Sprint(second, "-", i))
				records[i].Value = make([]byte, 1000)
				kit.Must(random.Read(records[i].Value))(r)
			}
			r.produce(records...)
			began := time.Now()
			for left := len(records); left > 0; {
				taken := kit.Must(in.queue.Receive(r.ctx, left))(r)
				r.ok(in.queue.Accept(r.ctx, taken...))
				left -= len(taken)
			}
			kit.Eq(r, "without a pause", time.Since(began) < time.Second, true)
			time.Sleep(time.Second)
		}
		kit.Eq(r, "times that it has stopped reading", r.log.Count("no room for further jobs"), 0)
	})
}

// The records that wait in Kafka count as ready, in the keeper and in the other instances.
func TestBacklogBeyondTheCacheIsCounted(t *testing.T) {
	withRig(t, func(r *rig) {
		disk := vfs.NewSim(1)
		disk.SetFree(16 << 20)
		r.tuning.FS = disk
		keeper, other := r.open(plain), r.open(plain)
		const jobs = 30
		random := rand.NewChaCha8([32]byte{})
		for range jobs {
			value := make([]byte, 500_000)
			kit.Must(random.Read(value))(r)
			r.produce(stream.Record{Topic: "jobs", Value: value})
		}
		time.Sleep(time.Minute)
		kit.Contains(r, r.log.String(), "no room for further jobs")
		for _, in := range []*instance{keeper, other} {
			kit.Eq(r, "ready jobs", in.Metrics().Queues["q"].Ready, jobs)
		}
	})
}
