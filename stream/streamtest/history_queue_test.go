package streamtest_test

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/streamtest"
)

// finishAll runs the queue until it has caught up, and closes it.
func (f *fixture) finishAll(c stream.Client, config stream.QueueConfig, fn func(*stream.Delivery) error) {
	f.Helper()
	q := f.openQueue(c, config)
	stop := f.work(q, fn)
	streamtest.WaitCaughtUp(f, c, "q")
	stop()
	f.ok(q.Close(f.ctx))
}

// What the queue's rules allow raises no alarm, also if a crash comes before the check.
func TestHistoryKnowsTheRulesOfAQueue(t *testing.T) {
	kit.Slow(t)
	plain, inOrder := stream.QueueConfig{}, stream.QueueConfig{PerKey: 1, Workers: 4}
	second := stream.Offsets{in0: {Offset: 1}}
	for name, program := range map[string]func(f *fixture, c stream.Client){
		"a job is not due": func(f *fixture, c stream.Client) {
			streamtest.ProduceRecords(f, c, "in", jobRecord("", "later", dueIn(time.Hour)))
			f.finishAll(c, plain, accept)
		},
		"a job is due after later ones of its key": func(f *fixture, c stream.Client) {
			streamtest.ProduceRecords(f, c, "in", jobRecord("ann", "later", dueIn(time.Hour)), jobRecord("ann", "now"))
			f.finishAll(c, inOrder, accept)
			time.Sleep(time.Hour)
			f.finishAll(c, inOrder, accept)
		},
		"a job is a duplicate": func(f *fixture, c stream.Client) {
			streamtest.ProduceRecords(f, c, "in", jobRecord("", "c", stream.JobID("1")), jobRecord("", "d", stream.JobID("1")))
			f.finishAll(c, stream.QueueConfig{DedupWindow: time.Hour}, accept)
		},
		"jobs are cancelled": func(f *fixture, c stream.Client) {
			f.openQueue(c, plain)
			kit.Must(f.eng.Jobs("q").Cancel(f.ctx, stream.JobFilter{All: true}))(f)
		},
		"RunNow starts a job early": func(f *fixture, c stream.Client) {
			streamtest.ProduceRecords(f, c, "in", jobRecord("", "later", dueIn(time.Hour)))
			f.finishAll(c, plain, accept)
			kit.Must(f.eng.Jobs("q").RunNow(f.ctx, stream.JobFilter{All: true}))(f)
			f.finishAll(c, plain, accept)
		},
		"a dead job comes back": func(f *fixture, c stream.Client) {
			f.finishAll(c, inOrder, func(*stream.Delivery) error { return stream.Reject(nil) })
			kit.Must(f.eng.Jobs("q").RunNow(f.ctx, stream.JobFilter{All: true}))(f)
			f.finishAll(c, inOrder, accept)
		},
		"jobs snooze": func(f *fixture, c stream.Client) {
			open := time.Now().Add(time.Hour)
			f.finishAll(c, stream.QueueConfig{PerKey: 1, Workers: 4, MaxAttempts: 1}, func(*stream.Delivery) error {
				if time.Now().Before(open) {
					return stream.Snooze(20 * time.Minute)
				}
				return nil
			})
		},
		"handlers overrun": func(f *fixture, c stream.Client) {
			f.finishAll(c, stream.QueueConfig{PerKey: 1, Workers: 4, MaxRunTime: time.Second}, func(*stream.Delivery) error {
				time.Sleep(time.Minute)
				return nil
			})
		},
		"SetOffsets goes back": func(f *fixture, c stream.Client) {
			f.finishAll(c, inOrder, accept)
			f.ok(c.Admin().SetOffsets(f.ctx, "q", stream.Offsets{in0: {}}))
			f.finishAll(c, inOrder, accept)
		},
		"SetOffsets goes forward": func(f *fixture, c stream.Client) {
			f.ok(f.openQueue(c, plain).Close(f.ctx))
			f.ok(c.Admin().SetOffsets(f.ctx, "q", second))
			f.finishAll(c, plain, accept)
		},
		"ResetOffsets goes forward": func(f *fixture, c stream.Client) {
			f.ok(f.openQueue(c, plain).Close(f.ctx))
			kit.Must(c.Admin().ResetOffsets(f.ctx, "q", stream.ToEnd(), in0))(f)
		},
		"DeleteOffsets removes a topic": func(f *fixture, c stream.Client) {
			streamtest.Produce(f, c, "out", "c")
			f.ok(f.openQueue(c, stream.QueueConfig{Topics: []string{"out"}}).Close(f.ctx))
			f.ok(c.Admin().DeleteOffsets(f.ctx, "q", stream.TopicPartition{Topic: "out"}))
			f.finishAll(c, plain, accept)
		},
		"a group becomes the queue": func(f *fixture, c stream.Client) {
			f.ok(f.eng.Admin().SetOffsets(f.ctx, "q", second))
			f.finishAll(c, stream.QueueConfig{FromGroup: "q"}, accept)
		},
		"DeleteFinished leaves gaps": func(f *fixture, c stream.Client) {
			f.ok(c.Admin().AlterTopic(f.ctx, "in", map[string]string{"runnel.delete.finished": "true"}))
			streamtest.ProduceRecords(f, c, "in",
				jobRecord("", "later", dueIn(1000*time.Hour)), jobRecord("", strings.Repeat("x", 500_000)), jobRecord("", "c"))
			f.finishAll(c, plain, accept)
			time.Sleep(10 * time.Minute)
			f.holds("in", "later")
		},
	} {
		t.Run(name, func(t *testing.T) {
			virtually(t, func(f *fixture) {
				var h streamtest.History
				c := h.Wrap(f.eng)
				streamtest.ProduceRecords(f, c, "in", jobRecord("bob", "a"), jobRecord("bob", "b"))
				program(f, c)
				f.ok(h.Check(f.ctx, c, streamtest.AtLeastOnce("q")))
				f.ok(h.Check(f.ctx, streamtest.Restart(f, f.eng), streamtest.AtLeastOnce("q")))
			})
		})
	}
}

// AtLeastOnce excuses neither a job that is due, nor more finished ones than the queue has cancelled.
func TestHistoryMissesJobs(t *testing.T) {
	virtually(t, func(f *fixture) {
		var h streamtest.History
		c := h.Wrap(f.eng)
		streamtest.ProduceRecords(f, c, "in", jobRecord("", "later", dueIn(time.Hour)), jobRecord("", "cancelled", stream.JobID("1")))
		f.ok(f.openQueue(c, stream.QueueConfig{}).Close(f.ctx))
		kit.Must(f.eng.Jobs("q").Cancel(f.ctx, stream.JobFilter{ID: "1"}))(f)
		f.ok(h.Check(f.ctx, c, streamtest.AtLeastOnce("q")))

		time.Sleep(time.Hour)
		requireFinding(f.T, h.Check(f.ctx, c, streamtest.AtLeastOnce("q")), `never got record "later"`)
		f.ok(f.eng.Admin().SetOffsets(f.ctx, "q", stream.Offsets{in0: {Offset: 2}})) // behind History's back
		requireFinding(f.T, h.Check(f.ctx, c, streamtest.AtLeastOnce("q")), "never got")
	})
}

// unrulyEngine has queues that deliver these records at once, whatever the rules say.
type unrulyEngine struct {
	stream.Client
	deliver []stream.Record
}

func (e unrulyEngine) NewQueue(ctx context.Context, c stream.QueueConfig) (stream.Queue, error) {
	q, err := e.Client.NewQueue(ctx, c)
	return unrulyQueue{q, e.deliver}, err
}

type unrulyQueue struct {
	stream.Queue
	deliver []stream.Record
}

// Run begins a handler each minute, and gives it a second.
func (q unrulyQueue) Run(ctx context.Context, fn func(context.Context, *stream.Delivery) error) error {
	for _, r := range q.deliver {
		go fn(ctx, &stream.Delivery{Record: r, Attempt: 1, Deadline: time.Now().Add(time.Second)})
		time.Sleep(time.Minute)
	}
	return nil
}

// History reports a queue that breaks a due time or PerKey, or takes a job from a handler that overruns.
func TestHistoryCatchesAnUnrulyQueue(t *testing.T) {
	for want, c := range map[string]struct {
		offsets []int
		runTime time.Duration
	}{
		"which is due only in 1h0m0s":                 {[]int{2}, 0},
		"after offset 1, and PerKey is 1":             {[]int{1, 0}, 0},
		"while offset 0 was in work, and PerKey is 1": {[]int{0, 1}, 90 * time.Second},
		"to a second worker":                          {[]int{0, 0}, 90 * time.Second},
	} {
		t.Run(want, func(t *testing.T) {
			virtually(t, func(f *fixture) {
				streamtest.ProduceRecords(f, f.eng, "in", jobRecord("ann", "a"), jobRecord("ann", "b"), jobRecord("", "c", dueIn(time.Hour)))
				log := streamtest.ReadAll(f, f.eng, "in")
				unruly := unrulyEngine{Client: f.eng}
				for _, offset := range c.offsets {
					unruly.deliver = append(unruly.deliver, log[offset])
				}
				var h streamtest.History
				q := f.openQueue(h.Wrap(unruly), stream.QueueConfig{PerKey: 1})
				f.ok(q.Run(f.ctx, func(context.Context, *stream.Delivery) error {
					time.Sleep(c.runTime)
					return nil
				}))
				time.Sleep(c.runTime)
				requireFinding(f.T, h.Check(f.ctx, f.eng), want)
			})
		})
	}
}

// A service that uses the queue's rules passes Torture, and has done each job that it has not cancelled.
func TestTortureOfAJobService(t *testing.T) {
	const jobs, cancelled, nextYear = 8, 3, 5
	type database struct{ done [jobs]bool }
	type trial = streamtest.Trial[database]
	enqueue := func(t *trial, c stream.Client) error {
		p, err := c.NewProducer(t.Context(), stream.ProducerConfig{})
		for i := 0; i < jobs && err == nil; i++ {
			delay := map[int]time.Duration{1: 10 * time.Second, cancelled: time.Minute, nextYear: 9000 * time.Hour}[i]
			r := jobRecord(fmt.Sprint(i%2), "", stream.JobID(fmt.Sprint(i)))
			r.Value = []byte{byte(i)}
			if delay > 0 {
				r.Headers = append(r.Headers, dueIn(delay))
			}
			_, err = p.ProduceAll(t.Context(), []stream.Record{r, r}, nil)
		}
		if err == nil {
			_, err = t.Engine().Jobs("q").Cancel(t.Context(), stream.JobFilter{ID: fmt.Sprint(cancelled)})
		}
		return err
	}

	streamtest.Torture(t, kit.Rounds(8, 300), func(t *trial, c stream.Client) error {
		q, err := c.NewQueue(t.Context(), stream.QueueConfig{
			Group: "q", Topics: []string{"in"}, Workers: 3, PerKey: 1, DedupWindow: time.Hour, MaxRunTime: time.Second,
		})
		if err != nil {
			return err
		}
		t.Go(func() error { return enqueue(t, c) })
		open := time.Now().Add(5 * time.Second)
		return q.Run(t.Context(), func(_ context.Context, d *stream.Delivery) error {
			switch i := d.Value[0]; {
			case i == 0 && time.Now().Before(open):
				return stream.Snooze(3 * time.Second)
			case i == 2 && d.Attempt == 1:
				return stream.RetryAfter(time.Second, errors.New("busy"))
			case i == 4:
				time.Sleep(2 * time.Second) // longer than MaxRunTime
			}
			return t.Do(func(db *database) { db.done[d.Value[0]] = true })
		})
	}, func(t *trial, _ stream.Client, db *database) {
		t.Resume()
		t.Expect(streamtest.AtLeastOnce("q"))
		for i, done := range db.done {
			if done != (i != cancelled && i != nextYear) {
				t.Errorf("job %d: done is %v", i, done)
			}
		}
	}, withAnyTopic)
}
