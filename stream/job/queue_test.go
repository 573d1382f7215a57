package job_test

import (
	"log/slog"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/cluster"
	"github.com/runnelmq/runnel/stream/job"
	"github.com/runnelmq/runnel/stream/streamtest"
)

func succeed(ctxType, *textJob) error { return nil }

func TestOpenRefusesBadSettings(t *testing.T) {
	eng := streamtest.New(t)
	for text, config := range map[string]job.Config{
		"the queue's name": {},
		"Queue.Group":      {Name: "a", Queue: stream.QueueConfig{Group: "b"}},
		"Queue.Workers":    {Name: "a", Workers: 1, Queue: stream.QueueConfig{Workers: 2}},
		"TransactionalID":  {Name: "a", Producer: stream.ProducerConfig{TransactionalID: "t"}},
		"has a Name":       {Name: "a", Producer: stream.ProducerConfig{Name: "n"}},
		"AcksNone":         {Name: "a", Producer: stream.ProducerConfig{Acks: stream.AcksNone}},
	} {
		kit.Says(t, errOf(job.Open(t.Context(), eng, config)), stream.ErrInvalidConfig, text)
	}
	kit.Says(t, errOf(job.Open(t.Context(), nil, job.Config{Name: "a"})), stream.ErrInvalidConfig, "nil")
	kit.Eq(t, "topics", len(kit.Must(eng.Admin().Topics(t.Context()))(t)), 0)

	missing := job.Config{Name: "a", Queue: stream.QueueConfig{DeadLetter: "dead"}}
	kit.Says(t, errOf(job.Open(t.Context(), eng, missing)), stream.ErrUnknownTopic, "dead")
}

func TestOnlyNewTopicsDeleteFinishedRecords(t *testing.T) {
	eng := streamtest.New(t)
	streamtest.CreateTopic(t, eng, "old", 1)
	for name, want := range map[string]string{"new": "true", "old": "", "kept": ""} {
		for range 2 {
			config := job.Config{Name: name, KeepRecords: name == "kept", Topic: stream.TopicConfig{Partitions: 3}}
			q := kit.Must(job.Open(t.Context(), eng, config))(t)
			kit.Check(t, q.Close(t.Context()))
			kit.Check(t, q.Close(t.Context()))
			kit.Says(t, errOf(flow.Enqueue(t.Context(), q, "")), stream.ErrClosed, "")
			topic := kit.Must(eng.Admin().Topics(t.Context(), name))(t)[0]
			kit.Eq(t, name, topic.Config["runnel.delete.finished"], want)
			kit.Eq(t, "partitions", topic.Partitions, 3)
		}
	}
}

func TestHistoryLastsADayByDefault(t *testing.T) {
	for keep, lasts := range map[time.Duration]time.Duration{0: day, 3 * day: 3 * day, -1: 0} {
		withDaysRig(t, job.Config{Queue: stream.QueueConfig{KeepFinished: keep}}, func(r *rig) {
			r.run(succeed)
			ticket := r.enqueue("a")
			if lasts > 0 {
				kit.Advance(lasts - time.Hour)
				kit.Check(r, ticket.Wait(r.Context()))
			}
			kit.Advance(3 * time.Hour)
			kit.Says(r, ticket.Wait(r.Context()), stream.ErrUnknownJob, "")
		})
	}
}

func TestRunReportsMistakesOfHandle(t *testing.T) {
	eng := streamtest.New(t)
	open := func() *job.Queue {
		return kit.Must(job.Open(t.Context(), eng, job.Config{Name: "jobs", Logger: slog.New(slog.DiscardHandler)}))(t)
	}
	// A closed queue returns another error, in place of running for ever.
	run := func(q *job.Queue) error {
		kit.Check(t, q.Close(t.Context()))
		return q.Run(t.Context())
	}
	kit.Says(t, run(open()), stream.ErrInvalidConfig, "no handler")
	for text, kind := range map[string]job.Kind[string]{
		"two handlers":                  flow,
		"has 0 bytes":                   {},
		"has 256 bytes":                 {Name: strings.Repeat("x", 256)},
		"negative":                      {Name: "a", Timeout: -1},
		"raise Config.Queue.MaxRunTime": {Name: "a", Timeout: 2 * time.Hour},
		"not in Config.Queue.Topics":    {Name: "a", Topic: "other"},
	} {
		q := open()
		flow.Handle(q, succeed)
		kind.Handle(q, succeed)
		kit.Says(t, run(q), stream.ErrInvalidConfig, text)
	}
	q := open()
	flow.Handle(q, nil)
	kit.Says(t, run(q), stream.ErrInvalidConfig, "is nil")
}

func TestUnknownKindOutlastsARollback(t *testing.T) {
	withRig(t, job.Config{}, func(r *rig) {
		newer := job.Kind[string]{Name: "newer"}
		r.run(succeed)
		ticket := kit.Must(newer.Enqueue(r.Context(), r.q, "", stream.JobID("a")))(r)
		streamtest.ProduceRecords(r, r.client, "jobs", stream.Record{Headers: []stream.Header{stream.JobID("plain")}})
		r.wantJob("a", stream.JobReady, 0, "")
		r.wantJob("plain", stream.JobRetrying, 1, "no header runnel.kind")
		newer.Handle(r.q, succeed)
		kit.Check(r, ticket.Wait(r.Context()))
	})
}

func TestWrappedClientFindsTheJobs(t *testing.T) {
	streamtest.Run(t, func(t *testing.T, eng *stream.Engine) {
		var history streamtest.History
		q := kit.Must(job.Open(t.Context(), history.Wrap(eng), job.Config{Name: "jobs"}))(t)
		flow.Handle(q, succeed)
		streamtest.Go(t, q.Run)
		ticket := kit.Must(flow.Enqueue(t.Context(), q, "", stream.JobID("a")))(t)
		kit.Check(t, ticket.Wait(t.Context()))
	})
}

func TestInAShareGroup(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx := t.Context()
		broker := streamtest.Kafka(t)
		client := kit.Must(cluster.Connect(ctx, []string{broker.Addr}, &cluster.Options{Dial: broker.Dial, ShareGroups: true}))(t)
		t.Cleanup(func() { kit.Check(t, client.Close()) })
		withHistory := job.Config{Name: "jobs", Queue: stream.QueueConfig{KeepFinished: day}}
		kit.Says(t, errOf(job.Open(ctx, client, withHistory)), stream.ErrUnsupported, "KeepFinished")

		quiet := job.Config{Name: "jobs", Logger: slog.New(slog.DiscardHandler)}
		q := kit.Must(job.Open(ctx, client, quiet))(t)
		job.Kind[string]{Name: "patient", MaxAttempts: 11}.Handle(q, succeed)
		kit.Check(t, q.Close(ctx))
		kit.Says(t, q.Run(ctx), stream.ErrInvalidConfig, "raise Config.Queue.MaxAttempts")

		q = kit.Must(job.Open(ctx, client, quiet))(t)
		flow.Handle(q, func(ctx ctxType, j *textJob) error {
			switch j.Args {
			case "step":
				_, _ = job.Try(ctx, "a", job.Retry{}, func(ctxType) (int, error) {
					t.Error("a step has run that cannot be saved")
					return 0, nil
				})
			case "sleep":
				_ = job.Sleep(ctx, "a", time.Hour)
			case "await":
				_, _ = job.Await[int](ctx, "a", 0)
			case "all":
				_, _ = job.All[int](ctx, "a")
			case "receive":
				_, _ = job.Receive[int](ctx, "a", "box", 0)
			case "undo":
				_ = job.Undo(ctx, "a")
			case "abort":
				return job.Abort(errBroken)
			case "finish":
				_ = j.Finish(ctx, 1)
			case "progress":
				return job.Progress(ctx, 1)
			case "plain":
				_ = job.Progress(ctx, 1)
			}
			return nil
		})
		streamtest.Go(t, q.Run)
		for _, args := range []string{"plain", "step", "sleep", "await", "all", "receive", "undo", "abort", "finish", "progress"} {
			ticket := kit.Must(flow.Enqueue(ctx, q, args))(t)
			kit.Says(t, ticket.Wait(ctx), stream.ErrUnsupported, "")
		}
		kit.Says(t, errOf(flow.Enqueue(ctx, q, "", stream.JobID("a"))), stream.ErrUnsupported, "")
		kit.Says(t, errOf(flow.Enqueue(ctx, q, "", stream.NotAfter(time.Now()))), stream.ErrUnsupported, "")
		kit.Says(t, job.Send(ctx, q, "a", "box", "", 1), stream.ErrUnsupported, "FullQueues")
		withRate := job.Config{Name: "jobs", Queue: stream.QueueConfig{RatePerKey: 0.5}}
		kit.Says(t, errOf(job.Open(ctx, client, withRate)), stream.ErrUnsupported, "RatePerKey")
		streamtest.WaitCaughtUp(t, broker.Engine, "jobs")

		var dead []string
		for j, err := range broker.Engine.Jobs("jobs").List(ctx, stream.JobFilter{}) {
			kit.Check(t, err)
			kit.Eq(t, "attempts", j.Attempts, 1)
			dead = append(dead, string(j.Value))
		}
		kit.Eq(t, "dead", strings.Join(dead, " "), `"step" "sleep" "await" "all" "receive" "undo" "abort" "finish" "progress"`)
	})
}

// withoutProducers is a client whose NewProducer fails.
type withoutProducers struct{ stream.Client }

func (withoutProducers) NewProducer(ctxType, stream.ProducerConfig) (stream.Producer, error) {
	return nil, errBroken
}

func TestFailedOpenLeavesNoQueueOpen(t *testing.T) {
	eng := streamtest.New(t)
	kit.Says(t, errOf(job.Open(t.Context(), withoutProducers{eng}, job.Config{Name: "jobs"})), errBroken, "")
	kit.Check(t, eng.Admin().DeleteGroup(t.Context(), "jobs"))
}
