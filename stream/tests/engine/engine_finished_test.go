package engine_test

import (
	"errors"
	"fmt"
	"path"
	"slices"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/runnelmq/runnel/internal/internals"
	"github.com/runnelmq/runnel/internal/storage/vfs"
	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/internal/test/rig"
	"github.com/runnelmq/runnel/stream"
)

// settle is long enough for a partition to count as quiet, and for GC to run.
const settle = 3 * time.Minute

const deleteFinished = "runnel.delete.finished"

// withFinishedTopic runs fn with a topic "jobs" that deletes finished records, has segments of 1 KiB, and holds so many
// records of about 100 bytes.
func withFinishedTopic(t *testing.T, records int, fn func(t *testing.T, g *rig.TimedDir)) {
	rig.InVirtualTime(t, func(t *testing.T, g *rig.TimedDir) {
		g.Topic("jobs", stream.TopicConfig{DeleteFinished: true})
		g.Write(rig.Jobs0, records, 0)
		synctest.Wait() // for the GC that full segments have started
		fn(t, g)
	})
}

func offsetsBetween(first, end int64) (offsets []int64) {
	for o := first; o < end; o++ {
		offsets = append(offsets, o)
	}
	return offsets
}

// Open and dead jobs keep their offsets and hold only themselves. Once they are finished too, nothing is left. (A15)
func TestDeleteFinishedKeepsOpenAndDeadJobs(t *testing.T) {
	withFinishedTopic(t, 200, func(t *testing.T, g *rig.TimedDir) {
		g.Work("q", []int64{35, 36, 199}, []int64{120})
		kit.Advance(settle)
		g.Left(35, 36, 120, 199)
		if n, files := rig.LogBytes(t, g.FS, "/data", rig.Jobs0); n > 1000 || files > 3 || rig.StartOf(t, g.Eng, rig.Jobs0) == 0 {
			t.Errorf("%d bytes in %d segments, from offset %d", n, files, rig.StartOf(t, g.Eng, rig.Jobs0))
		}
		g.Explains("q", "queue q keeps its open and dead jobs on the disk")

		ops := g.Sim().Ops()
		kit.Advance(time.Hour)
		kit.Eq(t, "changes of the disk while nothing happens", g.Sim().Ops()-ops, 0)

		g.Crash(true, 1)
		kit.Advance(24 * time.Hour)
		kit.Must(g.Eng.Jobs("q").RunNow(t.Context(), stream.JobFilter{States: []stream.JobState{stream.JobDead}}))(t)
		kit.Eq(t, "jobs", slices.Sorted(slices.Values(g.Work("q", nil, nil))), []int64{35, 36, 120, 199})
		kit.Advance(settle)
		kit.Eq(t, "bounds", g.Bounds(rig.Jobs0), [2]int64{200, 200})
		kit.Eq(t, "bytes", g.JobBytes(), 0)
		kit.Eq(t, "jobs reported as removed", g.Eng.Metrics().Queues["q"].Removed, 0)
	})
}

// Nothing goes without a reader, or before every queue and group is done with it. Explain names the slowest. (A15)
func TestDeleteFinishedWaitsForEveryReader(t *testing.T) {
	withFinishedTopic(t, 50, func(t *testing.T, g *rig.TimedDir) {
		all := offsetsBetween(0, 50)
		kit.Advance(settle)
		g.Left(all...)

		c := rig.NewConsumer(t, g.Eng, stream.ConsumerConfig{Group: "g", MaxPollInterval: time.Hour})
		kit.Check(t, c.Subscribe("jobs"))
		g.Work("q", []int64{3}, nil)
		kit.Advance(settle)
		g.Left(all...)
		g.Explains("q", "group g keeps all records on the disk, because it has committed none")

		kit.Check(t, g.JobQueue("closed").Close(t.Context()))
		kit.Check(t, c.Close(t.Context()))
		g.SetOffset("g", rig.Jobs0, 45)
		kit.Advance(settle)
		g.Left(all...)
		g.Explains("g", "queue closed keeps the records from offset 0")

		g.Work("closed", []int64{17}, nil)
		kit.Advance(settle)
		g.Left(3, 17, 45, 46, 47, 48, 49)
		g.Explains("q", "group g keeps the records from offset 45")

		kit.Check(t, g.Eng.Admin().DeleteGroup(t.Context(), "g"))
		kit.Advance(settle)
		g.Left(3, 17)
	})
}

// A group that has an offset in one partition of a topic has yet to read the others.
func TestDeleteFinishedWaitsForAGroupInAllPartitions(t *testing.T) {
	withFinishedTopic(t, 30, func(t *testing.T, g *rig.TimedDir) {
		kit.Check(t, g.Eng.Admin().AddPartitions(t.Context(), "jobs", 2))
		g.SetOffset("g", rig.TP("jobs", 1), 0)
		g.Work("q", nil, nil)
		kit.Advance(settle)
		g.Left(offsetsBetween(0, 30)...)
	})
}

// A reader that arrives or goes back while a segment is being rewritten finds all that was there. (A15)
func TestDeleteFinishedSparesAReaderThatArrives(t *testing.T) {
	for name, arrive := range map[string]func(g *rig.TimedDir){
		"queue":         func(g *rig.TimedDir) { kit.Check(g.T, g.JobQueue("late").Close(g.T.Context())) },
		"rewound":       func(g *rig.TimedDir) { g.SetOffset("g", rig.Jobs0, 0) },
		"queue rewound": func(g *rig.TimedDir) { g.SetOffset("q", rig.Jobs0, 0) },
		"member": func(g *rig.TimedDir) {
			c := rig.NewConsumer(g.T, g.Eng, stream.ConsumerConfig{Group: "late", MaxPollInterval: 1000 * time.Hour})
			kit.Check(g.T, c.Subscribe("jobs"))
		},
	} {
		t.Run(name, func(t *testing.T) {
			withFinishedTopic(t, 50, func(t *testing.T, g *rig.TimedDir) {
				g.Reopen(func(o *stream.Options) { o.CleanRate = 1 }) // the GC run pauses for minutes once it has written
				g.SetOffset("g", rig.Jobs0, 0)
				g.Work("q", []int64{0}, nil)
				g.SetOffset("g", rig.Jobs0, 50)
				kit.Advance(40 * time.Second)
				kit.Must(g.FS.Stat("/data/topics/jobs-0/00000000000000000000.log.cleaned"))(t)
				arrive(g)
				kit.Advance(time.Hour)
				g.Left(offsetsBetween(0, 50)...)
			})
		})
	}
}

// Later readers pass over the gaps, and count only the records that are there: also after a power cut, and when the
// setting is off again. Verify and a backup accept the log.
func TestReadersPassOverFinishedRecords(t *testing.T) {
	withFinishedTopic(t, 100, func(t *testing.T, g *rig.TimedDir) {
		g.Work("q", []int64{0, 40, 41, 77}, nil)
		kit.Advance(settle)
		g.Alter("jobs", nil, deleteFinished)
		g.Write(rig.Jobs0, 2, 0)
		g.Crash(true, 1)
		want := []int64{0, 40, 41, 77, 100, 101}
		g.Left(want...)

		g.SetOffset("g", rig.Jobs0, 0)
		g.Explains("g", "6 records wait")
		q := g.JobQueue("late")
		kit.Advance(time.Second)
		kit.Eq(t, "ready", g.Eng.Metrics().Queues["late"].Ready, 6)
		kit.Check(t, q.Close(t.Context()))
		kit.Eq(t, "jobs", g.Work("late", nil, nil), want)
		g.SetOffset("q", rig.Jobs0, 0)
		kit.Eq(t, "jobs after a rewind", g.Work("q", nil, nil), want)
		queues := g.Eng.Metrics().Queues
		kit.Eq(t, "jobs reported as removed", []int64{queues["late"].Removed, queues["q"].Removed}, []int64{0, 0})
		kit.Advance(settle)
		g.Left(want...)

		kit.Check(t, g.Eng.Verify(t.Context(), func(err *stream.CorruptError) { t.Error(err) }))
		kit.Check(t, g.Eng.Backup(t.Context(), "/copy"))
		backup := kit.Must(stream.Open("/copy", internals.OnFS(g.FS, stream.Options{MinFree: -1})))(t)
		defer func() { kit.Check(t, backup.Close()) }()
		kit.Eq(t, "records in the backup", len(rig.ReadAll(t, backup, rig.Jobs0)), len(want))
		kit.Contains(t, fmt.Sprint(kit.Must(backup.Admin().Explain(t.Context(), "g"))(t)), "6 records wait")
	})
}

// An id outlives its job's record: it still blocks a duplicate, and can be looked up. A job that is due next year stays,
// and a cancelled one leaves the disk.
func TestDeleteFinishedWithIDsAndDueTimes(t *testing.T) {
	withFinishedTopic(t, 0, func(t *testing.T, g *rig.TimedDir) {
		ctx := t.Context()
		enqueue := func(id string, due time.Duration) {
			g.WriteWith(stream.ProducerConfig{}, rig.Jobs0, 1, 0, func(_ int, r *stream.Record) {
				r.Headers = []stream.Header{stream.JobID(id), stream.NotBefore(time.Now().Add(due))}
			})
		}
		q := kit.Must(g.Eng.NewQueue(ctx, stream.QueueConfig{Group: "q", Topics: []string{"jobs"}, DedupWindow: time.Hour}))(t)
		enqueue("late", 365*24*time.Hour)
		enqueue("cancelled", 365*24*time.Hour)
		enqueue("done", 0)
		kit.Check(t, q.Accept(ctx, kit.Must(q.Receive(ctx, 1))(t)...))
		kit.Must(g.Eng.Jobs("q").Cancel(ctx, stream.JobFilter{ID: "cancelled"}))(t)
		kit.Advance(settle)
		g.Left(0)
		kit.Eq(t, "state", kit.Must(g.Eng.Jobs("q").Get(ctx, "done"))(t).State, stream.JobFinished)

		enqueue("done", 0)
		kit.Must(g.Eng.Jobs("q").RunNow(ctx, stream.JobFilter{ID: "late"}))(t)
		jobs := kit.Must(q.Receive(ctx, 0))(t)
		kit.Eq(t, "jobs, and the offset", []int64{int64(len(jobs)), jobs[0].Offset}, []int64{1, 0})
		kit.Eq(t, "jobs reported as removed", g.Eng.Metrics().Queues["q"].Removed, 0)
	})
}

// One job in a large batch holds only itself, whether that is compressed or not, and however small the others are.
func TestDeleteFinishedSplitsBatches(t *testing.T) {
	random := kit.Rand(t)
	for _, codec := range []stream.Compression{stream.CompressionNone, stream.CompressionZstd} {
		rig.InVirtualTime(t, func(t *testing.T, g *rig.TimedDir) {
			g.Topic("jobs", stream.TopicConfig{DeleteFinished: true, SegmentBytes: 1 << 20})
			p := rig.NewProducer(t, g.Eng, stream.ProducerConfig{Compression: codec, Linger: time.Hour, BatchSize: 1 << 19})
			for i := range 10 {
				value := fmt.Append(nil, i)
				for i == 5 && len(value) < 50_000 {
					value = fmt.Append(value, random.Uint64())
				}
				p.Produce(t.Context(), &stream.Record{Topic: "jobs", Value: value}, nil)
			}
			kit.Check(t, p.Close(t.Context()))
			dead := []int64{0, 1, 2, 3, 4, 6, 7, 8, 9}
			g.Work("q", dead, nil)
			kit.Advance(settle)
			kit.Eq(t, "values", strings.Join(rig.Values(rig.ReadAll(t, g.Eng, rig.Jobs0)), ""), "012346789")
			if n := g.JobBytes(); n > 300 {
				t.Errorf("%d bytes are left", n)
			}
		})
	}
}

// Markers go with their transactions, and aborted records never show. An open transaction stops the removal. (A15, B2)
func TestDeleteFinishedWithTransactions(t *testing.T) {
	kit.Slow(t)
	withFinishedTopic(t, 1, func(t *testing.T, g *rig.TimedDir) {
		ctx := t.Context()
		p := rig.NewProducer(t, g.Eng, stream.ProducerConfig{TransactionalID: "t", TransactionTimeout: 15 * time.Minute})
		begin := func(records int) (stream.Txn, int64) {
			txn := kit.Must(p.Begin(ctx))(t)
			first := rig.EndOf(t, g.Eng, rig.Jobs0)
			for range records {
				kit.Must(txn.ProduceSync(ctx, &stream.Record{Topic: "jobs", Value: make([]byte, 40)}))(t)
			}
			return txn, first
		}
		dead := []int64{0}
		for i := range 60 {
			records := 1
			if i == 30 || i == 40 {
				records = 25 // over several segments
			}
			txn, first := begin(records)
			if i%20 == 0 {
				kit.Check(t, txn.Abort(ctx))
				continue
			}
			kit.Check(t, txn.Commit(ctx))
			if i == 30 {
				dead = append(dead, first)
			}
		}
		open, first := begin(20)
		g.Work("q", dead, nil)
		kit.Advance(settle)
		g.Left(append(slices.Clone(dead), offsetsBetween(first, first+20)...)...)
		kit.Check(t, open.Abort(ctx))
		g.Write(rig.Jobs0, 1, 0)
		kit.Eq(t, "jobs", g.Work("q", nil, nil), []int64{first + 21})
		kit.Advance(settle)
		if n := g.JobBytes(); n > 2000 {
			t.Errorf("%d bytes are left", n)
		}

		// Without snapshots, the next Open learns of transactions only from the batches and markers that are left.
		kit.Advance(72 * time.Hour)
		g.Close()
		dir := "/data/topics/jobs-0"
		for _, file := range kit.Must(g.FS.List(dir))(t) {
			if path.Ext(file.Name) == ".snapshot" {
				kit.Check(t, g.FS.Remove(path.Join(dir, file.Name)))
			}
		}
		g.Open()
		g.Write(rig.Jobs0, 1, 0)
		kit.Eq(t, "jobs of a later queue", g.Work("late", nil, nil), append(dead, first+22))
	})
}

// A named producer's sequence outlives its records. (C1)
func TestDeleteFinishedKeepsSequences(t *testing.T) {
	withFinishedTopic(t, 1, func(t *testing.T, g *rig.TimedDir) {
		send := func() {
			g.WriteWith(stream.ProducerConfig{Name: "n"}, rig.Jobs0, 30, 0, func(i int, r *stream.Record) {
				r.Sequence = int64(i + 1)
			})
		}
		send()
		g.Work("q", []int64{0}, nil)
		kit.Advance(settle)
		g.Left(0)
		g.Crash(true, 1)
		send()
		kit.Eq(t, "end", rig.EndOf(t, g.Eng, rig.Jobs0), 31)
	})
}

// Retention waits for no job, and reports those that it takes. Newer survivors do not keep older ones from expiring.
func TestRetentionWinsOverOpenJobs(t *testing.T) {
	rig.InVirtualTime(t, func(t *testing.T, g *rig.TimedDir) {
		g.Topic("jobs", stream.TopicConfig{DeleteFinished: true, Retention: time.Hour, SegmentBytes: 1 << 20})
		for i := range int64(6) {
			g.Write(rig.Jobs0, 10, 0)
			g.Work("q", []int64{10 * i}, nil)
			kit.Advance(25 * time.Minute)
		}
		g.Left(30, 40, 50)
		g.Work("q", nil, nil)
		kit.Eq(t, "jobs reported as removed", g.Eng.Metrics().Queues["q"].Removed, 3)
	})
}

// Each of the two removes its records: compaction the superseded ones, also if they are open.
func TestDeleteFinishedWithCompaction(t *testing.T) {
	rig.InVirtualTime(t, func(t *testing.T, g *rig.TimedDir) {
		g.Topic("jobs", stream.TopicConfig{DeleteFinished: true})
		g.Keyed(rig.Jobs0, 60, 50)
		g.Work("q", []int64{5, 20, 55}, nil)
		kit.Advance(settle)
		g.Left(5, 20, 55)
		g.Alter("jobs", map[string]string{"cleanup.policy": "compact", "min.cleanable.dirty.ratio": "0"})
		g.Keyed(rig.Jobs0, 20, 3)
		g.Work("q", nil, nil)
		kit.Advance(settle)
		g.Left(20, 55)
	})
}

// A damaged segment with a job in it stays as it is and is reported. The others shrink.
func TestDeleteFinishedLeavesDamageAlone(t *testing.T) {
	withFinishedTopic(t, 50, func(t *testing.T, g *rig.TimedDir) {
		g.SetOffset("g", rig.Jobs0, 0)
		g.Work("q", []int64{0}, nil)
		const first = "/data/topics/jobs-0/00000000000000000000.log"
		size := kit.Must(g.FS.Stat(first))(t).Size
		kit.Check(t, g.Sim().FlipBit(first, 80))
		g.SetOffset("g", rig.Jobs0, 50)
		kit.Advance(settle)
		kit.Eq(t, "size", kit.Must(g.FS.Stat(first))(t).Size, size)
		if n := g.JobBytes(); n > size+500 || len(g.Seen.Damages()) == 0 {
			t.Errorf("%d bytes are left, and the damage is %v", n, g.Seen.Damages())
		}
	})
}

// While the disk refuses the new segment or the readers' state, no record goes. The cleaner goes on afterwards. (A15)
func TestDeleteFinishedOnAFailingDisk(t *testing.T) {
	for _, fails := range []func(file string) bool{
		func(file string) bool { return path.Ext(file) == ".cleaned" },
		func(file string) bool { return !strings.Contains(file, "/topics/") }, // the store and the journal
	} {
		withFinishedTopic(t, 50, func(t *testing.T, g *rig.TimedDir) {
			g.Work("q", []int64{0}, nil)
			g.Sim().Inject(func(op vfs.Op) error {
				if op.Kind == vfs.OpSync && fails(op.Name) {
					return syscall.EIO
				}
				return nil
			})
			kit.Advance(settle)
			g.Left(offsetsBetween(0, 50)...)
			g.Sim().Inject(nil)
			kit.Advance(2 * settle)
			g.Left(0)
			g.Seen.Mu.Lock()
			defer g.Seen.Mu.Unlock()
			g.Seen.Failed = nil
		})
	}
}

// A long compaction of another topic does not hold up the removal.
func TestDeleteFinishedDuringACompaction(t *testing.T) {
	withFinishedTopic(t, 50, func(t *testing.T, g *rig.TimedDir) {
		g.Reopen(func(o *stream.Options) { o.CleanRate = 10 })
		g.Topic("table", stream.TopicConfig{})
		g.Keyed(rig.TP("table", 0), 200, 5)
		g.Alter("table", map[string]string{"cleanup.policy": "compact"})
		kit.Advance(time.Second)
		g.Work("q", nil, nil)
		kit.Advance(settle)
		g.Left()
		kit.Eq(t, "finished compactions", len(g.Seen.Compactions()), 0)
	})
}

// Survivors are not copied again by every GC run, and small segments do not pile up.
func TestDeleteFinishedWritesLittle(t *testing.T) {
	rig.InVirtualTime(t, func(t *testing.T, g *rig.TimedDir) {
		g.Topic("jobs", stream.TopicConfig{DeleteFinished: true, SegmentBytes: 64 << 10})
		var written atomic.Int64
		g.Sim().OnOp(func(op vfs.Op) {
			if op.Kind == vfs.OpWrite && path.Ext(op.Name) == ".cleaned" {
				written.Add(int64(op.Len))
			}
		})
		const rounds = 64
		for i := range int64(rounds) {
			g.Write(rig.Jobs0, 4, 0)
			g.Work("q", []int64{4 * i}, nil)
			kit.Advance(settle)
		}
		synctest.Wait()
		left, files := rig.LogBytes(t, g.FS, "/data", rig.Jobs0)
		if written.Load() > 8*left || files > 8 {
			t.Errorf("%d bytes were written to leave %d in %d segments", written.Load(), left, files)
		}
		kit.Eq(t, "records", len(rig.ReadAll(t, g.Eng, rig.Jobs0)), rounds)
	})
}

func TestDeleteFinishedSetting(t *testing.T) {
	for _, c := range []stream.TopicConfig{
		{Config: map[string]string{deleteFinished: "yes"}},
		{Config: map[string]string{deleteFinished: "false"}, DeleteFinished: true},
	} {
		if err := c.Validate(); !errors.Is(err, stream.ErrInvalidConfig) || !strings.Contains(err.Error(), deleteFinished) {
			t.Errorf("%v: %v", c, err)
		}
	}
}
