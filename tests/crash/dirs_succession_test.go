package crash

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/base/hidden"
	"github.com/runnelmq/runnel/internal/client"
	"github.com/runnelmq/runnel/internal/internals"
	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/queue/ledger"
	"github.com/runnelmq/runnel/internal/queue/notes"
	"github.com/runnelmq/runnel/internal/queue/query"
	"github.com/runnelmq/runnel/internal/storage/jobtable"
	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/internal/test/livedir"
	"github.com/runnelmq/runnel/stream"
)

// oldSuccession names the directory of a killed engine, whose queue has each flag and each kind of note that release 4 lacks. Its first
// archive has the number firstWithSuccession.
const (
	oldSuccession       = "succession"
	firstWithSuccession = 12
)

var (
	oldSuccessionConfig = stream.QueueConfig{Group: oldTasks, Topics: []string{oldTasks}, PerKey: 1, MaxAttempts: 1}
	oldLargeStep        = client.Note{Name: "step", Value: make([]byte, notes.MaxStepValue), Position: 3}
)

// successionDir is an engine with the queue of oldSuccession.
type successionDir struct {
	*testing.T
	ctx  context.Context
	eng  *stream.Engine
	jobs *stream.Jobs
}

// openSuccessionDir has tiny limits, so that a few records are a backlog.
func openSuccessionDir(t *testing.T, dir string) *successionDir {
	eng := openAt(t, dir, stream.Options{MinFree: -1})
	t.Cleanup(func() { kit.Check(t, eng.Close()) })
	internals.Broker(eng).Queues().SetLimits(ledger.TinyLimits(1))
	return &successionDir{t, hangContext(t), eng, eng.Jobs(oldTasks)}
}

// runNext gives the next job to the handler, and expects it to have the id. The queue is closed afterwards.
func (s *successionDir) runNext(id string, handler func(*stream.Delivery) error) {
	s.Helper()
	q := kit.Must(s.eng.NewQueue(s.ctx, oldSuccessionConfig))(s)
	running, stop := context.WithCancel(s.ctx)
	var got string
	err := q.Run(running, func(_ context.Context, d *stream.Delivery) error {
		stop()
		got = d.ID
		return handler(d)
	})
	kit.Eq(s, "end of Run", err, context.Canceled)
	kit.Check(s, q.Close(s.ctx))
	kit.Eq(s, "F15: the next job", got, id)
}

func (s *successionDir) runNew(r *stream.Record, id string, handler func(*stream.Delivery) error) {
	s.Helper()
	produceOldJobs(s.T, s.eng, r)
	s.runNext(id, handler)
}

func (s *successionDir) retry(id string) {
	s.Helper()
	kit.Eq(s, "F15: retried jobs of "+id, kit.Must(s.jobs.RunNow(s.ctx, stream.JobFilter{ID: id}))(s), 1)
}

func ending(result error) func(*stream.Delivery) error {
	return func(*stream.Delivery) error { return result }
}

// makeOldSuccessionDir creates the directory oldSuccession at dir.
func makeOldSuccessionDir(t *testing.T, dir string) {
	live := t.TempDir()
	s := openSuccessionDir(t, live)
	createTopic(t, s.eng, oldTasks, stream.TopicConfig{})
	failure := errors.New("failure")

	for range 2 {
		s.runNew(oldJob(0, "", "versions", stream.Replace(0)), "versions", ending(failure))
	}
	s.runNew(oldJob(0, "", "extended"), "extended", ending(kafka.Extend(stream.RetryAfter(oldDelay, failure))))
	s.addRevivedParent(failure)
	s.addOverdueJob()
	s.addInterruptedJob()
	s.addAnnouncement()
	kit.Check(t, livedir.Copy(dir, live))
}

// addRevivedParent leaves a suspended parent with a large step and a signal. Its child has died, and has succeeded since it looked.
func (s *successionDir) addRevivedParent(failure error) {
	suspend := stream.Suspend(time.Time{})
	s.runNew(oldJob(0, "", "parent"), "parent", func(d *stream.Delivery) error {
		child := []stream.Record{*oldJob(0, "", "child", stream.Child("c"))}
		if err := errors.Join(internals.SaveNote(s.ctx, d, oldLargeStep, nil), d.Save(s.ctx, "all", nil, child...)); err != nil {
			return err
		}
		return suspend
	})
	s.runNext("child", ending(failure))
	s.runNext("parent", ending(failure))
	kit.Check(s, s.jobs.Signal(s.ctx, "parent", "go", []byte("yes")))
	s.retry("parent")
	s.runNext("parent", ending(suspend))
	s.retry("child")
	s.runNext("child", ending(nil))
}

// addOverdueJob leaves a job that is held, and has its place before one with a lower offset.
func (s *successionDir) addOverdueJob() {
	s.runNew(oldJob(0, "key", "blocker"), "blocker", ending(stream.Snooze(oldDelay)))
	first := oldJob(0, "key", "overdue", stream.Replace(time.Minute))
	first.Timestamp = time.Now().Add(-time.Hour)
	produceOldJobs(s.T, s.eng, first, oldJob(0, "key", "held"), oldJob(0, "key", "overdue", stream.Replace(time.Minute)))
}

// addInterruptedJob leaves a scheduled job whose holder has read its notes, and has gone.
func (s *successionDir) addInterruptedJob() {
	produceOldJobs(s.T, s.eng, oldJob(0, "", "interrupted"))
	q := kit.Must(s.eng.NewQueue(s.ctx, oldSuccessionConfig))(s)
	kit.Must(hidden.Of(kit.Must(q.Receive(s.ctx, 1))(s)[0]).Attempt.Recall(""))(s)
	kit.Check(s, q.Close(s.ctx))
	kit.Must(s.jobs.Reschedule(s.ctx, stream.JobFilter{ID: "interrupted"}, time.Now().Add(oldDelay)))(s)
}

// addAnnouncement leaves a job that is ready, and its replacement unread behind a backlog of duplicates.
func (s *successionDir) addAnnouncement() {
	produceOldJobs(s.T, s.eng, slices.Repeat([]*stream.Record{oldJob(0, "", "announced")}, 100)...)
	replacement := oldJob(0, "", "announced", stream.Replace(0))
	replacement.Value = []byte("replacement")
	kit.Must(s.jobs.Enqueue(s.ctx, kit.Must(s.eng.NewProducer(s.ctx, stream.ProducerConfig{}))(s), replacement))(s)
}

// openOldSuccession checks the directory oldSuccession, and runs its jobs.
func openOldSuccession(t *testing.T, dir string) {
	s := openSuccessionDir(t, dir)
	s.runNext("announced", func(d *stream.Delivery) error {
		if string(d.Value) != "replacement" {
			t.Error("F15: a job has started after its replacement was announced")
		}
		return nil
	})

	var flagged []string
	for job, err := range internals.Broker(s.eng).Queues().Queue(oldTasks).Reader.Scan(s.ctx, query.Query{}) {
		kit.Check(t, err)
		for bit := 20; bit <= 23; bit++ {
			if job.Status.Is(jobtable.Flags(1) << bit) {
				flagged = append(flagged, fmt.Sprint(job.Status.ID, " ", bit))
			}
		}
	}
	kit.Eq(t, "F15: flag bits", flagged, []string{"versions 20", "extended 23", "overdue 21", "interrupted 22"})

	for _, id := range []string{"extended", "blocker"} {
		s.retry(id)
		s.runNext(id, ending(nil))
	}
	s.runNext("overdue", ending(nil))
	s.runNext("held", ending(nil))
	s.checkRevivedParent()
}

func (s *successionDir) checkRevivedParent() {
	s.retry("parent")
	var memory client.Memory
	var child stream.ChildJob
	var signal client.Arrival
	var recallErr, signalErr, childErr error
	s.runNext("parent", func(d *stream.Delivery) error {
		memory, recallErr = hidden.Of(d).Attempt.Recall(oldLargeStep.Name)
		signal, signalErr = hidden.Of(d).Attempt.PeekSignal("go")
		child, _, childErr = d.Child("c")
		return nil
	})
	kit.Check(s, errors.Join(recallErr, signalErr, childErr))
	kit.Eq(s, "F15: size of the step", len(memory.Notes[0].Value), len(oldLargeStep.Value))
	kit.Eq(s, "F15: calls reached", memory.Reached, oldLargeStep.Position)
	signalledAt := signal.Time
	kit.Eq(s, "F15: the signal has come before the revival", 0 < signalledAt && signalledAt <= memory.RevivedAt, true)
	kit.Eq(s, "F15: outcome of the child", child.Outcome, stream.JobAccepted)
}
