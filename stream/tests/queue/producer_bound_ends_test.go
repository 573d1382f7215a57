package queue_test

import (
	"errors"
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/test/backendtest"
	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/internal/test/rig"
	"github.com/runnelmq/runnel/stream"
)

// waitAtQueue is a call that waits to write to "urgent", while a job in "jobs" keeps their queue full.
type waitAtQueue struct {
	*queueRig
	q        stream.Queue
	producer stream.Producer
}

// reopen gives the queue other settings.
func (w *waitAtQueue) reopen(c stream.QueueConfig) {
	w.ok(w.q.Close(w.ctx))
	w.queue(c)
}

// A call stops waiting for a queue when that no longer bounds its topic, or when its record could only fail (C9).
func TestWaitForAQueueEnds(t *testing.T) {
	both := []string{"jobs", "urgent"}
	inTxn := stream.ProducerConfig{TransactionalID: "t", TransactionTimeout: 10 * time.Second}
	for name, c := range map[string]struct {
		producer   stream.ProducerConfig
		end        func(w *waitAtQueue)
		want       error
		onlyEngine bool // another client would have to send something to learn of it
	}{
		"bound removed": {end: func(w *waitAtQueue) { w.reopen(stream.QueueConfig{Topics: both}) }},
		"bound raised":  {end: func(w *waitAtQueue) { w.reopen(stream.QueueConfig{Topics: both, MaxOpenJobs: 2}) }},
		"topic left": {end: func(w *waitAtQueue) {
			w.ok(w.q.Close(w.ctx))
			w.ok(w.client().Admin().DeleteOffsets(w.ctx, "q", rig.TP("urgent", 0)))
		}},
		"job cancelled": {end: func(w *waitAtQueue) { kit.Must(w.jobsOf("q").Cancel(w.ctx, stream.JobFilter{All: true}))(w.t) }},
		"keeper killed, job cancelled": {end: func(w *waitAtQueue) {
			if w.kind.IsElected() {
				w.cluster.KillKeeper()
				w.cluster.Start()
				kit.Advance(10 * time.Second)
			}
			kit.Must(w.jobsOf("q").Cancel(w.ctx, stream.JobFilter{All: true}))(w.t)
		}},
		"topic deleted": {
			end: func(w *waitAtQueue) { w.ok(w.client().Admin().DeleteTopic(w.ctx, "urgent")) }, want: stream.ErrUnknownTopic,
		},
		"producer closed":       {end: func(w *waitAtQueue) { w.ok(w.producer.Close(w.ctx)) }, want: stream.ErrClosed},
		"client closed":         {end: func(w *waitAtQueue) { w.restart() }, want: stream.ErrClosed},
		"transaction timed out": {producer: inTxn, end: func(*waitAtQueue) {}, want: stream.ErrTxnAborted},
		"transaction fenced":    {producer: inTxn, end: func(w *waitAtQueue) { w.manual(inTxn) }, want: stream.ErrFenced, onlyEngine: true},
		"name fenced": {
			producer: stream.ProducerConfig{Name: "n"}, end: func(w *waitAtQueue) { w.manual(stream.ProducerConfig{Name: "n"}) },
			want: stream.ErrFenced, onlyEngine: true,
		},
	} {
		t.Run(name, func(t *testing.T) {
			withQueueRig(t, 0, func(t *testing.T, r *queueRig) {
				if c.onlyEngine && r.kind != backendtest.Engine {
					return
				}
				rig.Create(t, r.direct(), "urgent", 1)
				rig.Create(t, r.direct(), "unbounded", 1)
				w := &waitAtQueue{r, r.queue(stream.QueueConfig{Topics: both, MaxOpenJobs: 1}), r.manual(c.producer)}
				r.ok(r.tryJob("a"))
				kit.Advance(untilBoundsAreKnown)
				var sender stream.Sender = w.producer
				if c.producer.TransactionalID != "" {
					sender = rig.Begin(t, w.producer)
					kit.Must(sender.ProduceSync(r.ctx, &stream.Record{Topic: "unbounded"}))(t)
				}
				result := r.sendInBackground(r.ctx, sender, &stream.Record{Topic: "urgent"})
				kit.Advance(3 * time.Second)
				kit.Eq(t, "calls that have returned", len(result), 0)

				c.end(w)
				if err := kit.Receive(t, time.Minute, "the call", result); !errors.Is(err, c.want) {
					t.Errorf("error %v, want %v", err, c.want)
				}
			})
		})
	}
}
