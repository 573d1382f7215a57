package job_test

import (
	"fmt"
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/test/kit"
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
