package job_test

import (
	"cmp"
	"fmt"
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/job"
)

func TestReplayDoesNotSetProgressBack(t *testing.T) {
	withRig(t, job.Config{}, func(r *rig) {
		r.run(func(ctx ctxType, j *textJob) error {
			for i, percent := range []int{10, 20, 50, 60, 90} {
				kit.Check(r, job.Progress(ctx, percent))
				shown, _, err := job.ProgressOf[int](ctx, r.q, j.ID)
				kit.Check(r, err)
				r.record(fmt.Sprint(shown))
				if i%2 == 0 {
					continue
				}
				if err := job.Sleep(ctx, fmt.Sprint(i), time.Minute); err != nil {
					return err
				}
			}
			return nil
		})
		kit.Check(r, r.enqueue("a").Wait(r.Context()))
		r.wantEvents("10 20 " + "20 20 50 60 " + "60 60 60 60 90")
	})
}

func TestProgressAfterAStepThatWasRepeated(t *testing.T) {
	withRig(t, job.Config{}, func(r *rig) {
		r.run(func(ctx ctxType, _ *textJob) error {
			if _, err := job.Step(ctx, "login", func(ctxType) (int, error) { return 0, errBroken }); err != nil {
				_, _ = job.Step(ctx, "login", value(0))
			}
			if _, err := job.All[int](ctx, "children", r.squareOf(1)); err != nil {
				return err
			}
			return cmp.Or(job.Progress(ctx, 50), stream.Suspend(time.Time{}))
		})
		r.enqueue("a")
		kit.Advance(time.Second)
		percent, _, err := job.ProgressOf[int](r.Context(), r.q, "a")
		kit.Check(r, err)
		kit.Eq(r, "progress", percent, 50)
	})
}
