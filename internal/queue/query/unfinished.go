package query

import (
	"context"
	"fmt"
	"slices"

	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/queue/ledger"
	"github.com/runnelmq/runnel/internal/storage/jobtable"
	"github.com/runnelmq/runnel/internal/storage/meta"
)

// Unfinished says which records of a partition a queue still needs.
type Unfinished struct {
	Open, Dead []meta.Range // of the offsets below Next, sorted
	Finished   []meta.Range // those in the history, and unless the result is exact, some between them
	Next       int64        // the queue needs all records from here on
	Spans      int64        // that were read; the call's duration grows with their number

	backlog int64 // the jobs among them in backlogStates
}

// FirstOpen returns the offset below which all records are finished or dead.
func (u *Unfinished) FirstOpen() int64 {
	if len(u.Open) > 0 {
		return u.Open[0].From
	}
	return u.Next
}

// Unfinished returns the records of a partition that the queue has not finished. It may include some that are finished
// during the call, and leaves out finished ones whose acknowledgements are not durable yet. It classifies nothing.
func (r *Reader) Unfinished(tp kafka.TopicPartition) (Unfinished, error) {
	return r.unfinished(tp, false)
}

// ExactlyUnfinished is like Unfinished, but reads the whole history. So it leaves out the recent duplicates and erased jobs.
func (r *Reader) ExactlyUnfinished(tp kafka.TopicPartition) (Unfinished, error) {
	return r.unfinished(tp, true)
}

func (r *Reader) unfinished(tp kafka.TopicPartition, isExact bool) (u Unfinished, err error) {
	q := r.queue
	ctx := context.Background()
	if err := q.Lock(); err != nil {
		return u, err
	}
	p := q.Partition(tp)
	q.Unlock()
	if p == nil {
		return u, kafka.ErrUnknownTopic
	}
	// Maintenance dismisses the expired dead jobs, which no timer does while the queue is not open.
	for more := true; more; {
		if err := q.Lock(); err != nil {
			return u, err
		}
		more = !p.IsDeleted && r.round.Maintain(p, TasksOfGet)
		if err := q.UnlockAndFlushIfFull(ctx, p.Topic); err != nil {
			return u, err
		}
	}

	restarts := int64(-1)
	for from := int64(0); restarts < 0 || from < u.Next; {
		if err := q.Lock(); err != nil {
			return u, err
		}
		switch {
		case p.IsDeleted || (restarts >= 0 && restarts != p.Restarts):
			err = fmt.Errorf("%w: %s has left queue %q, or its offset was set", kafka.ErrUnknownTopic, tp, q.Name)
		case !p.IsUsable():
			err = p.Failed()
		case restarts < 0:
			restarts = p.Restarts
			u.Next = min(p.Table.Next(), p.Bounds.Stable)
			fallthrough
		default:
			from, err = addUnfinished(p, &u, from)
		}
		q.Unlock()
		if err != nil {
			return u, err
		}
	}

	// The history comes last, so a job that is finished meanwhile is in one of the two.
	for from := int64(0); from != ledger.Never; {
		if err := q.Lock(); err != nil {
			return u, err
		}
		from, err = addHistory(p, &u, from, isExact)
		q.Unlock()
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

// backlogStates are the states of jobs that have waited only for their turn. For Unfinished, it makes no difference whether the queue has
// read such jobs.
var backlogStates = []jobtable.State{jobtable.Unclassified, jobtable.Fresh, jobtable.Held}

// addUnfinished adds the next jobs from an offset on, and returns the offset at which to continue.
func addUnfinished(p *ledger.Partition, u *Unfinished, from int64) (next int64, err error) {
	q := p.Queue
	spans, err := p.Table.Scan(jobtable.ByOffset, jobtable.Entry{Offset: from}, spanChunks*q.Limits.Chunk)
	if err != nil {
		return from, err
	}
	// Between a repair and the restart of the partition, lost jobs are missing without an error.
	_, isLost, err := q.Store.JobsLost(p.ID, q.Name)
	if isLost && !p.Table.IsCleared() {
		err = fmt.Errorf("%w: a repair has given up jobs in %s", kafka.ErrCorrupt, p.TP)
	}
	if len(spans) == 0 {
		return u.Next, err
	}

	var backlog int64
	for _, state := range backlogStates {
		backlog += p.Table.Count(state.Index())
	}
	for _, span := range spans {
		r := meta.Range{From: max(span.Offset, from), To: min(span.End(), u.Next)}
		if backlog-u.backlog == p.Table.Next()-r.From { // all the rest is backlog, and need not be read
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

// addHistory adds the next offsets of finished jobs that are still kept. It returns the offset at which to continue, or ledger.Never.
// Nearly all records that the queue has read within KeepFinished are needed. So unless isExact is set, it looks up only the jobs that were
// read earlier and finished late.
func addHistory(p *ledger.Partition, u *Unfinished, from int64, isExact bool) (next int64, err error) {
	q := p.Queue
	keep := q.Settings.KeepFinished
	if keep == 0 {
		return ledger.Never, nil
	}
	if q.IsHistoryPending() { // any record may be needed
		u.Finished = []meta.Range{{From: 0, To: u.Next}}
		return ledger.Never, nil
	}
	recent, ok, err := p.Table.UnreadAfter(q.TrustedNow() - keep.Milliseconds() + 1)
	if !ok {
		return ledger.Never, err
	}
	if isExact {
		recent = max(recent, u.Next)
	}
	runs, err := p.Table.HistoryRuns(from, spanChunks*q.Limits.Chunk)
	for _, run := range runs {
		if run.Offset >= recent {
			runs = nil
			break
		}
		u.Spans++
		if q.IsKept(run.Time, keep) {
			u.Finished = appendRange(u.Finished, meta.Range{From: run.Offset, To: min(run.End, recent)})
		}
		next = run.End
	}
	if len(runs) > 0 {
		return next, err
	}
	if recent < u.Next {
		u.Finished = appendRange(u.Finished, meta.Range{From: recent, To: u.Next})
	}
	return ledger.Never, err
}
