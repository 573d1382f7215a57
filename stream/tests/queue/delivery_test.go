package queue_test

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/runnelmq/runnel/internal/internals"
	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/storage/vfs"
	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/internal/test/rig"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/streamtest"
)

var withHistory = stream.QueueConfig{KeepFinished: time.Hour}

func jobRecord(value string, headers ...stream.Header) stream.Record {
	return stream.Record{Topic: "jobs", Value: []byte(value), Headers: headers}
}

// take returns the only job that can start.
func (r *queueRig) take(q stream.Queue, want string) *stream.Delivery {
	r.t.Helper()
	return r.receive(q, 0, want)[0]
}

// finished checks the history, each job written as "value outcome result".
func (r *queueRig) finished(want ...string) {
	r.t.Helper()
	var got []string
	for job, err := range r.jobsOf("q").List(r.ctx, stream.JobFilter{States: []stream.JobState{stream.JobFinished}}) {
		kit.Check(r.t, err)
		got = append(got, strings.TrimSpace(fmt.Sprintf("%s %v %s", job.Value, job.Outcome, job.Result)))
	}
	kit.Eq(r.t, "history", got, want)
}

// saved checks a note; "-" stands for none.
func (r *queueRig) saved(d *stream.Delivery, name, want string) {
	r.t.Helper()
	value, ok, err := d.Saved(name)
	kit.Check(r.t, err)
	if !ok {
		value = []byte("-")
	}
	kit.Eq(r.t, "note "+name, string(value), want)
}

// A power cut right after the call finds only the transaction, and none of its effects on the queue.
func TestFinishIsAllOrNothing(t *testing.T) {
	for _, cut := range []bool{false, true} {
		withQueueRig(t, 0, func(t *testing.T, r *queueRig) {
			r.enqueue("", "a", stream.JobID("a"), stream.Header{Key: "traceparent", Value: []byte("trace")})
			q := r.queue(withHistory)
			d := r.take(q, "a#1")
			r.ok(d.Finish(r.ctx, []byte("done"), jobRecord("b"), jobRecord("c")))
			kit.Is(r.t, d.Finish(r.ctx, nil), stream.ErrLeaseLost)
			if cut {
				r.powerCut()
				r.enqueue("", "again", stream.JobID("a"))
				q = r.queue(withHistory)
			} else {
				r.enqueue("", "again", stream.JobID("a"))
			}

			next := r.receive(q, 0, "b#1 c#1 again#1")
			kit.Eq(t, "headers", fmt.Sprintf("%s", next[0].Headers), "[{traceparent trace}]")
			r.finished("a accepted done")
		})
	}
}

// All jobs behind the records of a Finish wait while its transaction is open.
func TestTransactionOfFinishHasAShortTimeout(t *testing.T) {
	withRunnelRig(t, aboutFiles, 1, func(t *testing.T, r *queueRig) {
		r.ok(r.take(r.queue(withHistory), "0#1").Finish(r.ctx, nil, jobRecord("next")))
		txns := kit.Must(r.eng.Admin().Transactions(r.ctx))(t)
		kit.Eq(t, "timeout", txns[0].Timeout, 10*time.Second)
	})
}

func TestFinishTakesOneSync(t *testing.T) {
	withRunnelRig(t, aboutFiles, 2, func(t *testing.T, r *queueRig) {
		rig.Create(t, r.eng, "state", 1)
		ds := r.receive(r.queue(withHistory), 0, "0#1 1#1")
		r.ok(ds[0].Finish(r.ctx, nil, stream.Record{Topic: "state"}))
		time.Sleep(time.Minute / 4)
		var syncs atomic.Int64
		r.sim.OnOp(func(op vfs.Op) {
			if op.Kind == vfs.OpSync {
				syncs.Add(1)
			}
		})
		r.ok(ds[1].Finish(r.ctx, nil, stream.Record{Topic: "state"}))
		kit.Eq(t, "syncs", syncs.Load(), 1)
	})
}

func TestFinishWithABadRecordLeavesTheOthersAlone(t *testing.T) {
	withQueueRig(t, 8, func(t *testing.T, r *queueRig) {
		q := r.queue(withHistory)
		ds := r.receive(q, 0, "0#1 1#1 2#1 3#1 4#1 5#1 6#1 7#1")
		errs := make([]error, len(ds))
		var all sync.WaitGroup
		for i, d := range ds {
			next := []stream.Record{jobRecord("next")}
			if i == 5 {
				next = append(next, stream.Record{Topic: "missing"})
			}
			all.Go(func() { errs[i] = d.Finish(r.ctx, nil, next...) })
		}
		all.Wait()

		kit.Is(r.t, errs[5], stream.ErrUnknownTopic)
		errs[5] = nil
		kit.Eq(t, "errors", errs, make([]error, 8))
		r.receive(q, 0, strings.TrimSpace(strings.Repeat("next#1 ", 7)))
		r.ok(q.Release(r.ctx, 0, ds[5]))
		r.receive(q, 0, "5#2")
	})
}

func TestJobEnqueuesItsNextRoundUnderItsOwnID(t *testing.T) {
	withQueueRig(t, 0, func(t *testing.T, r *queueRig) {
		config := stream.QueueConfig{DedupWindow: time.Hour, KeepFinished: time.Hour}
		r.enqueue("", "0", stream.JobID("poll"))
		for round := range 3 {
			d := r.take(r.queue(config), fmt.Sprint(round, "#1"))
			r.ok(d.Finish(r.ctx, nil, jobRecord(fmt.Sprint(round+1), stream.JobID("poll"))))
			r.powerCut()
		}
		r.finished("2 accepted", "1 accepted", "0 accepted")
	})
}

func TestLimitsOfResultsAndNotes(t *testing.T) {
	kit.Slow(t)
	withQueueRig(t, 0, func(t *testing.T, r *queueRig) {
		r.enqueue("", "a", stream.JobID("a"))
		d := r.take(r.queue(stream.QueueConfig{Lease: time.Hour}), "a#1")
		large := make([]byte, stream.MaxJobValue+1)
		for _, next := range [][]stream.Record{nil, {jobRecord("next")}} {
			kit.Is(r.t, d.Finish(r.ctx, large, next...), stream.ErrRecordTooLarge)
			kit.Is(r.t, d.Save(r.ctx, "n", large, next...), stream.ErrRecordTooLarge)
			kit.Is(r.t, d.Save(r.ctx, "", nil, next...), stream.ErrInvalidRecord)
			kit.Is(r.t, d.Save(r.ctx, kafka.SignalPrefix+"n", nil, next...), stream.ErrInvalidRecord)
		}
		kit.Is(r.t, r.jobsOf("q").Signal(r.ctx, "a", "n", large), stream.ErrRecordTooLarge)

		fits := stream.MaxJobNoteBytes/stream.MaxJobValue - 1
		for i := range fits {
			r.ok(d.Save(r.ctx, fmt.Sprint(i), large[1:]))
		}
		kit.Is(r.t, d.Save(r.ctx, "more", large[1:]), stream.ErrRecordTooLarge)
		kit.Is(r.t, d.Save(r.ctx, "more", large[1:], jobRecord("next")), stream.ErrRecordTooLarge)
		r.ok(d.Save(r.ctx, "0", nil))
		r.ok(d.Save(r.ctx, "more", large[1:]))
		r.jobs(stream.JobFilter{}, "a in-work")
		r.ok(d.Finish(r.ctx, large[1:]))

		var foreign stream.Delivery
		kit.Is(r.t, foreign.Finish(r.ctx, nil), stream.ErrUnsupported)
		kit.Is(r.t, foreign.Save(r.ctx, "n", nil), stream.ErrUnsupported)
	})
}

func TestNotesOutlastCrashesAndDeath(t *testing.T) {
	withQueueRig(t, 3, func(t *testing.T, r *queueRig) {
		q := r.queue(withHistory)
		ds := r.receive(q, 0, "0#1 1#1 2#1")
		r.ok(q.Accept(r.ctx, ds[0], ds[2]))
		r.ok(ds[1].Save(r.ctx, "charge", []byte("first")))
		r.ok(ds[1].Save(r.ctx, "mail", []byte("second"), jobRecord("next", in(time.Hour))))
		r.powerCut()

		q = r.queue(withHistory)
		r.take(q, "1#2")
		r.ok(q.Close(r.ctx)) // returns the job
		q = r.queue(withHistory)
		r.ok(q.Reject(r.ctx, nil, r.take(q, "1#2")))
		r.runNow(stream.JobFilter{States: []stream.JobState{stream.JobDead}}, 1)
		d := r.take(q, "1#1")
		r.saved(d, "charge", "first")
		r.saved(d, "mail", "second")
		r.saved(d, "other", "-")
		r.jobs(stream.JobFilter{}, "1 in-work", "next scheduled")

		job := stream.Job{Record: d.Record}
		kit.Eq(t, "notes", len(kit.Must(internals.NotesOf(r.ctx, r.jobsOf("q"), job))(t)), 2)
		r.ok(d.Finish(r.ctx, nil))
		kit.Eq(t, "notes", len(kit.Must(internals.NotesOf(r.ctx, r.jobsOf("q"), job))(t)), 0)
	})
}

func TestSuspendedJobFreesItsSlotAndIsWokenByASignal(t *testing.T) {
	withQueueRig(t, 0, func(t *testing.T, r *queueRig) {
		r.enqueue("key", "waits", stream.JobID("w"))
		r.enqueue("key", "other")
		var runs []string
		handler := func(_ context.Context, d *stream.Delivery) error {
			answer, ok, err := d.Saved(kafka.SignalPrefix + "approval")
			runs = append(runs, fmt.Sprintf("%s#%d %s", d.Value, d.Attempt, answer))
			if !ok && err == nil && d.ID == "w" {
				return stream.Suspend(time.Time{})
			}
			return err
		}
		config := stream.QueueConfig{PerKey: 1, MaxAttempts: 1}
		r.run(r.queue(config), handler)
		time.Sleep(time.Minute)
		job := kit.Must(r.jobsOf("q").Get(r.ctx, "w"))(t)
		kit.Eq(t, "job", fmt.Sprint(job.State, job.Suspended, job.Due.IsZero()), "scheduled true true")
		kit.Eq(t, "next due", r.metrics().NextDue, time.Time{})

		r.powerCut()
		r.ok(r.jobsOf("q").Signal(r.ctx, "w", "approval", []byte("yes")))
		kit.Is(r.t, r.jobsOf("q").Signal(r.ctx, "w", "approval", []byte("no")), stream.ErrSignalRefused)
		r.powerCut()
		r.run(r.queue(config), handler)
		kit.Eq(t, "runs", runs, []string{"waits#1 ", "other#1 ", "waits#1 yes"})
		kit.Is(r.t, r.jobsOf("q").Signal(r.ctx, "w", "approval", nil), stream.ErrUnknownJob)
	})
}

func TestSignalVoidsTheSuspendOfARunningJob(t *testing.T) {
	withQueueRig(t, 0, func(t *testing.T, r *queueRig) {
		r.enqueue("", "a", stream.JobID("a"))
		began := time.Now()
		var starts []time.Duration
		r.run(r.queue(stream.QueueConfig{}), func(ctx context.Context, d *stream.Delivery) error {
			starts = append(starts, time.Since(began).Round(time.Second))
			if len(starts) == 3 {
				return nil
			}
			rig.Report(t, r.jobsOf("q").Signal(ctx, "a", "once", nil))
			return stream.Suspend(d.Now().Add(time.Minute))
		})
		kit.Advance(2 * time.Minute)
		kit.Eq(t, "starts", starts, []time.Duration{0, 0, time.Minute})
	})
}

// children checks those of a job, each written as "name outcome result error".
func (r *queueRig) children(d *stream.Delivery, want ...string) {
	r.t.Helper()
	synctest.Wait()
	var got []string
	for c, err := range internals.ChildrenOf(r.ctx, r.jobsOf("q"), stream.Job{Record: d.Record}) {
		kit.Check(r.t, err)
		got = append(got, strings.TrimSpace(fmt.Sprintf("%s %v %s%s", c.Name, c.Outcome, c.Result, c.Error)))
	}
	kit.Eq(r.t, "children", got, want)
}

func TestEveryEndOfAChildReachesItsParent(t *testing.T) {
	withQueueRig(t, 1, func(t *testing.T, r *queueRig) {
		rig.Create(t, r.direct(), "more", 1)
		config := stream.QueueConfig{Topics: []string{"jobs", "more"}, Prioritize: true}
		r.enqueue("", "taken", stream.JobID("taken"), in(time.Hour))
		parent := r.take(r.queue(config), "0#1")
		r.ok(parent.Save(r.ctx, "spawned", nil,
			jobRecord("a", stream.Child("a")), jobRecord("b", stream.Child("b")),
			jobRecord("c", stream.Child("c"), stream.JobID("c"), in(time.Hour)),
			jobRecord("d", stream.Child("d"), stream.JobID("d"), in(time.Hour)),
			jobRecord("e", stream.Child("e"), stream.JobID("taken")),
			stream.Record{Topic: "more", Headers: []stream.Header{stream.Child("f")}},
		))
		kit.Is(r.t, parent.Save(r.ctx, "again", nil, jobRecord("a", stream.Child("a"))), stream.ErrInvalidRecord)
		r.powerCut()
		if r.differs(removesRecords) {
			r.ok(r.admin().DeleteTopic(r.ctx, "more"))
		} else {
			r.ok(r.admin().DeleteRecords(r.ctx, map[stream.TopicPartition]int64{rig.TP("more", 0): 1}))
		}

		q := r.queue(config)
		ds := r.receive(q, 0, "0#2 a#1 b#1")
		if r.cluster != nil {
			_, _, err := ds[0].Child("f") // a child in a deleted topic is open until its parent asks
			r.ok(err)
		}
		r.children(parent, "a open", "b open", "c open", "d open", "e duplicate", "f removed")
		r.ok(ds[1].Finish(r.ctx, []byte("size")))
		r.ok(q.Reject(r.ctx, fmt.Errorf("broken"), ds[2]))
		r.cancel(stream.JobFilter{ID: "c"}, 1)
		r.enqueue("", "d2", stream.JobID("d"), stream.Replace(0), in(time.Hour))
		ends := []string{"a accepted size", "b died broken", "c cancelled", "d replaced", "e duplicate", "f removed"}
		r.children(parent, ends...)

		// A child that is brought back counts only while its parent is dead.
		r.runNow(stream.JobFilter{States: []stream.JobState{stream.JobDead}}, 1)
		b := r.take(q, "b#1")
		r.ok(q.Reject(r.ctx, nil, ds[0]))
		r.ok(b.Finish(r.ctx, []byte("mended")))
		ends[1] = "b accepted mended"
		r.children(parent, ends...)
	})
}

func TestLastChildWakesItsParent(t *testing.T) {
	withQueueRig(t, 0, func(t *testing.T, r *queueRig) {
		const children = 500
		r.enqueue("key", "parent", stream.JobID("parent"))
		parentRuns := 0
		r.run(r.queue(stream.QueueConfig{PerKey: 1, Workers: 4}), func(ctx context.Context, d *stream.Delivery) error {
			if d.ID == "" {
				time.Sleep(time.Millisecond)
				return d.Finish(ctx, d.Value)
			}
			if parentRuns++; parentRuns == 2 {
				last, _, err := d.Child(fmt.Sprint(children - 1))
				rig.Report(t, err)
				return d.Finish(ctx, last.Result)
			}
			var records []stream.Record
			for i := range children {
				child := jobRecord(fmt.Sprint(i), stream.Child(fmt.Sprint(i)))
				child.Key = d.Key
				records = append(records, child)
			}
			rig.Report(t, d.Save(ctx, "spawned", nil, records...))
			return stream.Suspend(time.Time{})
		})
		job := kit.Must(r.jobsOf("q").Wait(r.ctx, "parent"))(t)
		kit.Eq(t, "result and runs", fmt.Sprintf("%s %d", job.Result, parentRuns), "499 2")
	})
}

func TestChildInADeletedTopicIsRemoved(t *testing.T) {
	withQueueRig(t, 1, func(t *testing.T, r *queueRig) {
		rig.Create(t, r.direct(), "more", 1)
		rig.Create(t, r.direct(), "foreign", 1)
		parent := r.take(r.queue(stream.QueueConfig{Topics: []string{"jobs", "more"}}), "0#1")
		child := stream.Record{Topic: "foreign", Headers: []stream.Header{stream.Child("c")}}
		kit.Is(r.t, parent.Save(r.ctx, "spawned", nil, child), stream.ErrInvalidConfig)
		child.Topic = "more"
		r.ok(parent.Save(r.ctx, "spawned", nil, child))
		r.ok(r.admin().DeleteTopic(r.ctx, "more"))
		synctest.Wait()
		found, _, err := parent.Child("c")
		r.ok(err)
		kit.Eq(t, "outcome", found.Outcome, stream.JobRemoved)
	})
}

func TestBackupKeepsWhatAWaitingJobNeeds(t *testing.T) {
	withEngineRig(t, aboutFiles, 0, func(t *testing.T, r *queueRig) {
		r.enqueue("", "parent", stream.JobID("parent"))
		parent := r.take(r.queue(withHistory), "parent#1")
		r.ok(r.eng.Jobs("q").Signal(r.ctx, "parent", "go", []byte("yes")))
		r.ok(parent.Save(r.ctx, "spawned", []byte("one"), jobRecord("child", stream.Child("c"))))
		r.ok(r.eng.Backup(r.ctx, "/backup"))
		r.ok(r.eng.Close())
		r.eng = kit.Must(stream.Open("/backup", &r.o))(t)

		ds := r.receive(r.queue(withHistory), 0, "parent#2 child#1")
		r.saved(ds[0], "spawned", "one")
		r.saved(ds[0], kafka.SignalPrefix+"go", "yes")
		r.ok(ds[1].Finish(r.ctx, []byte("size")))
		r.children(ds[0], "c accepted size")
	})
}

// The same job, as a restored engine runs it again, gives its records the same tokens, in any order. No record keeps a copied token.
func TestRecordsOfAJobHaveTokensOfTheirOwn(t *testing.T) {
	withQueueRig(t, 0, func(t *testing.T, r *queueRig) {
		q := r.queue(stream.QueueConfig{})
		tokensOf := func(row string, last ...string) map[string][]string {
			r.enqueue("", "job", stream.Header{Key: "runnel.outbox", Value: []byte(strings.Repeat(row, 26))})
			d := r.take(q, "job#1")
			kit.Eq(t, "headers of a row", len(d.Headers), 1)
			r.ok(d.Save(r.ctx, "step", nil, jobRecord("a"), jobRecord("a")))
			r.ok(d.Save(r.ctx, "step", nil, jobRecord("again", d.Headers...), jobRecord("again", d.Headers...)))
			r.ok(d.Finish(r.ctx, nil, jobRecord(last[0], d.Headers...), jobRecord(last[1], d.Headers...)))
			next := r.receive(q, 0, "a#1 a#1 again#1 again#1 "+last[0]+"#1 "+last[1]+"#1")
			r.ok(q.Accept(r.ctx, next...))
			tokens := map[string][]string{"job": {d.Token()}}
			for _, d := range next {
				kit.Eq(t, "headers that a handler could copy", d.Headers, nil)
				tokens[string(d.Value)] = append(tokens[string(d.Value)], d.Token())
			}
			return tokens
		}
		first, second, other := tokensOf("A", "a", "b"), tokensOf("A", "b", "a"), tokensOf("B", "a", "b")
		all := second["again"]
		for value := range first {
			if value != "again" {
				kit.Eq(t, "tokens of the second run", second[value], first[value])
			}
			all = slices.Concat(all, first[value], other[value])
		}
		kit.Eq(t, "distinct tokens", len(slices.Compact(slices.Sorted(slices.Values(all)))), 2+7+7)
	})
}

// The token counts towards the size of a record, and the error names the limit.
func TestRecordWithoutRoomForItsToken(t *testing.T) {
	withQueueRig(t, 0, func(t *testing.T, r *queueRig) {
		r.ok(r.admin().CreateTopic(r.ctx, "small", stream.TopicConfig{Config: map[string]string{"max.message.bytes": "1000"}}))
		q := r.queue(stream.QueueConfig{})
		r.enqueue("", "job")
		d := r.take(q, "job#1")
		record := stream.Record{Topic: "small", Value: make([]byte, 910)}
		streamtest.ProduceRecords(t, r.direct(), "small", record)
		kit.Says(t, d.Finish(r.ctx, nil, record), stream.ErrRecordTooLarge, "1000")
		record.Value = record.Value[:860]
		r.ok(d.Finish(r.ctx, nil, record))
	})
}
