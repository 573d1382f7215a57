package queue_test

import (
	"context"
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/internal/test/rig"
	"github.com/runnelmq/runnel/stream"
)

func (r *queueRig) replace(topic, value string, headers ...stream.Header) {
	r.t.Helper()
	record := jobRecord(value, append(headers, stream.JobID("x"), stream.Replace(0))...)
	record.Topic = topic
	kit.Must(r.jobsOf("q").Enqueue(r.ctx, r.producer(), &record))(r.t)
}

// Another producer's transaction hides the replacement from the dispatcher, and on Kafka from the whole queue (G24).
func TestReplacementBehindAnOpenTransaction(t *testing.T) {
	for _, restarts := range []bool{false, true} {
		withQueueRig(t, 0, func(t *testing.T, r *queueRig) {
			q := r.queue(stream.QueueConfig{})
			r.replace("jobs", "today", in(time.Second))
			tx := r.storeInTxn("other", jobAt(rig.Jobs0, "other", ""))

			began := time.Now()
			r.replace("jobs", "tomorrow", in(time.Minute))
			kit.Eq(t, "the call has waited", time.Since(began) > 100*time.Millisecond, false)
			if restarts && r.cluster != nil { // an engine's restart would end the transaction
				r.cluster.KillKeeper()
				r.cluster.Start()
			}
			r.receiveWithin(10*time.Second, q, 0, "")

			r.ok(tx.Abort(r.ctx))
			r.receiveWithin(10*time.Second, q, 0, "")
			r.receiveWithin(time.Minute, q, 0, "tomorrow#1")
		})
	}
}

func TestLastReplacementWinsAcrossTopics(t *testing.T) {
	enqueue := func(r *queueRig, topic, value string) { r.replace(topic, value) }
	produce := func(r *queueRig, topic, value string) {
		r.store(jobAt(rig.TP(topic, 0), value, "x", stream.Replace(0)))
		time.Sleep(time.Millisecond)
	}
	hide := func(r *queueRig, topic, value string) {
		tx := r.storeInTxn("other", jobAt(rig.TP(topic, 0), "aborted", ""))
		r.replace(topic, value)
		r.t.Cleanup(func() { _ = tx.Abort(context.Background()) })
		time.AfterFunc(time.Second, func() { _ = tx.Abort(r.ctx) })
	}
	for name, calls := range map[string][2]func(r *queueRig, topic, value string){
		"Enqueue":              {enqueue, enqueue},
		"a producer":           {produce, produce},
		"a producer first":     {produce, enqueue},
		"behind a transaction": {hide, enqueue},
	} {
		t.Run(name, func(t *testing.T) {
			for _, topics := range [][]string{{"jobs", "more"}, {"more", "jobs"}} {
				withQueueRig(t, 0, func(t *testing.T, r *queueRig) {
					r.ok(r.admin().CreateTopic(r.ctx, "more", stream.TopicConfig{}))
					config := stream.QueueConfig{Topics: topics}
					r.ok(r.queue(config).Close(r.ctx))
					calls[0](r, topics[0], "old")
					calls[1](r, topics[1], "new")

					q := r.queue(config)
					r.ok(q.Accept(r.ctx, r.receiveWithin(5*time.Second, q, 0, "new#1")...))
					r.receiveWithin(5*time.Second, q, 0, "")
				})
			}
		})
	}
}

// versions leaves three dead jobs with one id.
func (r *queueRig) versions(headers ...stream.Header) stream.Queue {
	q := r.queue(stream.QueueConfig{KeepFinished: time.Hour})
	for _, value := range []string{"v1", "v2", "v3"} {
		r.ticket(value, append(headers, stream.JobID("x"))...)
		r.ok(q.Reject(r.ctx, nil, r.receive(q, 0, value+"#1")...))
		time.Sleep(time.Second)
	}
	r.jobs(stream.JobFilter{}, "v1 dead", "v2 dead", "v3 dead")
	return q
}

// (G24)
func TestRetryAllRunsTheLastVersion(t *testing.T) {
	for _, headers := range [][]stream.Header{nil, {stream.Replace(0)}} {
		withQueueRig(t, 0, func(t *testing.T, r *queueRig) {
			q := r.versions(headers...)
			r.runNow(stream.JobFilter{All: true}, 1)
			r.receive(q, 0, "v3#1")
			for _, j := range r.listJobs(stream.JobFilter{States: []stream.JobState{stream.JobFinished}}) {
				kit.Eq(t, "outcome of "+string(j.Value), j.Outcome, stream.JobReplaced)
			}
			r.jobs(stream.JobFilter{ID: "x"}, "v3 in-work", "v2 finished", "v1 finished")
		})
	}
}

func TestDeadJobStaysReplaced(t *testing.T) {
	first := stream.JobFilter{Offset: new(int64(0))}
	withQueueRig(t, 0, func(t *testing.T, r *queueRig) {
		q := r.versions()
		r.runNow(first, 1) // no record has replaced it, and the operator has chosen it
		r.ok(q.Reject(r.ctx, nil, r.receive(q, 0, "v1#1")...))

		r.replace("jobs", "v4")
		r.ok(q.Accept(r.ctx, r.receive(q, 0, "v4#1")...))
		r.ok(q.Close(r.ctx))
		r.restart()
		r.jobs(stream.JobFilter{}, "v1 dead", "v2 dead", "v3 dead")
		r.runNow(first, 0)
		r.runNow(stream.JobFilter{All: true}, 0)
		r.jobs(stream.JobFilter{})
	})
}

// An aborted record and a duplicate leave no job whose end could wake the caller (G22).
func TestWaitForARecordThatBecomesNoJob(t *testing.T) {
	for name, id := range map[string]string{"aborted": "", "aborted with an id": "y", "duplicate": "x"} {
		t.Run(name, func(t *testing.T) {
			withQueueRig(t, 0, func(t *testing.T, r *queueRig) {
				r.queue(stream.QueueConfig{})
				r.ticket("first", stream.JobID("x"), in(time.Hour))
				tx := r.storeInTxn("other", jobAt(rig.Jobs0, "second", id))
				result := make(chan error, 1)
				go func() {
					_, err := r.jobsOf("q").WaitFor(r.ctx, stream.Ticket{Topic: "jobs", Offset: 1, ID: id})
					result <- err
				}()
				time.Sleep(time.Second)
				if name == "duplicate" {
					r.ok(tx.Commit(r.ctx))
				} else {
					r.ok(tx.Abort(r.ctx))
				}

				kit.Is(t, kit.Receive(t, time.Minute, "the result", result), stream.ErrUnknownJob)
			})
		})
	}
}
