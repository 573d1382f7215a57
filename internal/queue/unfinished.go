package queue

import (
	"context"
	"fmt"
	"slices"

	"github.com/runnelmq/runnel/internal/jobtable"
	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/meta"
)

// Unfinished says which records of a partition a queue still needs.
type Unfinished struct {
	Open, Dead []meta.Range // of the offsets below Next, sorted
	Finished   []meta.Range // those in the history, and some between them
	Next       int64        // the queue needs all records from here on
	Spans      int64        // that were read; the time of the call follows their number

	backlog int64 // the jobs among them in backlogStates
}

// Unfinished returns the records of a partition that the queue has not finished. It may include some that are finished
// during the call, and leaves out finished ones whose acknowledgements are not durable yet. It classifies nothing.
func (q *Queue) Unfinished(tp kafka.TopicPartition) (u Unfinished, err error) {
	ctx := context.Background()
	if err := q.lock(); err != nil {
		return u, err
	}
	p := q.partition(tp)
	q.unlock()
	if p == nil {
		return u, kafka.ErrUnknownTopic
	}
	// It dismisses dead jobs, if the queue is not open.
	for more := true; more; {
		if err := q.lock(); err != nil {
			return u, err
		}
		more = !p.deleted && p.maintain(tasksOfGet)
		if err := q.unlockAndBound(ctx, p.topic); err != nil {
			return u, err
		}
	}

	restarts := int64(-1)
	for from := int64(0); restarts < 0 || from < u.Next; {
		if err := q.lock(); err != nil {
			return u, err
		}
		switch {
		case p.deleted || restarts >= 0 && restarts != p.restarts:
			err = fmt.Errorf("%w: %s has left queue %q, or its offset was set", kafka.ErrUnknownTopic, tp, q.name)
		case !p.isUsable():
			err = p.failed()
		case restarts < 0:
			restarts = p.restarts
			u.Next = min(p.table.Next(), p.bounds.Stable)
			fallthrough
		default:
			from, err = p.addUnfinished(&u, from)
		}
		q.unlock()
		if err != nil {
			return u, err
		}
	}

	// The history comes last, so a job that is finished meanwhile is in one of the two.
	for from := int64(0); from != never; {
		if err := q.lock(); err != nil {
			return u, err
		}
		from, err = p.addHistory(&u, from)
		q.unlock()
		if err != nil {
			return u, err
		}
	}
	return u, nil
}

// spanChunks is the number of chunks that Unfinished reads at a time. Its spans need no records.
const spanChunks = 8

// appendRange adds a range that is not before the others.
func appendRange(ranges []meta.Range, r meta.Range) []meta.Range {
	if last := len(ranges) - 1; last >= 0 && ranges[last].To == r.From {
		ranges[last].To = r.To
		return ranges
	}
	return append(ranges, r)
}

// backlogStates are those of the jobs that have waited only for their turn. It makes no difference whether the queue has
// read them.
var backlogStates = []jobtable.State{jobtable.Unclassified, jobtable.Fresh, jobtable.Held}

// addUnfinished adds the next jobs from an offset on, and returns the offset to go on at.
func (p *partition) addUnfinished(u *Unfinished, from int64) (next int64, err error) {
	q := p.queue
	spans, err := p.table.Scan(jobtable.ByOffset, jobtable.Entry{Offset: from}, spanChunks*q.limits.Chunk)
	if err != nil {
		return from, err
	}
	// Between a repair and dropLostTable, lost jobs are missing without an error.
	_, isLost, err := q.store.JobsLost(p.id, q.name)
	if isLost && !p.table.IsCleared() {
		err = fmt.Errorf("%w: a repair has given up jobs in %s", kafka.ErrCorrupt, p.tp)
	}
	if len(spans) == 0 {
		return u.Next, err
	}

	var backlog int64
	for _, state := range backlogStates {
		backlog += p.table.Count(state.Index())
	}
	for _, span := range spans {
		r := meta.Range{From: max(span.Offset, from), To: min(span.End(), u.Next)}
		if backlog-u.backlog == p.table.Next()-r.From { // all the rest is backlog, and need not be read
			u.Next = min(u.Next, r.From)
		}
		if r.From >= min(r.To, u.Next) {
			return u.Next, err
		}
		u.Spans++
		if slices.Contains(backlogStates, span.State) {
			u.backlog += r.To - r.From
		}

		if span.State == jobtable.Dead || span.State == jobtable.CopyFailed {
			u.Dead = appendRange(u.Dead, r)
		} else {
			u.Open = appendRange(u.Open, r)
		}
		next = r.To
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
