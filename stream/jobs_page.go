package stream

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"

	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/queue"
	"github.com/runnelmq/runnel/internal/usercode"
)

// maxJobPage bounds the memory and the time of one call of Jobs.Page or Jobs.CountDead.
const maxJobPage = 100_000

// cursorFormat is the text of a queue.Position. A topic's name has no space.
const cursorFormat = "%d %d %d %d %s"

// Page returns up to limit jobs of one state, for a screen that shows a few at a time. Its cost does not grow with the
// number of jobs. Pass "" as from for the first page, and the returned next for each later one. After the last page,
// next is "".
//
// Scheduled and retrying jobs are ordered by their due time, and dead and finished ones by the time of their end. In a
// queue with QueueConfig.KeepFinished, the newest finished job comes first. Dead jobs that still lack their dead-letter copy
// come before the others. If the queue is behind its log, Page reads only a few
// thousand of the unread records, where List reads them all. It returns the jobs that it could read together with the
// first error. Errors: ErrInvalidConfig for a limit outside 1 to 100 000, an unknown state, or a from that Page has not
// returned.
func (j *Jobs) Page(ctx context.Context, state JobState, from string, limit int) (jobs []Job, next string, err error) {
	ctx = usercode.OrBackground(ctx)
	if err := checkJobLimit(limit); err != nil {
		return nil, "", err
	}
	if j.remote != nil {
		return j.remote.PageJobs(ctx, j.queue, state, from, limit)
	}
	var at queue.Position
	if from != "" {
		_, err := fmt.Sscanf(from, cursorFormat, &at.List, &at.At, &at.Offset, &at.Partition, &at.Topic)
		if err != nil || at.Offset < 0 {
			return nil, "", fmt.Errorf("%w: %.60q is not the start of a page of jobs", kafka.ErrInvalidConfig, from)
		}
	}
	q, filter, err := j.resolve(ctx, &JobFilter{States: []JobState{state}})
	if err != nil {
		return nil, "", err
	}

	query := queue.Query{Filter: filter, Order: queue.ByState, From: at, Expected: limit + 1}
	for found, unreadable := range q.Scan(ctx, query) {
		if unreadable != nil {
			err = cmp.Or(err, unreadable)
			continue
		}
		if len(jobs) == limit {
			at = found.Position
			return jobs, fmt.Sprintf(cursorFormat, at.List, at.At, at.Offset, at.Partition, at.Topic), err
		}
		jobs = append(jobs, newJob(&found))
	}
	return jobs, "", err
}

func checkJobLimit(limit int) error {
	if limit < 1 || limit > maxJobPage {
		return fmt.Errorf("%w: the limit is %d, and must be from 1 to %d", kafka.ErrInvalidConfig, limit, maxJobPage)
	}
	return nil
}

// DeadCount is the number of dead jobs whose last errors are of one kind.
type DeadCount struct {
	// ErrorKind is the error with "*" for each word that differs from job to job: one with "@", or of four or more
	// characters with a digit. JobFilter.ErrorKind selects the jobs.
	ErrorKind string
	Jobs      int
}

// CountDead groups the dead jobs by their errors, the most frequent first. If there are more than limit dead jobs, it
// counts a sample of about that size. Each partition contributes its share, taken from the jobs that died first. It
// reads no record. Errors: ErrInvalidConfig for a limit outside 1 to 100 000.
func (j *Jobs) CountDead(ctx context.Context, limit int) ([]DeadCount, error) {
	ctx = usercode.OrBackground(ctx)
	if j.remote != nil {
		return j.remote.CountDeadJobs(ctx, j.queue, limit)
	}
	if err := checkJobLimit(limit); err != nil {
		return nil, err
	}
	q, err := j.find(ctx)
	if err != nil {
		return nil, err
	}
	jobs := map[string]int{}
	query := queue.Query{Filter: deadJobs, Order: queue.ByState, NoRecords: true, Sample: limit}
	for job, err := range q.Scan(ctx, query) {
		if err != nil {
			return nil, err
		}
		jobs[queue.KindOf(job.Status.Reason)] += int(job.Status.Len())
	}

	var counts []DeadCount
	for kind, n := range jobs {
		counts = append(counts, DeadCount{kind, n})
	}
	slices.SortFunc(counts, func(a, b DeadCount) int {
		return cmp.Or(cmp.Compare(b.Jobs, a.Jobs), strings.Compare(a.ErrorKind, b.ErrorKind))
	})
	return counts, nil
}
