package job_test

import (
	"cmp"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/job"
)

// A stop puts a workflow down between two steps, so it takes neither the whole drain nor a second call of a step (G21).
func TestStopsRepeatNoStep(t *testing.T) {
	withRig(t, job.Config{}, func(r *rig) {
		pay := func(ctx ctxType) (int, error) {
			r.record("pay")
			time.Sleep(2 * time.Second)
			return job.Try(ctx, fmt.Sprint("book", len(r.events)), once, value(1)) // nothing is put down inside a step
		}
		handler := func(ctx ctxType, j *textJob) (err error) {
			for i := 0; i < 40 && err == nil; i++ {
				_, err = job.Try(ctx, fmt.Sprint(i), job.Retry{}, pay)
			}
			return cmp.Or(err, j.Finish(ctx, fmt.Sprint("attempt ", j.Attempt)))
		}
		r.enqueue("a")
		for range 3 {
			r.run(handler)
			kit.Advance(500 * time.Millisecond)
			began := time.Now()
			r.stop()
			kit.Eq(r, "time of the stop", time.Since(began).Round(100*time.Millisecond), 3500*time.Millisecond)
			r.deploy()
		}
		r.run(handler)
		r.wantResult("a", "attempt 1")
		kit.Eq(r, "payments", r.count("pay"), 40)
	})
}

func TestStepIsRefusedBeforeItRunsAtTheLimitOfNotes(t *testing.T) {
	kit.Slow(t)
	for name, c := range map[string]struct {
		steps int
		value string
	}{
		"the job has 10000 notes": {stream.MaxJobNotes, ""},
		"have reached the limit":  {17, strings.Repeat("x", 1000_000)},
	} {
		t.Run(name, func(t *testing.T) {
			withDaysRig(t, job.Config{}, func(r *rig) {
				r.run(func(ctx ctxType, _ *textJob) (err error) {
					for i := 0; err == nil; i++ {
						_, err = job.Try(ctx, fmt.Sprint(i), job.Retry{}, func(ctxType) (string, error) {
							r.record("")
							return c.value, nil
						})
					}
					return err
				})
				kit.Says(r, r.enqueue("a").Wait(r.Context()), job.ErrDead, name)
				r.wantLog(1, "over half of its notes", "id=a")
				r.retryAll(1)
				r.wantJob("a", stream.JobDead, 1, "next round")
				kit.Eq(r, "steps that have run", len(r.events), c.steps)
			})
		})
	}
}
