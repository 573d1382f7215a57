package elected_test

import (
	"bytes"
	"context"
	"encoding/binary"
	"errors"
	"math/rand/v2"
	"strconv"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/runnelmq/runnel/internal/client"
	"github.com/runnelmq/runnel/internal/internals"
	"github.com/runnelmq/runnel/internal/storage/vfs"
	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
)

const keyProduce, keyFetch = 0, 1

func hasKey(request []byte, key uint16) bool { return binary.BigEndian.Uint16(request[4:]) == key }

func TestKilledKeeper(t *testing.T) {
	withRig(t, func(r *rig) {
		first, second := r.open(plain), r.open(plain)
		kit.Eq(r, "the keeper stays", r.keeper.Load() == first, true)
		p := kit.Must(second.NewProducer(r.ctx, stream.ProducerConfig{}))(r)
		kit.Must(second.jobs.Enqueue(r.ctx, p, new(job("running"))))(r)
		running := second.receive("running#1")
		time.Sleep(6 * time.Second)

		first.kill()
		killed := time.Now()
		kit.Must(second.jobs.Enqueue(r.ctx, p, &stream.Record{Topic: "jobs"}))(r)
		kit.Eq(r, "enqueueing goes on", time.Since(killed) < time.Second, true)
		second.accept("#1")
		kit.Eq(r, "within the session timeout and a heartbeat", time.Since(killed) < 12*time.Second, true)
		r.ok(second.queue.Accept(r.ctx, running...))
		second.wantJobs()
	})
}

// However long the successor reads, the jobs of a third instance do not pause.
func TestKeeperServesUntilItsSuccessorHasRead(t *testing.T) {
	withRig(t, func(r *rig) {
		first, worker, youngest := r.open(plain), r.open(plain), r.open(plain)
		readAt := time.Now().Add(8 * time.Second)
		youngest.watch(func(request []byte) {
			if left := time.Until(readAt); hasKey(request, keyFetch) && left > 0 {
				time.Sleep(left)
			}
		})
		closed := make(chan error, 1)
		go func() { closed <- first.Close() }()
		for i := range 20 {
			time.Sleep(510 * time.Millisecond)
			began := time.Now()
			r.produce(job(strconv.Itoa(i)))
			worker.accept(strconv.Itoa(i) + "#1")
			kit.Eq(r, "without a pause", time.Since(began) < time.Second, true)
		}
		kit.Eq(r, "it has closed, for the youngest", len(closed) == 1 && r.keeper.Load() == youngest, true)
		r.ok(<-closed)
	})
}

// K2
func TestReplacedKeeperAnswersNothing(t *testing.T) {
	withRig(t, func(r *rig) {
		config := stream.QueueConfig{Lease: time.Hour}
		first, second := r.open(config), r.open(config)
		r.produce(job("a"))
		thawed := make(chan struct{})
		first.watch(func([]byte) { <-thawed })
		second.accept("a#1")
		time.AfterFunc(time.Second, func() { close(thawed) })
		first.receive("")
		r.produce(job("b"))
		first.accept("b#1")
	})
}

// A keeper whose state topic takes no record gives out no job and writes no dead letter, though all else works.
func TestNothingLeavesBeforeTheState(t *testing.T) {
	withRig(t, func(r *rig) {
		config := stream.QueueConfig{DeadLetter: "out"}
		first, second := r.open(config), r.open(config)
		r.produce(job("dies"))
		dies := second.receive("dies#1")
		first.watch(func(request []byte) {
			if hasKey(request, keyProduce) && bytes.Contains(request, []byte(stateTopic)) {
				time.Sleep(5 * time.Second)
				first.kill()
			}
		})
		r.produce(job("a"))
		ctx, cancel := context.WithTimeout(r.ctx, 3*time.Second)
		defer cancel()
		go second.queue.Reject(ctx, nil, dies...)
		_, err := second.queue.Receive(ctx, 1)
		kit.Says(r, err, context.DeadlineExceeded, "")
		kit.Eq(r, "dead letters", len(r.read("out")), 0)
		second.receive("a#1")
	})
}

// The keeper dies before each of its requests for a step with a child, and for a Finish. All records count once (G14).
func TestKillAtEveryRequestOfATransaction(t *testing.T) {
	kit.Slow(t)
	step := int64(kit.Size(4, 1))
	for at, wasKilled := 1+int64(kit.Seed(t)%uint64(step)), true; wasKilled && !t.Failed(); at += step {
		withRig(t, func(r *rig) {
			first, second := r.open(plain), r.open(plain)
			r.produce(job("parent"))
			d := second.receive("parent#1")[0]
			began := time.Now()
			var requests atomic.Int64
			first.watch(func(request []byte) {
				if !hasKey(request, keyFetch) && requests.Add(1) == at {
					first.kill()
				}
			})
			r.ok(d.Save(r.ctx, "step", []byte("done"), job("child", stream.Child("c"))))
			child, _, err := d.Child("c")
			r.ok(err)
			kit.Eq(r, "outcome of the child", child.Outcome, 0)
			r.ok(second.receive("child#1")[0].Finish(r.ctx, []byte("result"), stream.Record{Topic: "out"}))
			first.onRequest.Store(nil)
			kit.Eq(r, "no transaction is left to its timeout", time.Since(began) < 20*time.Second, true)
			wasKilled = requests.Load() >= at

			second.wantJobs("parent in-work")
			time.Sleep(time.Second)
			child, _, err = d.Child("c")
			r.ok(err)
			kit.Eq(r, "result of the child", string(child.Result), "result")
			kit.Eq(r, "records", []int{len(r.read("jobs")), len(r.read("out"))}, []int{2, 1})
		})
	}
}

// The keeper dies before each of its requests for a cancel and the undos that follow. Each is enqueued once, and in order (G28).
func TestKillAtEveryRequestOfAnEnding(t *testing.T) {
	step := int64(kit.Size(8, 1))
	for at, wasKilled := 1+int64(kit.Seed(t)%uint64(step)), true; wasKilled && !t.Failed(); at += step {
		withRig(t, func(r *rig) {
			first, second := r.open(plain), r.open(plain)
			r.produce(job("saga"))
			d := second.receive("saga#1")[0]
			undos := []stream.Record{job("a"), job("b")}
			r.ok(internals.SaveNote(r.ctx, d, client.Note{Name: "undo:both", Position: 1, IsUndo: true}, undos))
			r.ok(second.queue.Reject(r.ctx, nil, d))
			var requests atomic.Int64
			first.watch(func(request []byte) {
				if !hasKey(request, keyFetch) && requests.Add(1) == at {
					first.kill()
				}
			})
			_, err := second.jobs.Cancel(r.ctx, stream.JobFilter{ID: "saga"})
			if errors.Is(err, stream.ErrOutcomeUnknown) {
				_, err = second.jobs.Cancel(r.ctx, stream.JobFilter{ID: "saga"})
			}
			r.ok(err)
			for _, want := range []string{"a", "b"} {
				undo := kit.Must(second.queue.Receive(r.ctx, 0))(r)
				kit.Eq(r, "undos", []string{undo[0].ID, undo[len(undo)-1].ID}, []string{want, want})
				r.ok(undo[0].Finish(r.ctx, nil))
			}
			first.onRequest.Store(nil)
			wasKilled = requests.Load() >= at

			time.Sleep(time.Second)
			second.wantJobs()
			kit.Eq(r, "records", len(r.read("jobs")), 3)
		})
	}
}

// All jobs wait behind the transaction of a keeper that has died, if no other instance takes over.
func TestTransactionsHaveAShortTimeout(t *testing.T) {
	withRig(t, func(r *rig) {
		in := r.open(plain)
		r.produce(job("a"))
		r.ok(in.receive("a#1")[0].Finish(r.ctx, nil, stream.Record{Topic: "out"}))
		txns := kit.Must(r.kafka.Admin().Transactions(r.ctx))(r)
		kit.Eq(r, "timeout", txns[0].Timeout.Round(time.Second), 10*time.Second)
	})
}

func TestTransactionsAfterAFailure(t *testing.T) {
	withRig(t, func(r *rig) {
		in := r.open(plain)
		r.produce(job("a"))
		d := in.receive("a#1")[0]
		out := stream.Record{Topic: "out"}
		kit.Says(r, d.Finish(r.ctx, nil, out, stream.Record{Topic: "missing"}), stream.ErrUnknownTopic, "missing")
		r.ok(d.Save(r.ctx, "step", nil, out))
		kit.Must(r.kafka.NewProducer(r.ctx, stream.ProducerConfig{TransactionalID: "_runnel.q.records"}))(r) // as a late keeper does
		r.ok(d.Finish(r.ctx, nil, out))
		kit.Eq(r, "records", len(r.read("out")), 2)
	})
}

// Kafka does this when the last keeper's producer closes late.
func TestTransactionThatTheClusterAborts(t *testing.T) {
	withRig(t, func(r *rig) {
		in := r.open(plain)
		r.produce(job("a"))
		d := in.receive("a#1")[0]
		in.watch(func(request []byte) {
			out := stream.TopicPartition{Topic: "out"}
			if open, _ := r.kafka.Admin().Producers(r.ctx, out); len(open) > 0 && bytes.Contains(request, []byte("_runnel.q.records")) {
				in.onRequest.Store(nil)
				r.ok(r.kafka.Admin().AbortTransaction(r.ctx, out, open[0].ProducerID))
			}
		})
		r.ok(d.Finish(r.ctx, nil, stream.Record{Topic: "out"}))
		kit.Eq(r, "once, after the abort", len(r.read("out")) == 1 && in.onRequest.Load() == nil, true)
	})
}

// With a single instance, such a job always takes the keeper with it.
func TestJobThatKillsKeepers(t *testing.T) {
	withRig(t, func(r *rig) {
		r.produce(job("poison"), job("other"))
		for range 4 {
			in := r.open(stream.QueueConfig{Workers: 2, MaxAttempts: 2, Lease: 3 * time.Second, DrainTimeout: time.Second})
			ctx, stop := context.WithTimeout(r.ctx, 20*time.Second)
			go in.queue.Run(ctx, func(_ context.Context, d *stream.Delivery) error {
				if d.ID == "poison" {
					in.kill()
					stop()
				}
				time.Sleep(time.Second)
				return stream.Snooze(time.Hour)
			})
			<-ctx.Done()
			stop()
			_ = in.Close()
		}
		r.connect().wantJobs("poison dead", "other retrying")
	})
}

// K4
func TestFinishedJobsLeaveTheState(t *testing.T) {
	withRig(t, func(r *rig) {
		r.tuning.RewriteBytes = 4 << 10
		in := r.open(plain)
		r.produce(job("later", nextYear()), job("secret"), job("dead"))
		taken := in.receive("secret#1 dead#1")
		r.ok(errors.Join(in.queue.Accept(r.ctx, taken[0]), in.queue.Reject(r.ctx, nil, taken[1])))
		for range 100 {
			r.produce(stream.Record{Topic: "jobs", Value: make([]byte, 10_000)})
			in.accept("#1")
		}
		synctest.Wait()
		r.ok(in.Close())
		size := 0
		for _, record := range r.read(stateTopic) {
			size += len(record.Value)
		}
		kit.Eq(r, strconv.Itoa(size)+" bytes are few", size < 150_000, true)
		r.cut("jobs")
		r.connect().wantJobs("later scheduled", "dead dead")
	})
}

func TestCacheThatFails(t *testing.T) {
	withRig(t, func(r *rig) {
		disk := vfs.NewSim(1)
		r.tuning.FS = disk
		first := r.open(plain)
		r.tuning.FS = nil
		second := r.open(plain)
		disk.Halt(vfs.ErrNoSpace)
		for range 8 {
			r.produce(stream.Record{Topic: "jobs", Value: make([]byte, 900_000)})
			first.accept("#1")
		}
		kit.Eq(r, "the other has taken over", r.keeper.Load() == second, true)
		kit.Contains(r, r.log.String(), "cache")

		r.tuning.FS = disk
		kit.Says(r, r.connect().tryOpen(plain), vfs.ErrNoSpace, "set Options.CacheDir to a writable directory")
	})
}

func TestBacklogThatExceedsTheCache(t *testing.T) {
	kit.LongOnly(t, "it fills a disk")
	withRig(t, func(r *rig) {
		const jobs = 300
		random := rand.NewChaCha8([32]byte{})
		for range jobs {
			value := make([]byte, 500_000)
			kit.Must(random.Read(value))(r)
			r.produce(stream.Record{Topic: "jobs", Value: value})
		}
		disk := vfs.NewSim(1)
		disk.SetFree(120 << 20)
		r.tuning.FS = disk
		in := r.open(plain)
		_, err := in.jobs.Get(r.ctx, "a")
		kit.Says(r, err, stream.ErrTimeout, "CacheDir")
		for range jobs {
			r.ok(in.queue.Accept(r.ctx, kit.Must(in.queue.Receive(r.ctx, 1))(r)...))
		}
		in.wantJobs()
	})
}

func TestCachesAreRemoved(t *testing.T) {
	withRig(t, func(r *rig) {
		disk := vfs.NewSim(1)
		r.tuning.FS = disk
		first := r.open(plain)
		r.ok(disk.Mkdir("/cache/of-the-user"))
		r.ok(disk.Mkdir("/cache/of-the-user/engine"))
		r.ok(r.open(plain).Close())
		kit.Eq(r, "beside a keeper", len(kit.Must(disk.List("/cache"))(r)), 2)
		image := disk.Crash()
		r.ok(first.Close())

		r.tuning.FS = image
		r.ok(r.open(plain).Close())
		kit.Eq(r, "after a kill", len(kit.Must(image.List("/cache"))(r)), 1)
	})
}
