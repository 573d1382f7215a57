package elected_test

import (
	"context"
	"strings"
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/test/kit"
	typed "github.com/runnelmq/runnel/stream/job"
)

// openTyped is open for a program with typed jobs, which runs none yet.
func (r *rig) openTyped() (*instance, *typed.Queue) {
	r.Helper()
	in := r.connect()
	config := typed.Config{Name: "q"}
	config.Queue.Topics = []string{"jobs"}
	q := kit.Must(typed.Open(r.ctx, in.Client, config))(r)
	time.Sleep(settleTime)
	return in, q
}

// A program that only enqueues is elected after all that run jobs, although it is the youngest.
func TestWorkersAreElectedFirst(t *testing.T) {
	withRig(t, func(r *rig) {
		first := r.open(plain)
		plainWorker := r.open(plain)
		typedWorker, q := r.openTyped()
		mail := typed.Kind[string]{Name: "mail"}
		mail.Handle(q, func(context.Context, *typed.Job[string]) error { return nil })
		go q.Run(r.ctx)
		enqueuer, _ := r.openTyped()

		for i, want := range []*instance{first, typedWorker, plainWorker, enqueuer} {
			if r.keeper.Load() != want {
				r.Fatalf("term %d went to another instance", i)
			}
			r.ok(want.Close())
			time.Sleep(settleTime)
		}
	})
}

func TestWorkerTakesOverFromAnEnqueuer(t *testing.T) {
	withRig(t, func(r *rig) {
		enqueuer, _ := r.openTyped()
		worker, q := r.openTyped()
		kit.Eq(r, "the first stays while neither works", r.keeper.Load() == enqueuer, true)
		mail := typed.Kind[string]{Name: "mail"}
		mail.Handle(q, func(context.Context, *typed.Job[string]) error { return nil })
		go q.Run(r.ctx)
		time.Sleep(settleTime)
		kit.Eq(r, "the worker has taken over", r.keeper.Load() == worker, true)
	})
}

// The only worker gets its queue back, although no instance comes or goes.
func TestFailedTermIsForgotten(t *testing.T) {
	withRig(t, func(r *rig) {
		worker := r.open(plain)
		enqueuer, _ := r.openTyped()
		r.ok(r.kafka.Admin().DeleteTopic(r.ctx, "_runnel.q.replies"))
		time.Sleep(5 * time.Minute)
		kit.Eq(r, "the enqueuer has taken over", r.keeper.Load() == enqueuer, true)
		time.Sleep(10 * time.Minute)
		kit.Eq(r, "the worker is back", r.keeper.Load() == worker, true)
	})
}

// Handovers are no outage, even if one call of an idle worker waits through several.
func TestHandoversAreQuiet(t *testing.T) {
	withRig(t, func(r *rig) {
		for range 4 {
			r.open(plain)
		}
		for range 3 {
			r.ok(r.keeper.Load().Close())
			time.Sleep(settleTime)
		}
		kit.Eq(r, "warnings", strings.Count(r.log.String(), "cannot work on the queue"), 0)
	})
}
