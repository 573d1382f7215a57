package crash

import (
	"context"
	"errors"
	"log/slog"
	"testing"
	"testing/synctest"
	"time"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/internal/test/livedir"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/job"
)

// oldWaivers names the directory of a killed engine with the kind of an id whose record has gone, an id with many dead jobs and a later
// success, and two workflows that know their build, one of them with a waiver. Its first archive has the number firstWithWaivers.
const (
	oldWaivers       = "waivers"
	firstWithWaivers = 30
)

var (
	waiversInvoice = job.Kind[string]{Name: "invoice", Topic: "invoices"}
	waiversFlow    = job.Kind[string]{Name: "flow"}
)

func withWaiversQueue(t *testing.T, dir string, fn func(t *testing.T, eng *stream.Engine, open func() *job.Queue)) {
	synctest.Test(t, func(t *testing.T) {
		eng := openAt(t, dir, stream.Options{MinFree: -1})
		defer func() { kit.Check(t, eng.Close()) }()
		config := job.Config{Name: "jobs", Logger: slog.New(slog.DiscardHandler), Queue: stream.QueueConfig{
			Topics: []string{"jobs", "invoices"}, DedupWindow: 24 * time.Hour, KeepFinished: -1,
		}}
		fn(t, eng, func() *job.Queue { return kit.Must(job.Open(t.Context(), eng, config))(t) })
	})
}

// runSteps runs steps of these names, and then sleeps.
func runSteps(ctx context.Context, names ...string) error {
	for _, name := range names {
		if _, err := job.Try(ctx, name, job.Retry{}, func(context.Context) (int, error) { return 0, nil }); err != nil {
			return err
		}
	}
	return job.Sleep(ctx, "rest", time.Minute)
}

func makeOldWaiversDir(t *testing.T, dir string) {
	live := t.TempDir()
	withWaiversQueue(t, live, func(t *testing.T, eng *stream.Engine, open func() *job.Queue) {
		ctx, q := t.Context(), open()
		waiversInvoice.Handle(q, func(context.Context, *job.Job[string]) error { return nil })
		waiversFlow.Handle(q, func(ctx context.Context, j *job.Job[string]) error {
			switch j.Args {
			case "dies":
				return stream.Reject(errors.New("broken"))
			case "succeeds":
				return nil
			}
			return runSteps(ctx, "charge")
		})
		go q.Run(ctx)
		enqueue := func(kind job.Kind[string], id, args string) {
			kit.Must(kind.Enqueue(ctx, q, args, stream.JobID(id)))(t)
			kit.Advance(time.Second)
		}
		enqueue(waiversInvoice, "order", "")
		kit.Check(t, eng.Admin().DeleteRecords(ctx, map[stream.TopicPartition]int64{{Topic: "invoices"}: 1}))
		for range 20 {
			enqueue(waiversFlow, "many", "dies")
		}
		enqueue(waiversFlow, "many", "succeeds")
		enqueue(waiversFlow, "waived", "")
		enqueue(waiversFlow, "checked", "")
		kit.Check(t, q.Close(ctx))

		q = open()
		waiversFlow.Handle(q, func(ctx context.Context, _ *job.Job[string]) error { return runSteps(ctx, "pay") })
		go q.Run(ctx)
		kit.Advance(70 * time.Second)
		kit.Check(t, q.Close(ctx))
		q = open()
		kit.Eq(t, "waived", kit.Must(q.Jobs().RunNow(ctx, stream.JobFilter{ID: "waived", Error: job.ErrNewStep.Error()}))(t), 1)
		kit.Check(t, livedir.Copy(dir, live))
	})
}

func openOldWaivers(t *testing.T, dir string) {
	withWaiversQueue(t, dir, func(t *testing.T, _ *stream.Engine, open func() *job.Queue) {
		ctx, q := t.Context(), open()
		kit.Advance(5 * time.Minute)
		_, err := waiversFlow.Enqueue(ctx, q, "", stream.JobID("order"))
		kit.Says(t, err, stream.ErrInvalidRecord, `kind "invoice"`)
		kit.Eq(t, "revived after a later success", kit.Must(q.Jobs().RunNow(ctx, stream.JobFilter{ID: "many"}))(t), 0)

		waiversFlow.Handle(q, func(ctx context.Context, _ *job.Job[string]) error { return runSteps(ctx, "pay") })
		go q.Run(ctx)
		kit.Advance(time.Minute)
		kit.Contains(t, kit.Must(q.Jobs().Get(ctx, "checked"))(t).LastError, job.ErrNewStep.Error())
		kit.Eq(t, "the job with the waiver", kit.Must(q.Jobs().Get(ctx, "waived"))(t).State, stream.JobFinished)
	})
}
