package queue

import (
	"cmp"
	"context"
	"math"
	"slices"

	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/meta"
)

// A search goes by offset, so it may pass millions of jobs before it finds one of a state. A page follows the index of
// the state instead, and its cost depends only on its length and on the number of partitions.

// Place is a job's position in the pages of its state. The zero value is before all.
type Place struct {
	// List counts through the indexes of the states that were asked for, and then the runs. It starts at 1.
	List int
	At   int64 // see meta.Entry
	kafka.TopicPartition
	Offset int64
}

func (a Place) compare(b Place) int {
	return cmp.Or(cmp.Compare(a.At, b.At), a.TopicPartition.Compare(b.TopicPartition), cmp.Compare(a.Offset, b.Offset))
}

// firstEntryIn returns the first entry of a partition's list that is not before the place.
func (a Place) firstEntryIn(list int, tp kafka.TopicPartition) meta.Entry {
	switch order := tp.Compare(a.TopicPartition); {
	case list > a.List:
		return meta.FirstEntry
	case order < 0:
		return meta.Entry{At: a.At, Offset: math.MaxInt64}
	case order > 0:
		return meta.Entry{At: a.At}
	}
	return meta.Entry{At: a.At, Offset: a.Offset}
}

// placedJob is a job that has not been read yet.
type placedJob struct {
	Place
	partition *partition
}

// pager collects one page.
type pager struct {
	queue      *Queue
	partitions []*partition
	filter     Filter
	from       Place
	failure    error // the first thing that could not be read

	// Each partition orders its retries by a clock of its own. The pager compares them by the queue's, which is shifts
	// behind. That one begins anew with each process, so a Place outside the pager has its partition's time.
	shifts map[kafka.TopicPartition]int64
}

// readShifts notes the partitions' clocks if the page needs them. It takes mu.
func (g *pager) readShifts(ctx context.Context) error {
	if !slices.Contains(g.filter.States, meta.JobRetrying) {
		return nil
	}
	if err := g.queue.lockWithin(ctx); err != nil {
		return err
	}
	defer g.queue.unlockAndSave()
	g.shifts = make(map[kafka.TopicPartition]int64, len(g.partitions))
	for _, p := range g.partitions {
		g.shifts[p.tp] = p.steadyShift
	}
	return nil
}

// shift returns by how much the times in a partition's list are ahead of the pager's.
func (g *pager) shift(list int, tp kafka.TopicPartition) int64 {
	if list != slices.Index(g.filter.States, meta.JobRetrying)+1 {
		return 0
	}
	return g.shifts[tp]
}

// Page returns up to limit jobs in the states, from a place on, and the place of the next one if there is one. It first
// reads a bounded number of new records. It goes on after what it cannot read, and returns the first error.
func (q *Queue) Page(ctx context.Context, states []meta.Index, from Place, limit int) (_ []Job, next *Place, _ error) {
	partitions, err := q.beginListing()
	if err != nil {
		return nil, nil, err
	}
	defer q.endListing()
	if err := q.ReadAhead(); err != nil {
		return nil, nil, err
	}

	g := pager{queue: q, partitions: partitions, filter: Filter{States: states}, from: from}
	if err := g.readShifts(ctx); err != nil {
		return nil, nil, err
	}
	g.from.At -= g.shift(from.List, from.TopicPartition)
	var placed []placedJob
	for list := max(from.List, 1); list <= len(states)+1 && len(placed) <= limit; list++ {
		found, err := g.firstOfList(ctx, list, limit+1-len(placed))
		if err != nil {
			return nil, nil, err
		}
		placed = append(placed, found...)
	}
	if len(placed) > limit {
		next = &placed[limit].Place
		next.At += g.shift(next.List, next.TopicPartition)
		placed = placed[:limit]
	}

	var jobs []Job
	for _, at := range placed {
		if err := q.lockWithin(ctx); err != nil {
			return nil, nil, err
		}
		job, ok, err := g.read(at)
		q.unlockAndSave()
		g.failure = cmp.Or(g.failure, err)
		if ok && err == nil {
			jobs = append(jobs, job)
		}
	}
	return jobs, next, g.failure
}

// firstOfList returns the first n jobs of one list over all partitions. It takes mu for each of them.
func (g *pager) firstOfList(ctx context.Context, list, n int) (first []placedJob, _ error) {
	for _, p := range g.partitions {
		if err := g.queue.lockWithin(ctx); err != nil {
			return nil, err
		}
		until := int64(math.MaxInt64)
		if len(first) == n {
			until = first[n-1].At - 1 // at the same At, earlier partitions come first
		}
		entries, err := g.entries(p, list, until, n)
		g.queue.unlockAndSave()
		g.failure = cmp.Or(g.failure, err)
		if len(entries) == 0 {
			continue
		}

		for _, e := range entries {
			first = append(first, placedJob{Place{list, e.At - g.shift(list, p.tp), p.tp, e.Offset}, p})
		}
		slices.SortFunc(first, func(a, b placedJob) int { return a.compare(b.Place) })
		first = first[:min(n, len(first))]
	}
	return first, nil
}

// entries returns up to n entries of a partition's list. It may leave out those whose At is above until.
func (g *pager) entries(p *partition, list int, until int64, n int) (entries []meta.Entry, _ error) {
	if p.deleted {
		return nil, nil
	}
	if p.runs == nil {
		return nil, p.failure.err
	}
	from := g.from.firstEntryIn(list, p.tp)
	if list <= len(g.filter.States) {
		index := g.filter.States[list-1]
		shift := g.shift(list, p.tp)
		if from != meta.FirstEntry {
			from.At += shift
		}
		first, ok, err := p.book.First(index)
		if !ok || max(first.At, from.At)-shift > until {
			return nil, err
		}
		return p.book.Entries(index, from, n)
	}

	if until < 0 {
		return nil, nil
	}
	start := max(from.Offset, 0)
	for r := range p.runs.from(start) {
		if r.State == meta.Finished || !g.filter.wants(p.asJob(r.from, r.status).State) {
			continue
		}
		for offset := max(r.from, start); offset < r.to && len(entries) < n; offset++ {
			entries = append(entries, meta.Entry{Offset: offset})
		}
	}
	return entries, nil
}

// read returns the job at a place with its record, unless it has left the states since.
func (g *pager) read(at placedJob) (job Job, ok bool, err error) {
	p := at.partition
	if p.deleted {
		return job, false, nil
	}
	if !p.refresh() {
		return job, false, p.failure.err
	}
	defer p.reportRemoved()

	if g.filter.wants(meta.Accepted) {
		job, ok, err = p.acceptedAt(meta.Entry{At: at.At, Offset: at.Offset})
	} else {
		job, ok, err = p.jobAt(at.Offset)
	}
	s := search{partition: p, filter: &g.filter, withRecords: true}
	ok = ok && s.selects(&job)
	return job, ok, cmp.Or(err, job.err)
}
