package elected_test

import (
	"slices"
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/internals"
	"github.com/runnelmq/runnel/internal/storage/meta"
	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/internal/workers/elected"
	"github.com/runnelmq/runnel/stream"
)

// keeperRaisesFormat does what the job table of the last term does before it writes a page.
func (r *rig) keeperRaisesFormat() bool {
	return internals.Broker(r.engine.Load()).Injection.Store().RaiseFormat()
}

func (r *rig) hasFormat2(queue string) bool {
	state := r.read("_runnel." + queue + ".state")
	return slices.ContainsFunc(state, func(record stream.Record) bool { return record.Key[len("runnel.state")] == 2 })
}

// contentsOf returns the keys in the cache of a keeper. Any goroutine may call it.
func (r *rig) contentsOf(keeper *stream.Engine) meta.Contents {
	contents, err := internals.Broker(keeper).Injection.Store().Contents()
	if err != nil {
		r.Error(err)
	}
	return contents
}

// Only a keeper that runs jobs raises the format. After that, one that runs none writes the new forms too. (F18)
func TestOnlyAWorkerRaisesTheFormat(t *testing.T) {
	withRig(t, func(r *rig) {
		in := r.connect()
		r.ok(in.tryOpen(plain))
		kit.Eq(r, "an enqueuer raises it", r.keeperRaisesFormat(), false)
		r.produce(job("a"))
		in.wantJobs("a ready")
		kit.Eq(r, "format 2 with an enqueuer", r.hasFormat2("q"), false)

		becomeWorker(in.queue)
		time.Sleep(settleTime)
		kit.Eq(r, "a worker raises it", r.keeperRaisesFormat(), true)
		in.accept("a#1")
		kit.Eq(r, "format 2 with a worker", r.hasFormat2("q"), true)
		r.ok(in.Close())

		r.ok(r.connect().tryOpen(plain))
		kit.Eq(r, "an enqueuer has inherited it", r.keeperRaisesFormat(), true)
	})
}

// A move raises no format by itself, and keeps one that its source has raised. (F18)
func TestImportKeepsTheFormat(t *testing.T) {
	for _, isRaised := range []bool{false, true} {
		withRig(t, func(r *rig) {
			var queues *elected.Queues
			r.tuning.OnNew = func(qs *elected.Queues) { queues = qs }
			r.connect()
			r.ok(queues.Import(r.ctx, "q", func(dst *meta.Store) error {
				if isRaised {
					dst.InheritRaisedFormat()
				}
				kit.Eq(r, "RaiseFormat", dst.RaiseFormat(), isRaised)
				b := dst.NewBatch()
				b.SetQueue("q", meta.Queue{Topics: []string{"jobs"}, MaxAttempts: 1, Lease: time.Minute})
				return b.Commit(false)
			}))
			kit.Eq(r, "format 2", r.hasFormat2("q"), isRaised)
		})
	}
}
