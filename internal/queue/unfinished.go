package queue

import (
	"context"
	"fmt"

	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/meta"
)

// Unfinished says which records of a partition a queue still needs.
type Unfinished struct {
	Open, Dead []meta.Range // of the offsets below Next, sorted
	Next       int64        // no record from here on is finished
}

// unfinishedChunk is the number of jobs that Unfinished reads while it holds the lock.
const unfinishedChunk = 2048

// Unfinished returns the records of a partition that the queue has not finished. It may include some that are finished
// during the call, and leaves out finished ones whose answers are not durable yet.
func (q *Queue) Unfinished(tp kafka.TopicPartition) (u Unfinished, err error) {
	if err := q.lock(); err != nil {
		return u, err
	}
	p := q.partition(tp)
	q.unlock()
	if p == nil {
		return u, kafka.ErrUnknownTopic
	}
	if err := p.catchUp(context.Background(), false); err != nil { // it dismisses dead jobs, if the queue is not open
		return u, err
	}

	var runs *runSet // of the first step
	for from := int64(0); runs == nil || from < u.Next; {
		if err := q.lock(); err != nil {
			return u, err
		}
		if runs == nil && p.runs != nil {
			runs = p.runs
			u.Next = runs.next
		}
		if p.deleted || runs == nil || p.runs != runs {
			err = fmt.Errorf("%w: %s has left queue %q, or its offset was set", kafka.ErrUnknownTopic, tp, q.name)
		} else {
			from, err = p.addUnfinished(&u, from)
		}
		q.unlock()
		if err != nil {
			return u, err
		}
	}
	return u, nil
}

// addUnfinished adds the next jobs from an offset on, and returns the offset to go on at.
func (p *partition) addUnfinished(u *Unfinished, from int64) (next int64, err error) {
	jobs, next, err := p.jobsIn(from, u.Next, unfinishedChunk)
	if err != nil {
		return from, err
	}
	// Between a repair and dropLostBook, lost jobs are missing without an error.
	_, isLost, err := p.queue.store.JobsLost(p.id, p.queue.name)
	if isLost && !p.book.IsCleared() {
		err = fmt.Errorf("%w: a repair has given up jobs in %s", kafka.ErrCorrupt, p.tp)
	}
	for _, job := range jobs {
		ranges := &u.Open
		if job.Status.State == meta.JobDead {
			ranges = &u.Dead
		}
		offset := job.Status.Offset
		if last := len(*ranges) - 1; last >= 0 && (*ranges)[last].To == offset {
			(*ranges)[last].To++
		} else {
			*ranges = append(*ranges, meta.Range{From: offset, To: offset + 1})
		}
	}
	return next, err
}

// FirstOpen returns the offset below which all records are finished or dead.
func (u *Unfinished) FirstOpen() int64 {
	if len(u.Open) > 0 {
		return u.Open[0].From
	}
	return u.Next
}
