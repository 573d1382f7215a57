package job_test

import (
	"errors"
	"fmt"
	"os"
	"strings"
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/job"
	"github.com/runnelmq/runnel/stream/streamtest"
)

// The handler must not act on a note that the disk has refused.
func TestTryOnAFailingDisk(t *testing.T) {
	for failsAt, want := range map[string]string{"start": "", "failure": "card", "refund": "card declined"} {
		t.Run(failsAt, func(t *testing.T) {
			withDiskRig(t, job.Config{}, func(r *rig) {
				lift := func() {}
				reach := func(point string) {
					if point == failsAt {
						lift = streamtest.FailMetadata(r, r.eng)
					}
				}
				r.run(func(ctx ctxType, j *textJob) error {
					if j.Attempt > 1 {
						return nil
					}
					defer func() { lift() }()
					reach("start")
					_, err := r.try(ctx, "card", once, func(ctxType, int) error {
						reach("failure")
						return errBroken
					})
					if _, ok := errors.AsType[*job.StepError](err); ok {
						r.record("declined")
						reach("refund")
						_, err = r.try(ctx, "refund", job.Retry{}, failFirst(0))
					}
					return err
				})
				r.enqueue("a")
				kit.Advance(time.Hour)
				r.wantEvents(want)
			})
		})
	}
}

func TestUnreadableFailureIsNotTakenForNone(t *testing.T) {
	withRig(t, job.Config{}, func(r *rig) {
		r.run(func(ctx ctxType, j *textJob) error {
			kit.Check(r, j.Delivery.Save(ctx, "try:card", []byte("{")))
			return errOf(r.try(ctx, "card", once, failFirst(0)))
		})
		r.enqueue("a")
		r.wantJob("a", stream.JobRetrying, 1, "the note of its failures")
		r.wantEvents("")
	})
}

func TestDoubtOutlastsRunNow(t *testing.T) {
	withRig(t, job.Config{}, func(r *rig) {
		r.run(func(ctx ctxType, j *textJob) error {
			return errOf(r.try(ctx, "card", once, func(_ ctxType, calls int) error {
				return map[int]error{1: os.ErrDeadlineExceeded, 2: errBroken}[calls]
			}))
		})
		r.enqueue("a")
		r.wantJob("a", stream.JobDead, 1, "timeout; it may have had its effect")
		r.retryAll(1)
		r.wantJob("a", stream.JobDead, 1, "broken; it may have had its effect")
	})
}

// Another attempt of the outer step would only get the saved failure again.
func TestInnerFailureEndsTheOuterStep(t *testing.T) {
	withRig(t, job.Config{}, func(r *rig) {
		r.run(func(ctx ctxType, j *textJob) error {
			return errOf(r.try(ctx, "outer", job.Retry{}, func(ctx ctxType, _ int) error {
				return errOf(r.try(ctx, "inner", once, failFirst(1)))
			}))
		})
		r.enqueue("a")
		r.wantJob("a", stream.JobDead, 1, `"outer" has failed in attempt 1`)
		r.wantEvents("outer inner")
	})
}

func TestStepStaysFailedAfterAFinishThatFails(t *testing.T) {
	withRig(t, job.Config{}, func(r *rig) {
		r.run(func(ctx ctxType, j *textJob) error {
			_, err := r.try(ctx, "card", once, failFirst(1))
			r.record("finish")
			if r.count("finish") == 1 {
				return j.Finish(ctx, strings.Repeat("x", stream.MaxJobValue))
			}
			return j.Finish(ctx, fmt.Sprint("declined: ", err != nil))
		})
		r.enqueue("a")
		r.wantJob("a", stream.JobDead, 1, "finish")
		r.retryAll(1)
		r.wantResult("a", "declined: true")
	})
}

// A caller that wants no result misses none.
func TestWaitForAJobThatHasLeftTheHistory(t *testing.T) {
	withDaysRig(t, job.Config{Queue: stream.QueueConfig{DedupWindow: 7 * day}}, func(r *rig) {
		r.run(func(ctx ctxType, j *textJob) error { return j.Finish(ctx, "done") })
		ticket := r.enqueue("a")
		kit.Advance(2 * day)
		kit.Check(r, ticket.Wait(r.Context()))
		r.wantUnknown(ticket)
	})
}

func TestSleepWarnsOfTheLimitOfNotes(t *testing.T) {
	kit.Slow(t)
	withRig(t, job.Config{}, func(r *rig) {
		r.run(func(ctx ctxType, _ *textJob) error {
			for i := range 9 { // the last one takes the job past the half
				large := func(ctxType) (string, error) { return strings.Repeat("x", 1000_000), nil }
				kit.Must(job.Try(ctx, fmt.Sprint(i), job.Retry{}, large))(r)
			}
			r.wantLog(0, "over half of its notes")
			return job.Sleep(ctx, "rest", 0)
		})
		kit.Check(r, r.enqueue("a").Wait(r.Context()))
		r.wantLog(1, "over half of its notes")
	})
}
