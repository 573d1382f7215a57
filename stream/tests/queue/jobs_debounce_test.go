package queue_test

import (
	"context"
	"errors"
	"fmt"
	"strconv"
	"sync/atomic"
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/streamtest"
)

// debounce enqueues what the guide does, with shorter times.
func (r *queueRig) debounce(key, value string) {
	record := jobRecord(value, stream.JobID("x"), in(3*time.Second), stream.Replace(10*time.Second))
	record.Key = []byte(key)
	kit.Must(r.jobsOf("q").Enqueue(r.ctx, r.producer(), &record))(r.t)
}

// Each edit would put the job at the end of a line that never gets shorter (G25).
func TestDebouncedJobRunsBehindAStandingBacklog(t *testing.T) {
	kit.Slow(t)
	for name, c := range map[string]struct {
		perKey int
		keyOf  func(n int) string
	}{
		"fresh jobs":      {0, strconv.Itoa},
		"due jobs":        {0, strconv.Itoa},
		"other keys":      {1, strconv.Itoa},
		"jobs of its key": {1, func(int) string { return "key" }},
	} {
		t.Run(name, func(t *testing.T) {
			withQueueRig(t, 0, func(t *testing.T, r *queueRig) {
				q := r.queue(stream.QueueConfig{PerKey: c.perKey})
				add := func(n int) {
					if name == "due jobs" {
						r.enqueue(c.keyOf(n), "other", in(time.Millisecond))
					} else {
						r.enqueue(c.keyOf(n), "other")
					}
				}
				const backlog = 20
				for n := range backlog {
					add(n)
				}

				runs := 0
				for n := backlog; n < backlog+80; n++ {
					add(n)
					r.debounce("key", fmt.Sprint("edit ", n))
					time.Sleep(time.Second)
					d := kit.Must(q.Receive(r.ctx, 1))(t)[0]
					r.ok(q.Accept(r.ctx, d))
					if d.ID == "x" {
						kit.Eq(t, "version", string(d.Value), fmt.Sprint("edit ", n))
						runs++
					}
				}
				if runs < 2 || runs > 6 { // each waits for 13 s, and at most for the backlog
					t.Fatalf("it has run %d times in 80 s", runs)
				}
			})
		})
	}
}

// (G25)
func TestDebouncedJobFinishesUnderSteadyEdits(t *testing.T) {
	for _, pause := range []time.Duration{time.Second, 4 * time.Second} {
		withQueueRig(t, 0, func(t *testing.T, r *queueRig) {
			q := r.queue(stream.QueueConfig{Workers: 4, KeepFinished: time.Hour})
			var finished atomic.Int64
			var lastEnd, lastValue atomic.Value
			streamtest.Go(t, func(ctx context.Context) error {
				return q.Run(ctx, func(ctx context.Context, d *stream.Delivery) error {
					began := time.Now()
					time.Sleep(5500 * time.Millisecond)
					if d.Finish(ctx, d.Value) != nil {
						return nil
					}
					if end, ok := lastEnd.Swap(time.Now()).(time.Time); ok && began.Before(end) {
						t.Errorf("%s has begun before the end of the job that it has replaced", d.Value)
					}
					lastValue.Store(string(d.Value))
					finished.Add(1)
					return nil
				})
			})

			edits := int(time.Minute / pause)
			for n := range edits {
				r.debounce("key", fmt.Sprint(n))
				time.Sleep(pause)
			}
			if n := finished.Load(); n < 2 {
				t.Fatalf("it has finished %d times in a minute", n)
			}
			time.Sleep(time.Minute)
			kit.Eq(t, "last version", lastValue.Load().(string), fmt.Sprint(edits-1))
			kit.Eq(t, "accepted", r.metrics().Accepted, finished.Load())
		})
	}
}

// takeOverdue returns a job that has been replaced in work, after its limit had run out.
func (r *queueRig) takeOverdue(q stream.Queue) (d *stream.Delivery, wait func() string) {
	r.debounce("key", "old")
	wait = r.waitID("x")
	time.Sleep(15 * time.Second)
	d = r.take(q, "old#1")
	r.debounce("key", "new")
	r.receiveWithin(5*time.Second, q, 0, "")
	return d, wait
}

func TestOverdueJobHasNoNextRound(t *testing.T) {
	withQueueRig(t, 0, func(t *testing.T, r *queueRig) {
		q := r.queue(stream.QueueConfig{KeepFinished: time.Hour})
		d, wait := r.takeOverdue(q)
		r.ok(d.Finish(r.ctx, []byte("done"), jobRecord("round", stream.JobID("x")), jobRecord("mail")))
		kit.Eq(t, "result", wait(), "old accepted done")
		time.Sleep(2 * time.Second)
		r.jobs(stream.JobFilter{}, "new ready", "mail ready")
	})
}

func TestOverdueJobThatFailsIsReplaced(t *testing.T) {
	withQueueRig(t, 0, func(t *testing.T, r *queueRig) {
		q := r.queue(stream.QueueConfig{KeepFinished: time.Hour})
		d, wait := r.takeOverdue(q)
		r.ok(q.Release(r.ctx, 0, d))
		r.ok(q.Accept(r.ctx, r.receiveWithin(2*time.Second, q, 0, "new#1")...))
		kit.Eq(t, "result", wait(), "new accepted ")
	})
}

func TestCancelReachesAnOverdueJob(t *testing.T) {
	withQueueRig(t, 0, func(t *testing.T, r *queueRig) {
		d, _ := r.takeOverdue(r.queue(stream.QueueConfig{}))
		r.cancel(stream.JobFilter{ID: "x"}, 1)
		kit.Eq(t, "Finish has failed", errors.Is(d.Finish(r.ctx, nil, jobRecord("mail")), stream.ErrLeaseLost), true)
		r.jobs(stream.JobFilter{})
	})
}

// A replacement frees the slot of the job that it replaces. A job that the queue reads together with both must get that slot.
func TestReplacementPassesOnTheSlotWithinABatch(t *testing.T) {
	withQueueRig(t, 0, func(t *testing.T, r *queueRig) {
		q := r.queue(stream.QueueConfig{PerKey: 1})
		records := []stream.Record{
			jobRecord("old", stream.JobID("doc")), jobRecord("plain"), jobRecord("new", stream.JobID("doc"), stream.Replace(0), in(time.Hour)),
		}
		for i := range records {
			records[i].Key = []byte("key")
		}
		kit.Must(r.producer().ProduceAll(r.ctx, records, nil))(t)
		r.take(q, "plain#1")
	})
}

// So does a job that has lost its record. With more such jobs than a round drops, the queue may notice that when the id comes again.
func TestRemovedJobPassesOnTheSlotWithinABatch(t *testing.T) {
	withRunnelRig(t, removesRecords, 0, func(t *testing.T, r *queueRig) {
		q := r.queue(stream.QueueConfig{PerKey: 1})
		var earlier []stream.Record
		for i := range 3000 {
			earlier = append(earlier, jobRecord("later", stream.JobID(fmt.Sprint(i)), in(time.Hour)))
		}
		kit.Must(r.producer().ProduceAll(r.ctx, earlier, nil))(t)
		r.enqueue("key", "old", stream.JobID("doc"))
		kit.Must(r.jobsOf("q").Get(r.ctx, "doc"))(t)
		r.ok(r.admin().DeleteRecords(r.ctx, map[stream.TopicPartition]int64{{Topic: "jobs"}: -1}))

		records := []stream.Record{jobRecord("plain"), jobRecord("new", stream.JobID("doc"), in(time.Hour))}
		for i := range records {
			records[i].Key = []byte("key")
		}
		kit.Must(r.producer().ProduceAll(r.ctx, records, nil))(t)
		r.receiveWithin(time.Minute, q, 0, "plain#1")
	})
}
