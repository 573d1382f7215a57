package queue_test

import (
	"context"
	"strconv"
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/internal/test/rig"
	"github.com/runnelmq/runnel/stream"
)

// withUnreadReplacement runs a test on a closed queue that knows the job "old", and has not read the record "new" that
// replaces it. Both have the id "doc".
func withUnreadReplacement(t *testing.T, test func(t *testing.T, r *queueRig, jobs *stream.Jobs)) {
	withQueueRig(t, 0, func(t *testing.T, r *queueRig) {
		r.ok(r.queue(stream.QueueConfig{}).Close(r.ctx))
		r.ticket("old", stream.JobID("doc"))
		r.enqueue("", "new", stream.JobID("doc"), stream.Replace(0))
		test(t, r, r.jobsOf("q"))
	})
}

func TestCallsByIDSeeAnUnreadReplacement(t *testing.T) {
	withUnreadReplacement(t, func(t *testing.T, r *queueRig, jobs *stream.Jobs) {
		kit.Eq(t, "job", string(kit.Must(jobs.Get(r.ctx, "doc"))(t).Value), "new")
	})
	withUnreadReplacement(t, func(t *testing.T, r *queueRig, _ *stream.Jobs) {
		r.cancel(stream.JobFilter{ID: "doc"}, 1)
		r.receive(r.queue(stream.QueueConfig{}), 0, "")
	})
	withUnreadReplacement(t, func(t *testing.T, r *queueRig, jobs *stream.Jobs) {
		kit.Must(jobs.Reschedule(r.ctx, stream.JobFilter{ID: "doc"}, time.Now().Add(time.Hour)))(t)
		r.receive(r.queue(stream.QueueConfig{}), 0, "")
	})
	withUnreadReplacement(t, func(t *testing.T, r *queueRig, jobs *stream.Jobs) {
		r.ok(jobs.Signal(r.ctx, "doc", "go", []byte("yes")))
		r.saved(r.take(r.queue(stream.QueueConfig{}), "new#1"), kafka.SignalPrefix+"go", "yes")
	})
}

// The open transaction keeps the queue from reading the replacement by itself, as a backlog would.
func TestNextRoundYieldsToAnUnreadReplacement(t *testing.T) {
	withQueueRig(t, 0, func(t *testing.T, r *queueRig) {
		r.enqueue("", "old", stream.JobID("poll"))
		q := r.queue(stream.QueueConfig{})
		old := r.take(q, "old#1")
		tx := kit.Must(rig.NewProducer(t, r.direct(), stream.ProducerConfig{TransactionalID: "other"}).Begin(r.ctx))(t)
		kit.Must(tx.ProduceSync(r.ctx, new(jobRecord("other", in(time.Hour)))))(t)
		r.enqueue("", "new", stream.JobID("poll"), stream.Replace(0))

		open := 10 * time.Second
		if r.differs(seesPastTxns) {
			open = time.Second / 2 // Finish waits a second for the transaction
		}
		time.AfterFunc(open, func() { rig.Report(t, tx.Commit(r.ctx)) })
		kit.Is(r.t, old.Finish(r.ctx, nil, jobRecord("old again", stream.JobID("poll"))), stream.ErrLeaseLost)
		time.Sleep(open)
		r.receive(q, 0, "") // the attempt that it replaces continues
		r.ok(q.Accept(r.ctx, old))
		r.take(q, "new#1")
	})
}

// A next round has its id before the queue has read it. The open transaction keeps the queue from that, as a backlog would.
func TestUnreadNextRoundBlocksItsID(t *testing.T) {
	withJobTopics(t, "behind a transaction", 0, func(r *queueRig, config stream.QueueConfig) {
		if r.differs(seesPastTxns) {
			return
		}
		q := r.queue(config)
		r.store(jobAt(more0, "first", "x"))
		first := r.take(q, "first#1")
		tx := kit.Must(rig.NewProducer(r.t, r.direct(), stream.ProducerConfig{TransactionalID: "other"}).Begin(r.ctx))(r.t)
		kit.Must(tx.ProduceSync(r.ctx, new(jobRecord("other", in(time.Hour)))))(r.t)
		r.ok(first.Finish(r.ctx, nil, jobAt(rig.Jobs0, "second", "x")))

		ticket := kit.Must(r.jobsOf("q").Enqueue(r.ctx, r.producer(), new(jobAt(more0, "repeat", "x"))))(r.t)
		kit.Eq(r.t, "duplicate", ticket.Duplicate, true)
		kit.Eq(r.t, "topic of the ticket's job", ticket.Topic, "jobs")
		r.ok(tx.Commit(r.ctx))
		r.take(q, "second#1")
	})
}

// A replacement has its id once Enqueue has returned, even if the queue has not read it.
func TestUnreadReplacementBlocksItsID(t *testing.T) {
	withJobTopics(t, "behind a backlog", 0, func(r *queueRig, config stream.QueueConfig) {
		r.ok(r.queue(config).Close(r.ctx))
		var backlog []stream.Record
		for i := range 5000 {
			backlog = append(backlog, jobAt(rig.Jobs0, "other", strconv.Itoa(i)))
		}
		r.store(backlog...)
		r.ticket("new", stream.JobID("x"), stream.Replace(0))

		ticket := kit.Must(r.jobsOf("q").Enqueue(r.ctx, r.producer(), new(jobAt(more0, "repeat", "x"))))(r.t)
		kit.Eq(r.t, "duplicate", ticket.Duplicate, true)
		kit.Eq(r.t, "topic of the ticket's job", ticket.Topic, "jobs")
	})
}

// Whichever lookup comes first, a closed queue shows each id as one job.
func TestFirstLookupShowsEachIDOnce(t *testing.T) {
	kit.Slow(t)
	const ids = 5000 // more than counts and pages read of any backlog
	listed := func(r *queueRig, f stream.JobFilter) (n int) {
		for _, err := range r.jobsOf("q").List(r.ctx, f) {
			r.ok(err)
			n++
		}
		return n
	}
	counted := func(r *queueRig) int { return int(kit.Must(r.admin().Groups(r.ctx, "q"))(r.t)[0].Queue.Ready) }
	replace := []stream.Header{stream.Replace(0)}
	for name, c := range map[string]struct {
		repeatIn stream.TopicPartition
		headers  []stream.Header
		lookup   func(r *queueRig) int
		want     int
	}{
		"list":      {more0, replace, func(r *queueRig) int { return listed(r, stream.JobFilter{}) }, ids},
		"one topic": {rig.Jobs0, replace, func(r *queueRig) int { return listed(r, stream.JobFilter{Topic: "more"}) }, 0},
		"one id": {rig.Jobs0, replace, func(r *queueRig) int {
			return listed(r, stream.JobFilter{Topic: "more", ID: "7", States: []stream.JobState{stream.JobReady}})
		}, 0},
		"counts":     {more0, replace, counted, ids},
		"duplicates": {more0, nil, counted, ids},
		"cancel": {more0, replace, func(r *queueRig) int {
			return kit.Must(r.jobsOf("q").Cancel(r.ctx, stream.JobFilter{All: true}))(r.t)
		}, ids},
		"page": {more0, replace, func(r *queueRig) int {
			jobs, _, err := r.jobsOf("q").Page(r.ctx, stream.JobReady, "", 1)
			r.ok(err)
			return int(jobs[0].Offset)
		}, ids},
	} {
		if kit.PlainForm() && name != "list" && name != "duplicates" {
			continue
		}
		withJobTopics(t, name, 0, func(r *queueRig, config stream.QueueConfig) {
			r.ok(r.queue(config).Close(r.ctx))
			var firsts, repeats []stream.Record
			for i := range ids {
				firsts = append(firsts, jobAt(more0, "first", strconv.Itoa(i)))
				repeats = append(repeats, jobAt(c.repeatIn, "repeat", strconv.Itoa(i), c.headers...))
			}
			r.store(firsts...)
			r.store(repeats...)
			kit.Eq(r.t, "result", c.lookup(r), c.want)
		})
	}
}

// A lookup in a closed queue orders the replacements of two partitions as opening the queue does.
func TestLookupKeepsTheOrderOfReplacements(t *testing.T) {
	withJobTopics(t, "closed", 0, func(r *queueRig, config stream.QueueConfig) {
		r.ok(r.queue(config).Close(r.ctx))
		r.store(jobAt(more0, "older", "x", stream.Replace(0)))
		time.Sleep(time.Second)
		r.store(jobAt(rig.Jobs0, "newer", "x", stream.Replace(0)))
		kit.Eq(r.t, "job", string(kit.Must(r.jobsOf("q").Get(r.ctx, "x"))(r.t).Value), "newer")
	})
}

// interruptingContext calls fn when it is asked for its error once more than skipped. A lookup asks before it takes the queue's lock.
type interruptingContext struct {
	context.Context
	skipped int
	fn      func()
}

func (c *interruptingContext) Err() error {
	if c.skipped--; c.skipped == -1 {
		c.fn()
	}
	return c.Context.Err()
}

// An id has an open job at each moment at which one round can follow another, also if that is in an earlier partition.
func TestGetFindsARoundWheneverTheLastOneEnds(t *testing.T) {
	withEngineRig(t, aboutTheEngine, 0, func(t *testing.T, r *queueRig) {
		rig.Create(t, r.direct(), "more", 1)
		q := r.queue(stream.QueueConfig{Topics: []string{"jobs", "more"}})
		for moment, isInterrupted := 0, true; isInterrupted; moment++ {
			r.store(jobAt(more0, "first", "x"))
			first := r.take(q, "first#1")
			ctx := &interruptingContext{r.ctx, moment, func() { r.ok(first.Finish(r.ctx, nil, jobAt(rig.Jobs0, "second", "x"))) }}
			if job, err := r.jobsOf("q").Get(ctx, "x"); err != nil || job.State == stream.JobFinished {
				t.Errorf("moment %d: the job is %v, with the error %v", moment, job.State, err)
			}
			isInterrupted = ctx.skipped < 0
			r.cancel(stream.JobFilter{ID: "x"}, 1)
		}
	})
}

// Get returns the later of two jobs that have ended in one millisecond, also if they are in different partitions.
func TestGetOrdersTheEndsOfOneMillisecond(t *testing.T) {
	finish := func(r *queueRig, d *stream.Delivery, next ...stream.Record) { r.ok(d.Finish(r.ctx, nil, next...)) }
	second := jobAt(rig.Jobs0, "second", "x")
	for name, c := range map[string]struct {
		run  func(r *queueRig, q stream.Queue, first *stream.Delivery)
		want string
	}{
		"next round dies": {func(r *queueRig, q stream.Queue, first *stream.Delivery) {
			finish(r, first, second)
			r.ok(q.Reject(r.ctx, nil, r.take(q, "second#1")))
		}, "second dead after 1"},
		"new job dies": {func(r *queueRig, q stream.Queue, first *stream.Delivery) {
			time.Sleep(time.Second)
			finish(r, first)
			r.store(second)
			r.ok(q.Reject(r.ctx, nil, r.take(q, "second#1")))
		}, "second dead after 1"},
		"new job succeeds": {func(r *queueRig, q stream.Queue, first *stream.Delivery) {
			time.Sleep(time.Second)
			r.ok(q.Reject(r.ctx, nil, first))
			r.store(second)
			finish(r, r.take(q, "second#1"))
		}, "second finished after 1"},
		"replacement succeeds": {func(r *queueRig, q stream.Queue, first *stream.Delivery) {
			r.ok(q.Reject(r.ctx, nil, first))
			r.store(jobAt(rig.Jobs0, "second", "x", stream.Replace(0)))
			finish(r, r.take(q, "second#1"))
		}, "second finished after 1"},
	} {
		withJobTopics(t, name, 0, func(r *queueRig, config stream.QueueConfig) {
			config.KeepFinished = time.Hour
			q := r.queue(config)
			r.store(jobAt(more0, "first", "x", stream.Replace(0)))
			c.run(r, q, r.take(q, "first#1"))
			r.get("x", c.want)
		})
	}
}
