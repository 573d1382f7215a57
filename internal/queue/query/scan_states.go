package query

import (
	"cmp"
	"context"
	"math"
	"slices"

	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/queue/ledger"
	"github.com/runnelmq/runnel/internal/storage/jobtable"
)

// Position is a job's position in the order ByState. The zero value is before all.
type Position struct {
	List int   // counts through the states that were asked for, from 1
	At   int64 // see jobtable.Entry; for a retry, by the steady clock of its partition
	kafka.TopicPartition
	Offset int64
}

// listed is a span that has not been read yet.
type listed struct {
	partition *ledger.Partition
	entry     jobtable.Entry
	at        int64 // entry.At by a clock that all partitions share
}

func (a listed) compare(b listed) int {
	return cmp.Or(cmp.Compare(a.at, b.at), a.partition.TP.Compare(b.partition.TP), cmp.Compare(a.entry.Offset, b.entry.Offset))
}

// stateScan merges the indexes of one state over partitions.
type stateScan struct {
	queue      *ledger.Queue
	query      *Query
	partitions []*ledger.Partition
	state      jobtable.State
	from       Position // where the scan continues; the zero value is the beginning
	failure    error    // the first thing that could not be read
}

func (r *Reader) scanByState(ctx context.Context, query *Query, partitions []*ledger.Partition, yield func([]Job, error) bool) {
	if err := r.CatchUp(ctx); err != nil {
		yield(nil, err)
		return
	}
	if query.Sample == 0 {
		r.mergeStates(ctx, query, partitions, math.MaxInt, yield)
		return
	}

	counts, total, err := r.countStates(ctx, query.States, partitions)
	if err != nil {
		yield(nil, err)
		return
	}
	for i, p := range partitions {
		share := int(float64(counts[i])*float64(query.Sample)/float64(total+1)) + 1
		if counts[i] > 0 && !r.mergeStates(ctx, query, []*ledger.Partition{p}, min(share, query.Sample), yield) {
			return
		}
	}
}

// countStates counts the jobs in the states for each partition.
func (r *Reader) countStates(
	ctx context.Context, states []jobtable.State, partitions []*ledger.Partition,
) (counts []int64, total int64, _ error) {
	if err := r.queue.LockWithin(ctx); err != nil {
		return nil, 0, err
	}
	defer r.queue.Unlock()
	counts = make([]int64, len(partitions))
	for i, p := range partitions {
		for _, state := range states {
			if p.IsRecovered && !p.IsDeleted {
				counts[i] += p.Table.Count(state.Index())
			}
		}
		total += counts[i]
	}
	return counts, total, nil
}

// mergeStates yields up to limit jobs, and reports whether the caller wants more.
func (r *Reader) mergeStates(
	ctx context.Context, query *Query, partitions []*ledger.Partition, limit int, yield func([]Job, error) bool,
) bool {
	var failure error
	for list := max(query.From.List, 1); list <= len(query.States); list++ {
		s := stateScan{queue: r.queue, query: query, partitions: partitions, state: query.States[list-1]}
		if list == query.From.List {
			s.from = query.From
		}
		for more := true; more && limit > 0; {
			var jobs []Job
			var err error
			jobs, more, err = s.step(ctx, list, min(limit, cmp.Or(query.Expected, r.queue.Limits.Chunk)))
			if err != nil {
				yield(nil, err)
				return false
			}
			if failure == nil && s.failure != nil {
				failure = s.failure
				if !yield(nil, failure) {
					return false
				}
			}
			for _, job := range jobs {
				limit -= int(job.Status.Len())
			}
			if len(jobs) > 0 && !yield(jobs, nil) {
				return false
			}
		}
	}
	return true
}

// step reads the next jobs of up to n spans, and reports whether more may follow. It takes the lock for each partition and span.
func (s *stateScan) step(ctx context.Context, list, n int) (jobs []Job, more bool, err error) {
	spans, err := s.firstSpans(ctx, n)
	for _, span := range spans {
		if err := s.queue.LockWithin(ctx); err != nil {
			return nil, false, err
		}
		before := len(jobs)
		var next int64
		jobs, next = s.appendJobs(jobs, span)
		s.queue.Unlock()

		at := Position{List: list, At: span.entry.At, TopicPartition: span.partition.TP}
		for i := before; i < len(jobs); i++ {
			at.Offset = jobs[i].Status.Offset
			jobs[i].Position = at
		}
		at.Offset = next
		s.from = at
		if next <= span.entry.Offset || len(jobs) >= n {
			return jobs, true, nil
		}
	}
	return jobs, len(spans) == n, err
}

// firstSpans returns the first n spans from s.from on, over all partitions.
func (s *stateScan) firstSpans(ctx context.Context, n int) (first []listed, _ error) {
	for _, p := range s.partitions {
		if err := s.queue.LockWithin(ctx); err != nil {
			return nil, err
		}
		until := int64(ledger.Never)
		if len(first) == n {
			until = first[n-1].at - 1 // at the same time, earlier partitions come first
		}
		spans, err := s.spansOf(p, until, n)
		s.queue.Unlock()
		s.failure = cmp.Or(s.failure, err)
		if len(spans) > 0 {
			first = append(first, spans...)
			slices.SortFunc(first, listed.compare)
			first = first[:min(n, len(first))]
		}
	}
	return first, nil
}

// shiftOf returns by how much the times in a partition's index are ahead of the shared clock. Each partition orders its
// retries by a clock of its own.
func (s *stateScan) shiftOf(p *ledger.Partition) int64 {
	if p == nil || (s.state != jobtable.Retrying && s.state != jobtable.CopyFailed) {
		return 0
	}
	return p.SteadyShift
}

// startIn returns the first entry of a partition's index that is not before s.from.
func (s *stateScan) startIn(p *ledger.Partition) jobtable.Entry {
	return s.from.entryIn(p.TP, s.shiftOf(p)-s.shiftOf(s.queue.Partition(s.from.TopicPartition)))
}

// entryIn returns the first entry of a partition's index that is not before the position. The times of that index are
// ahead of the position's by shift.
func (from *Position) entryIn(tp kafka.TopicPartition, shift int64) jobtable.Entry {
	if from.List == 0 {
		return jobtable.Start
	}
	at := from.At + shift
	switch order := tp.Compare(from.TopicPartition); {
	case order < 0:
		return jobtable.Entry{At: at, Offset: math.MaxInt64}
	case order > 0:
		return jobtable.Entry{At: at}
	}
	return jobtable.Entry{At: at, Offset: from.Offset}
}

// spansOf returns up to n spans of a partition. It may leave out those whose time is above until.
func (s *stateScan) spansOf(p *ledger.Partition, until int64, n int) (spans []listed, _ error) {
	if p.IsDeleted {
		return nil, nil
	}
	if !p.IsRecovered {
		return nil, p.Failed()
	}
	from := s.startIn(p)
	shift := s.shiftOf(p)
	first, ok, err := p.Table.FirstEntry(s.state.Index())
	if !ok || max(first.At, from.At)-shift > until {
		return nil, err
	}
	entries, err := p.Table.Entries(s.state.Index(), from, n)
	for _, e := range entries {
		spans = append(spans, listed{p, e, e.At - shift})
	}
	return spans, err
}

// appendJobs appends the jobs of a span, unless the span has left the state since it was listed. It returns the offset at which to
// continue.
func (s *stateScan) appendJobs(jobs []Job, at listed) (_ []Job, next int64) {
	p := at.partition
	next = at.entry.Offset + 1
	if p.IsDeleted {
		return jobs, next
	}
	if !p.IsUsable() {
		s.failure = cmp.Or(s.failure, p.Failed())
		return jobs, next
	}

	var span jobtable.Job
	var ok bool
	var err error
	if s.state == jobtable.Accepted {
		span, ok, err = acceptedAt(p, at.entry)
	} else {
		span, err = p.Table.GetSingle(at.entry.Offset)
		ok = span.State == s.state
	}
	s.failure = cmp.Or(s.failure, err)
	if !ok || err != nil {
		return jobs, next
	}

	from := span.Offset
	if start := s.startIn(p); start.At == at.entry.At {
		from = max(from, start.Offset)
	}
	selector := newSelector(p, s.query)
	more, next := selector.appendSelected(nil, span, from, span.End())
	return append(jobs, more...), next
}
