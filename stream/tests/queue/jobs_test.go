package queue_test

import (
	"context"
	"errors"
	"fmt"
	"math"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/runnelmq/runnel/internal/storage/meta"
	"github.com/runnelmq/runnel/internal/storage/vfs"
	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/internal/test/rig"
	"github.com/runnelmq/runnel/stream"
)

// Jobs start at their due times and in that order, also if those passed while the engine was closed.
func TestNotBefore(t *testing.T) {
	withQueueRig(t, 0, func(t *testing.T, r *queueRig) {
		began := time.Now()
		r.enqueue("", "c", in(3*time.Hour))
		r.enqueue("", "b", in(2*time.Hour))
		r.enqueue("", "a", in(time.Hour+time.Microsecond))
		r.enqueue("", "past", stream.NotBefore(time.Time{}))
		r.enqueue("", "never", stream.NotBefore(time.Unix(math.MaxInt64/2, 0)))
		q := r.queue(stream.QueueConfig{})
		r.ok(q.Accept(r.ctx, r.receive(q, 0, "past#1")...))
		r.explains("caught up", "4 scheduled until 2000-01-01T01:00:00.001Z or later")
		r.ok(q.Accept(r.ctx, r.receiveWithin(2*time.Hour, q, 0, "a#1")...))
		kit.Eq(t, "started after", time.Since(began), time.Hour+time.Millisecond)

		r.ok(r.close())
		time.Sleep(3*time.Hour - time.Millisecond)
		r.start()
		m := r.metrics()
		kit.Eq(t, "ready, scheduled, oldest", fmt.Sprint(m.Ready, m.Scheduled, m.Oldest), "2 1 2h0m0s")
		r.receive(r.queue(stream.QueueConfig{}), 0, "b#1 c#1")
	})
}

// Due times follow the wall clock in both directions, even for a job that has been ready.
func TestNotBeforeAndClockSteps(t *testing.T) {
	withQueueRig(t, 0, func(t *testing.T, r *queueRig) {
		r.enqueue("", "a", in(24*time.Hour))
		r.enqueue("", "b", in(24*time.Hour))
		q := r.queue(stream.QueueConfig{})
		time.AfterFunc(time.Minute, func() { r.skew.Store(int64(25 * time.Hour)) })
		r.ok(q.Accept(r.ctx, r.receiveWithin(time.Minute+2*time.Second, q, 1, "a#1")...))

		r.jobs(stream.JobFilter{}, "b ready")
		r.skew.Store(int64(23 * time.Hour))
		r.receiveWithin(58*time.Minute, q, 0, "")
		r.jobs(stream.JobFilter{}, "b scheduled")
		r.receiveWithin(2*time.Minute, q, 0, "b#1")
	})
}

func TestJobWithABadHeaderIsDead(t *testing.T) {
	withQueueRig(t, 0, func(t *testing.T, r *queueRig) {
		r.enqueue("", "0", stream.Header{Key: stream.HeaderDue, Value: []byte("tomorrow\x1b")})
		r.enqueue("", "1", stream.JobID(strings.Repeat("i", 256)))
		r.enqueue("", "2", stream.JobID(strings.Repeat("i", 255)))
		r.enqueue("", "3", stream.JobID(""))
		r.enqueue("", "4", stream.JobID(""))
		q := r.queue(stream.QueueConfig{})
		r.receive(q, 0, "2#1 3#1 4#1")
		r.dead(`0#0 the header runnel.due is "tomorrow\x1b", and not milliseconds since 1970`,
			"1#0 the header runnel.id has 256 bytes, the limit is 255")
		r.runNow(stream.JobFilter{All: true}, 2)
		r.receive(q, 0, "0#1 1#1")
	})
}

// A due time in another unit makes its job dead, however the record has come in. What NotBefore makes of the same
// number is valid.
func TestDueInAnotherUnit(t *testing.T) {
	withQueueRig(t, 0, func(t *testing.T, r *queueRig) {
		due := func(text string) stream.Header { return stream.Header{Key: stream.HeaderDue, Value: []byte(text)} }
		r.enqueue("", "stored", due("1803891600"))
		r.restart()
		q := r.queue(stream.QueueConfig{})
		r.enqueue("", "produced", due("1803891600000000"))
		p := rig.NewProducer(t, r.direct(), stream.ProducerConfig{TransactionalID: "x"})
		tx := kit.Must(p.Begin(r.ctx))(t)
		r.send(tx, stream.Record{Value: []byte("committed"), Headers: []stream.Header{due("202703010900")}})
		r.ok(tx.Commit(r.ctx))
		r.enqueue("", "1970", stream.NotBefore(time.UnixMilli(1803891600)))
		r.enqueue("", "far", stream.NotBefore(time.UnixMilli(1803891600000000)))
		r.enqueue("", "float", due("1803891600000.0"))

		r.receive(q, 0, "1970#1")
		r.jobs(stream.JobFilter{States: []stream.JobState{stream.JobScheduled}}, "far scheduled", "float scheduled")
		r.dead(`stored#0 the header runnel.due is "1803891600": the number is too small for milliseconds since 1970, and may be in seconds`,
			`produced#0 the header runnel.due is "1803891600000000": the number is too large: it means the year 59133, `+
				"and may be in micro- or nanoseconds",
			`committed#0 the header runnel.due is "202703010900": the number means the year 1976, `+
				"but looks like a date without dashes")
	})
}

// Release 3 wrote each time as a bare integer. Its records keep their meaning, and later ones are judged.
func TestDueStoredBeforeTheUpgrade(t *testing.T) {
	withEngineRig(t, aboutFiles, 0, func(t *testing.T, r *queueRig) {
		due := func(text string) stream.Header { return stream.Header{Key: stream.HeaderDue, Value: []byte(text)} }
		r.enqueue("", "1970", due("1803891600"))
		r.enqueue("", "far", due("1803891600000000"))
		r.enqueue("", "word", due("soon"))
		r.ok(r.eng.Close())
		r.dropMetaKey("\x00due-epoch")

		r.start()
		r.enqueue("", "new", due("1803891600"))
		r.ok(r.eng.Backup(r.ctx, "/backup"))
		r.powerCut()
		for _, dir := range []string{"/data", "/backup"} {
			r.ok(r.eng.Close())
			r.eng = kit.Must(stream.Open(dir, &r.o))(t)
			synctest.Wait()
			r.receive(r.queue(stream.QueueConfig{}), 0, "1970#1")
			r.jobs(stream.JobFilter{States: []stream.JobState{stream.JobScheduled, stream.JobDead}},
				"far scheduled", "word dead", "new dead")
		}
	})
}

// dropMetaKey writes the store of the closed engine again, without a key.
func (r *queueRig) dropMetaKey(key string) {
	r.t.Helper()
	o := meta.Options{FS: r.sim, Dir: "/data/meta"}
	store := kit.Must(meta.Open(o))(r.t)
	contents := kit.Must(store.Contents())(r.t)
	r.ok(store.Close())
	delete(contents, key)

	r.ok(r.sim.Rename(o.Dir, "/replaced"))
	r.ok(r.sim.Mkdir(o.Dir))
	o.Create = true
	store = kit.Must(meta.Open(o))(r.t)
	r.ok(errors.Join(store.Load(contents), store.Close()))
}

func (r *queueRig) get(id, want string) {
	r.t.Helper()
	job, err := r.jobsOf("q").Get(r.ctx, id)
	got := fmt.Sprintf("%s %v after %d", job.Value, job.State, job.Attempts)
	if errors.Is(err, stream.ErrUnknownJob) {
		got = "unknown"
	} else {
		r.ok(err)
	}
	kit.Eq(r.t, "job "+id, got, want)
}

// An id is blocked over all topics while its job is open and for the window after it, also over a crash.
func TestJobIDs(t *testing.T) {
	withQueueRig(t, 0, func(t *testing.T, r *queueRig) {
		r.keepFinishedRecords()
		rig.Create(t, r.direct(), "more", 2)
		c := stream.QueueConfig{Topics: []string{"jobs", "more"}, DedupWindow: time.Hour}
		q := r.queue(c)
		r.get("x", "unknown")
		r.enqueue("", "first", stream.JobID("x"))
		r.get("x", "first ready after 0")
		ds := r.receive(q, 0, "first#1")
		kit.Eq(t, "id", ds[0].ID, "x")
		other := stream.Record{Topic: "more", Headers: []stream.Header{stream.JobID("x")}, Acks: stream.AcksWritten}
		kit.Must(r.producer().ProduceSync(r.ctx, &other))(t)
		r.get("x", "first in-work after 1")
		r.ok(q.Accept(r.ctx, ds...))
		kit.Eq(t, "duplicates", r.metrics().Duplicates, 1)

		r.powerCut()
		time.Sleep(59 * time.Minute)
		q = r.queue(c)
		r.enqueue("", "within", stream.JobID("x"))
		r.receive(q, 0, "")
		r.get("x", "first finished after 1")
		r.jobs(stream.JobFilter{States: []stream.JobState{stream.JobFinished}}, "first finished")
		r.ok(r.admin().DeleteRecords(r.ctx, map[stream.TopicPartition]int64{rig.Jobs0: -1}))
		if r.differs(removesRecords) {
			r.get("x", "first finished after 1")
		} else {
			r.get("x", " finished after 1")
		}

		time.Sleep(time.Minute)
		r.get("x", "unknown")
		r.enqueue("", "after", stream.JobID("x"))
		r.receive(q, 0, "after#1")
	})
}

// Without a window, a record is still a duplicate if it came while the job ran and no worker was free to read it.
func TestDuplicateOfARunningJob(t *testing.T) {
	withQueueRig(t, 0, func(t *testing.T, r *queueRig) {
		r.enqueue("", "first", stream.JobID("x"))
		q := r.queue(stream.QueueConfig{})
		ds := r.receive(q, 0, "first#1")
		r.enqueue("", "plain")
		r.enqueue("", "duplicate", stream.JobID("x"))
		r.ok(q.Accept(r.ctx, ds...))
		r.enqueue("", "later", stream.JobID("x"))
		r.receive(q, 0, "plain#1 later#1")
	})
}

// A dead or cancelled job blocks no id. A dead one stays to be found, and does not run beside its successor.
func TestDeadJobBlocksNoID(t *testing.T) {
	withQueueRig(t, 0, func(t *testing.T, r *queueRig) {
		q := r.queue(stream.QueueConfig{DedupWindow: time.Hour})
		for _, value := range []string{"a", "b"} {
			r.enqueue("", value, stream.JobID("x"))
			r.ok(q.Reject(r.ctx, nil, r.receive(q, 0, value+"#1")...))
			time.Sleep(time.Second)
		}
		r.enqueue("", "c", stream.JobID("x"), in(time.Hour))
		r.get("x", "c scheduled after 0")
		r.cancel(stream.JobFilter{ID: "x", States: []stream.JobState{stream.JobScheduled}}, 1)
		r.get("x", "b dead after 1")
		r.runNow(stream.JobFilter{ID: "x"}, 1)
		r.jobs(stream.JobFilter{}, "b ready")
	})
}

// jobsInEveryState leaves these jobs, each with its state as its value, and returns the one in work.
func (r *queueRig) jobsInEveryState() (stream.Queue, *stream.Delivery) {
	for _, state := range []string{"finished", "dead", "retrying", "in-work"} {
		r.enqueue(state, state, stream.JobID(state))
	}
	r.enqueue("retrying", "held")
	r.enqueue("", "scheduled", in(time.Hour))
	r.enqueue("", "ready")
	q := r.queue(stream.QueueConfig{PerKey: 1, DedupWindow: time.Hour, Lease: time.Hour})
	ds := r.receive(q, 4, "finished#1 dead#1 retrying#1 in-work#1")
	r.ok(errors.Join(q.Accept(r.ctx, ds[0]), q.Reject(r.ctx, errors.New("no route"), ds[1]),
		q.Release(r.ctx, time.Hour, ds[2])))
	return q, ds[3]
}

func TestJobFilter(t *testing.T) {
	withQueueRig(t, 0, func(t *testing.T, r *queueRig) {
		r.keepFinishedRecords()
		r.jobsInEveryState()
		for state := stream.JobReady; state <= stream.JobFinished; state++ {
			r.jobs(stream.JobFilter{States: []stream.JobState{state}}, fmt.Sprint(state, " ", state))
			var parsed stream.JobState
			r.ok(parsed.UnmarshalText(kit.Must(state.MarshalText())(t)))
			kit.Eq(t, "parsed", parsed, state)
		}
		r.jobs(stream.JobFilter{Topic: "jobs", Partition: new(int32(0))}, "dead dead", "retrying retrying",
			"in-work in-work", "held held", "scheduled scheduled", "ready ready")
		r.jobs(stream.JobFilter{Key: []byte("retrying")}, "retrying retrying", "held held")
		r.jobs(stream.JobFilter{Error: "route"}, "dead dead")
		r.jobs(stream.JobFilter{Offset: new(int64(6))}, "ready ready")
		for _, none := range []stream.JobFilter{
			{Topic: "other"}, {Partition: new(int32(1))}, {Offset: new(int64(-1))}, {Key: []byte{}},
			{ID: "dead", Error: "other"}, {ID: strings.Repeat("i", 1000)},
		} {
			r.jobs(none)
		}

		jobs := r.jobsOf("q")
		for _, bad := range []stream.JobFilter{{}, {ID: ""}, {States: []stream.JobState{0}}} {
			_, err := jobs.Cancel(r.ctx, bad)
			kit.Is(r.t, err, stream.ErrInvalidConfig)
		}
		kit.Is(r.t, r.jobsOf("unknown").Pause(r.ctx), stream.ErrUnknownGroup)
	})
}

func TestJobsOfAReadOnlyEngine(t *testing.T) {
	withEngineRig(t, aboutFiles, 0, func(t *testing.T, r *queueRig) {
		r.jobsInEveryState()
		r.o.ReadOnly = true
		r.powerCut()
		r.get("retrying", "retrying retrying after 1")
		_, err := r.jobsOf("q").RunNow(r.ctx, stream.JobFilter{All: true})
		kit.Is(r.t, err, stream.ErrReadOnly)
	})
}

func TestCancelInEveryState(t *testing.T) {
	withQueueRig(t, 0, func(t *testing.T, r *queueRig) {
		q, inWork := r.jobsInEveryState()
		r.cancel(stream.JobFilter{All: true}, 6)
		r.cancel(stream.JobFilter{All: true}, 0)
		kit.Is(r.t, q.Renew(r.ctx, inWork), stream.ErrJobCancelled)
		r.powerCut()
		r.receiveWithin(2*time.Hour, r.queue(stream.QueueConfig{PerKey: 1}), 0, "")
		r.jobs(stream.JobFilter{})
	})
}

// Cancel ends a handler's context. The next job of its key waits until it has returned, and is not cancelled with it.
func TestCancelInterruptsAHandler(t *testing.T) {
	for _, key := range []string{"", "k"} {
		withQueueRig(t, 0, func(t *testing.T, r *queueRig) {
			r.enqueue(key, "0")
			r.enqueue(key, "1")
			events := make(chan string, 9)
			c := stream.QueueConfig{Workers: 1 + len(key), PerKey: 1}
			defer r.run(r.queue(c), func(ctx context.Context, d *stream.Delivery) error {
				_ = sleepWithin(ctx, time.Minute)
				time.Sleep(time.Hour)
				events <- fmt.Sprint(d.Offset, " ", context.Cause(ctx))
				return errors.New("ignored")
			})()
			r.cancel(stream.JobFilter{Offset: new(int64(0))}, 1)
			synctest.Wait()
			kit.Eq(t, "delivered", r.metrics().Delivered, 1)
			r.jobs(stream.JobFilter{Offset: new(int64(0))}) // it is finished, though its handler still runs
			kit.Eq(t, "first", <-events, "0 the job was cancelled")
			kit.Eq(t, "second", <-events, "1 context deadline exceeded")
			synctest.Wait()
			r.jobs(stream.JobFilter{}, "1 retrying")
		})
	}
}

// A job that is cancelled while its attempt is being stored is not delivered.
func TestCancelDuringTheSyncOfAnAttempt(t *testing.T) {
	withRunnelRig(t, aboutFiles, 2, func(t *testing.T, r *queueRig) {
		q := r.queue(stream.QueueConfig{})
		cancelled := make(chan int, 1)
		first := true
		r.sim.OnOp(func(vfs.Op) {
			if first {
				first = false
				go func() {
					n, _ := r.jobsOf("q").Cancel(r.ctx, stream.JobFilter{Offset: new(int64(0))})
					cancelled <- n
				}()
				time.Sleep(time.Millisecond)
			}
		})
		r.receive(q, 1, "1#1")
		kit.Eq(t, "cancelled", <-cancelled, 1)
		r.sim.OnOp(nil)
	})
}

func TestRunNow(t *testing.T) {
	withQueueRig(t, 0, func(t *testing.T, r *queueRig) {
		r.jobsInEveryState()
		r.runNow(stream.JobFilter{States: []stream.JobState{stream.JobHeld}}, 0)
		r.runNow(stream.JobFilter{All: true}, 3)
		r.powerCut()
		r.receive(r.queue(stream.QueueConfig{PerKey: 1}), 0, "dead#1 retrying#2 ready#1 scheduled#1 in-work#2")
	})
}

// A pause lets running jobs finish, and outlasts a restart and NewQueue.
func TestPause(t *testing.T) {
	withQueueRig(t, 2, func(t *testing.T, r *queueRig) {
		q := r.queue(stream.QueueConfig{})
		ds := r.receive(q, 1, "0#1")
		r.ok(r.jobsOf("q").Pause(r.ctx))
		r.ok(q.Accept(r.ctx, ds...))
		r.powerCut()
		q = r.queue(stream.QueueConfig{})
		r.receiveWithin(time.Hour, q, 0, "")
		r.explains("the queue is paused")
		kit.Eq(t, "metric", r.metrics().Paused, true)
		time.AfterFunc(time.Second, func() { rig.Report(t, r.jobsOf("q").Resume(r.ctx)) })
		r.receiveWithin(time.Minute, q, 0, "1#1")
	})
}

// Listings and changes go through more jobs than one step takes, of every kind of storage.
func TestManyJobs(t *testing.T) {
	withQueueRig(t, 0, func(t *testing.T, r *queueRig) {
		n := kit.Size(3000, 100_000)
		records := make([]stream.Record, n)
		for i := range records {
			records[i] = stream.Record{Topic: "jobs", Key: []byte{byte(i % 3)}}
			if i%3 == 1 {
				records[i].Headers = []stream.Header{in(time.Duration(n-i) * time.Hour), stream.JobID(fmt.Sprint(i))}
			}
		}
		kit.Must(r.producer().ProduceAll(r.ctx, records, nil))(t)
		r.queue(stream.QueueConfig{})
		next := int64(0)
		for job, err := range r.jobsOf("q").List(r.ctx, stream.JobFilter{}) {
			r.ok(err)
			kit.Eq(t, "offset", job.Offset, next)
			next++
		}
		kit.Eq(t, "listed", next, int64(n))

		r.cancel(stream.JobFilter{Key: []byte{2}}, n/3)
		r.runNow(stream.JobFilter{All: true}, (n+1)/3)
		r.powerCut()
		r.counts(int64(n-n/3), 0, 0, 0)
		r.cancel(stream.JobFilter{All: true}, n-n/3)
		kit.Eq(t, "floor", kit.Must(r.client().Admin().Groups(r.ctx, "q"))(t)[0].Offsets[rig.Jobs0].Offset, int64(n))
	})
}

// Whichever of a queue's keys are lost, a repair brings back every open job, with its due time and its id.
func TestJobsWithLostKeys(t *testing.T) {
	for _, lost := range [][2]string{{"\x0b", "\x0b\xff\xff\xff\xff\xff"}, {"\x09", "\x0b\xff\xff\xff\xff\xff"}} {
		rig.WithMetaFixture(t, func(f *rig.MetaFixture) {
			r := &queueRig{t: f.T, ctx: f.Context(), eng: f.Eng}
			rig.Create(f, f.Eng, "jobs", 1)
			r.enqueue("", "scheduled", stream.JobID("x"), in(time.Hour))
			r.enqueue("", "accepted")
			q := r.queue(stream.QueueConfig{})
			r.ok(q.Accept(r.ctx, r.receive(q, 0, "accepted#1")...))
			f.Lose(lost[0], lost[1])
			f.Open()
			r.eng = f.Eng
			q = r.queue(stream.QueueConfig{})
			r.receive(q, 0, "")
			kit.Eq(f, "queues", f.SkipCorrupt().Queues, true)
			r.receive(q, 0, "accepted#1")
			r.get("x", "scheduled scheduled after 0")
		})
	}
}

func TestBackupKeepsJobs(t *testing.T) {
	withEngineRig(t, aboutFiles, 0, func(t *testing.T, r *queueRig) {
		r.jobsInEveryState()
		r.jobs(stream.JobFilter{ID: "dead"}, "dead dead")
		time.Sleep(time.Second)
		r.ok(r.eng.Backup(r.ctx, "/backup"))
		r.ok(r.eng.Close())
		r.eng = kit.Must(stream.Open("/backup", &r.o))(t)
		r.jobs(stream.JobFilter{}, "dead dead", "retrying retrying", "in-work ready", "held held", "scheduled scheduled",
			"ready ready")
		r.get("finished", "finished finished after 1")
	})
}
