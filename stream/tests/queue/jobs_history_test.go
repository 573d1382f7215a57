package queue_test

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/internal/test/rig"
	"github.com/runnelmq/runnel/stream"
)

func TestHistoryListsWhatHasEndedAndBlocksNoID(t *testing.T) {
	withQueueRig(t, 0, func(t *testing.T, r *queueRig) {
		q := r.queue(withHistory)
		for _, value := range []string{"first", "second"} {
			r.enqueue("", value, stream.JobID("reindex"), stream.Header{Key: stream.HeaderKind, Value: []byte("index")})
			d := r.take(q, value+"#1")
			time.Sleep(time.Second)
			r.ok(d.Finish(r.ctx, []byte("of "+value)))
		}
		time.Sleep(time.Minute)
		r.enqueue("", "plain")
		r.cancel(stream.JobFilter{All: true}, 1)
		r.powerCut()

		r.finished("plain cancelled", "second accepted of second", "first accepted of first")
		r.jobs(stream.JobFilter{ID: "reindex"}, "second finished", "first finished")
		r.jobs(stream.JobFilter{States: []stream.JobState{stream.JobFinished}, Kind: "index"}, "second finished", "first finished")
		r.jobs(stream.JobFilter{States: []stream.JobState{stream.JobFinished}, Offset: new(int64(0))}, "first finished")
		r.jobs(stream.JobFilter{})
		job := kit.Must(r.jobsOf("q").Get(r.ctx, "reindex"))(t)
		kit.Eq(t, "job", fmt.Sprintf("%s %d %v", job.Result, job.Attempts, job.Ended.Sub(job.Started)), "of second 1 1s")

		time.Sleep(time.Hour - time.Second)
		r.finished("plain cancelled")
		_, err := r.jobsOf("q").Get(r.ctx, "reindex")
		kit.Is(r.t, err, stream.ErrUnknownJob)
	})
}

func TestPagesOfTheHistory(t *testing.T) {
	withQueueRig(t, 0, func(t *testing.T, r *queueRig) {
		rig.Create(t, r.direct(), "more", 3)
		config := withHistory
		config.Topics = []string{"more"}
		r.queue(config)
		for round := range 4 {
			for partition := range int32(3) {
				r.fill(rig.TP("more", partition), 0, 70)
			}
			r.cancel(stream.JobFilter{All: true}, 210)
			time.Sleep(time.Duration(round%2) * time.Second)
		}

		seen := map[string]bool{}
		var ends []time.Time
		for from, isFirst := "", true; from != "" || isFirst; isFirst = false {
			jobs, next, err := r.jobsOf("q").Page(r.ctx, stream.JobFinished, from, 33)
			r.ok(err)
			for _, job := range jobs {
				seen[fmt.Sprint(job.Partition, job.Offset)] = true
				ends = append(ends, job.Ended)
			}
			from = next
		}
		kit.Eq(t, "jobs", []int{len(seen), len(ends)}, []int{840, 840})
		kit.Eq(t, "newest first", slices.IsSortedFunc(ends, func(a, b time.Time) int { return b.Compare(a) }), true)
	})
}

func TestDeleteFinishedWaitsForTheHistory(t *testing.T) {
	withRunnelRig(t, removesRecords, 0, func(t *testing.T, r *queueRig) {
		r.ok(r.eng.Admin().CreateTopic(r.ctx, "gc", stream.TopicConfig{Partitions: 1, DeleteFinished: true}))
		r.fill(rig.TP("gc", 0), 0, 2)
		q := r.queue(stream.QueueConfig{Topics: []string{"gc"}, KeepFinished: time.Hour})
		r.ok(q.Accept(r.ctx, r.receive(q, 0, "0#1 1#1")...))
		start := func() int64 {
			return kit.Must(r.eng.Admin().StartOffsets(r.ctx, rig.TP("gc", 0)))(t)[rig.TP("gc", 0)].Offset
		}

		time.Sleep(59 * time.Minute)
		r.finished("1 accepted", "0 accepted")
		r.explains("keeps the finished jobs of its history")
		kit.Eq(t, "log start", start(), 0)
		time.Sleep(10 * time.Minute)
		kit.Eq(t, "log start", start(), 2)
	})
}

// wait starts a call of Wait, and returns a function that describes its result, or says that it still waits.
func (r *queueRig) wait(call func(*stream.Jobs) (stream.Job, error)) func() string {
	result := make(chan string, 1)
	jobs := r.jobsOf("q")
	go func() {
		job, err := call(jobs)
		text := fmt.Sprintf("%s %v %s", job.Value, job.Outcome, job.Result)
		for _, known := range []error{stream.ErrJobCancelled, stream.ErrUnknownJob, stream.ErrClosed} {
			if errors.Is(err, known) {
				text, err = known.Error(), nil
			}
		}
		rig.Report(r.t, err)
		result <- text
	}()
	synctest.Wait()
	return func() string {
		synctest.Wait()
		select {
		case text := <-result:
			return text
		default:
			return "waits"
		}
	}
}

func (r *queueRig) waitID(id string) func() string {
	return r.wait(func(j *stream.Jobs) (stream.Job, error) { return j.Wait(context.Background(), id) })
}

func (r *queueRig) waitFor(ticket stream.Ticket) func() string {
	return r.wait(func(j *stream.Jobs) (stream.Job, error) { return j.WaitFor(context.Background(), ticket) })
}

func (r *queueRig) ticket(value string, headers ...stream.Header) stream.Ticket {
	r.t.Helper()
	return kit.Must(r.jobsOf("q").Enqueue(r.ctx, r.producer(), new(jobRecord(value, headers...))))(r.t)
}

func TestWait(t *testing.T) {
	for _, keep := range []time.Duration{0, time.Hour} {
		withQueueRig(t, 0, func(t *testing.T, r *queueRig) {
			if keep == 0 {
				r.keepFinishedRecords()
			}
			q := r.queue(stream.QueueConfig{KeepFinished: keep})
			plain := r.ticket("plain")
			original := r.ticket("old", stream.JobID("a"), in(time.Hour))
			duplicate := r.ticket("repeat", stream.JobID("a"))
			original.Duplicate = true
			kit.Eq(t, "ticket", duplicate, original)
			r.ticket("dies", stream.JobID("b"))
			r.ticket("cancelled", stream.JobID("c"))
			never := r.ticket("never", in(time.Hour))
			waits := []func() string{r.waitFor(plain), r.waitFor(duplicate), r.waitID("a"), r.waitID("b"), r.waitID("c")}
			closed := r.waitFor(never)
			kit.Eq(t, "ticket", r.ticket("new", stream.JobID("a"), stream.Replace(0)).Duplicate, false)

			ds := r.receive(q, 0, "plain#1 dies#1 cancelled#1 new#1")
			kit.Eq(t, "before its end", waits[1](), "waits")
			r.ok(ds[0].Finish(r.ctx, []byte("1")))
			r.ok(q.Reject(r.ctx, nil, ds[1]))
			r.cancel(stream.JobFilter{ID: "c"}, 1)
			r.ok(ds[3].Finish(r.ctx, []byte("2"), jobRecord("next", in(time.Hour))))
			want := []string{"plain accepted 1", "new accepted 2", "new accepted 2", "dies died ", stream.ErrJobCancelled.Error()}
			for i, wait := range waits {
				kit.Eq(t, "result", wait(), want[i])
			}

			if keep == 0 {
				want[0], want[1], want[2] = "unknown job", "unknown job", "unknown job"
			}
			waits = []func() string{r.waitFor(plain), r.waitFor(duplicate), r.waitID("a"), r.waitID("b"), r.waitID("c")}
			for i, wait := range waits {
				kit.Eq(t, "late result", wait(), want[i])
			}
			kit.Eq(t, "unknown id", r.waitID("z")(), "unknown job")
			r.restart()
			kit.Eq(t, "at Close", closed(), stream.ErrClosed.Error())
		})
	}
}

func TestReplaceDebouncesUpToItsLimit(t *testing.T) {
	withQueueRig(t, 0, func(t *testing.T, r *queueRig) {
		began := time.Now()
		var runs []string
		r.run(r.queue(stream.QueueConfig{DedupWindow: time.Hour}), func(_ context.Context, d *stream.Delivery) error {
			runs = append(runs, fmt.Sprintf("%s at %v", d.Value, time.Since(began).Round(time.Second)))
			return nil
		})
		for i := range 10 {
			r.enqueue("", fmt.Sprint(i), stream.JobID("doc"), stream.Replace(15*time.Second), in(10*time.Second))
			time.Sleep(4 * time.Second)
		}
		kit.Advance(time.Minute)
		kit.Eq(t, "runs", runs, []string{"6 at 25s", "9 at 46s"})
		kit.Eq(t, "replaced", r.metrics().Replaced, 8)
	})
}

func TestReplacedJobInWorkGoesOnAndDoesNotOverlap(t *testing.T) {
	withQueueRig(t, 0, func(t *testing.T, r *queueRig) {
		q := r.queue(stream.QueueConfig{PerKey: 1, KeepFinished: time.Hour})
		r.enqueue("key", "old", stream.JobID("doc"))
		old := r.take(q, "old#1")
		r.enqueue("key", "new", stream.JobID("doc"), stream.Replace(0))
		r.receive(q, 0, "")
		r.ok(q.Renew(r.ctx, old))
		kit.Is(r.t, old.Finish(r.ctx, nil, jobRecord("next")), stream.ErrLeaseLost)
		r.ok(q.Reject(r.ctx, nil, old))
		r.take(q, "new#1")
		r.finished("old replaced")
	})
}

// The first job is due when the queue opens, and its replacement lies behind more than the queue reads at a time.
func TestReplaceBehindABacklog(t *testing.T) {
	withQueueRig(t, 0, func(t *testing.T, r *queueRig) {
		records := []stream.Record{jobRecord("old", stream.JobID("doc"), stream.Replace(0), in(time.Second))}
		for i := range 10_000 {
			records = append(records, jobRecord("other", stream.JobID(fmt.Sprint(i)), in(time.Hour)))
		}
		records = append(records, jobRecord("new", stream.JobID("doc"), stream.Replace(0), in(time.Second)))
		kit.Must(r.producer().ProduceAll(r.ctx, records, nil))(t)
		time.Sleep(time.Minute)
		r.receive(r.queue(stream.QueueConfig{}), 1, "new#1")
	})
}

func TestBadReplaceHeaderReplacesNothing(t *testing.T) {
	withQueueRig(t, 0, func(t *testing.T, r *queueRig) {
		r.enqueue("", "old", stream.JobID("doc"))
		r.enqueue("", "bad", stream.JobID("doc"), stream.Header{Key: stream.HeaderReplace, Value: []byte("soon")})
		r.receive(r.queue(stream.QueueConfig{}), 0, "old#1")
		r.dead(`bad#0 the header runnel.replace is "soon", and not a number of milliseconds`)
	})
}

func TestReschedule(t *testing.T) {
	withQueueRig(t, 3, func(t *testing.T, r *queueRig) {
		q := r.queue(stream.QueueConfig{PerKey: 1})
		ds := r.receive(q, 2, "0#1 1#1")
		r.ok(q.Release(r.ctx, time.Hour, ds[0]))
		r.enqueue("key", "ready")
		r.enqueue("key", "held")
		r.enqueue("", "scheduled", in(time.Hour))
		due := time.Now().Add(time.Minute)
		moved := kit.Must(r.jobsOf("q").Reschedule(r.ctx, stream.JobFilter{All: true}, due))(t)
		kit.Eq(t, "moved", moved, 5)
		r.powerCut()

		q = r.queue(stream.QueueConfig{PerKey: 1})
		r.ok(q.Accept(r.ctx, r.take(q, "1#2")))
		r.receiveWithin(time.Until(due)-time.Second, q, 0, "")
		r.receiveWithin(2*time.Second, q, 0, "0#2 2#1 ready#1 scheduled#1")
	})
}

func TestMetricsByKind(t *testing.T) {
	withQueueRig(t, 1, func(t *testing.T, r *queueRig) {
		q := r.queue(stream.QueueConfig{})
		for _, kind := range []string{"mail", "mail", "mail", "\xff"} {
			r.enqueue("", "k", stream.Header{Key: stream.HeaderKind, Value: []byte(kind)})
		}
		ds := r.receive(q, 0, "0#1 k#1 k#1 k#1 k#1")
		r.ok(errors.Join(q.Accept(r.ctx, ds[0], ds[1]), q.Release(r.ctx, time.Hour, ds[2]), q.Reject(r.ctx, nil, ds[3])))
		kinds := r.allMetrics().JobKinds["q"]
		m := kinds["mail"]
		kit.Eq(t, "mail", []int64{m.Delivered, m.Accepted, m.Released, m.Died, m.RunTimes.Count()}, []int64{3, 1, 1, 1, 3})
		kit.Eq(t, "kinds", []int64{int64(len(kinds)), kinds["(other)"].Delivered}, []int64{2, 1})
	})
}
