package stream

import (
	"cmp"
	"context"
	"fmt"

	"github.com/runnelmq/runnel/internal/backend"
	"github.com/runnelmq/runnel/internal/base/usercode"
	"github.com/runnelmq/runnel/internal/kafka"
)

// maxJobPage bounds the memory and the time of one call of Jobs.Page, or of a count of dead jobs.
const maxJobPage = 100_000

// Page returns up to limit jobs of one state, for a screen that shows a few at a time. Its cost does not grow with the
// number of jobs. Pass "" as from for the first page, and the returned next for each later one. After the last page,
// next is "".
//
// Scheduled and retrying jobs are ordered by their due time, and dead and finished ones by the time of their end. In a
// queue with QueueConfig.KeepFinished, the newest finished job comes first. Dead jobs that still lack their dead-letter copy
// come before the others.
//
// If the queue is closed or behind, Page reads only some of its unread records, for a few seconds at most, whereas List reads them all.
// The page then lacks the jobs of the remaining records, and may show jobs that they replace.
//
// Page returns the jobs that it could read together with the first error. Errors: ErrInvalidConfig for a limit outside 1 to
// 100 000, an unknown state, or a from that Page has not returned.
func (j *Jobs) Page(ctx context.Context, state JobState, from string, limit int) (jobs []Job, next string, err error) {
	if err := cmp.Or(checkJobLimit(limit), j.check()); err != nil {
		return nil, "", err
	}
	return j.backend().PageJobs(usercode.OrBackground(ctx), j.queue, state, from, limit)
}

func checkJobLimit(limit int) error {
	if limit < 1 || limit > maxJobPage {
		return fmt.Errorf("%w: the limit is %d, and must be from 1 to %d", kafka.ErrInvalidConfig, limit, maxJobPage)
	}
	return nil
}

// CountDead implements internals.CountDead.
func (jobsInside) CountDead(ctx context.Context, j *Jobs, limit int) ([]backend.DeadCount, error) {
	if err := j.check(); err != nil {
		return nil, err
	}
	return j.backend().CountDeadJobs(ctx, j.queue, limit)
}

// BusiestKeys implements internals.BusiestKeys.
func (jobsInside) BusiestKeys(ctx context.Context, j *Jobs) ([]backend.BusyKey[Job], error) {
	if err := j.check(); err != nil {
		return nil, err
	}
	return j.backend().BusiestKeys(ctx, j.queue)
}
