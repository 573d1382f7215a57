package query

import (
	"cmp"
	"context"
	"iter"
	"math"
	"slices"

	"github.com/runnelmq/runnel/internal/queue/ledger"
	"github.com/runnelmq/runnel/internal/queue/rules"
	"github.com/runnelmq/runnel/internal/storage/jobtable"
	"github.com/runnelmq/runnel/internal/storage/meta"
)

// ScanOrder is the order in which Scan yields jobs.
type ScanOrder int8

const (
	// ByOffset orders by topic, partition and offset. The accepted jobs of a partition come after its other jobs. If the queue has a
	// history, the jobs of the history come after all partitions instead. The scan covers every job whose produce or commit has
	// returned.
	ByOffset ScanOrder = iota
	// ByState uses the order of the indexes of the filter's states; see Position. It covers only what Reader.CatchUp reaches. Apart from
	// that call, its cost depends only on the number of yielded jobs and the number of partitions.
	ByState
)

// Query says which jobs Scan yields, and how.
type Query struct {
	Filter
	Order     ScanOrder
	NoRecords bool
	// NoHistory takes the finished jobs from the remembered ids, also in a queue that has a history.
	NoHistory bool
	// WithExpired takes the finished jobs from the history, also those that are still stored after KeepFinished.
	WithExpired bool
	// IsRevival says that the caller calls keys.AddMissingKey for each job before the lock is released. Jobs that may lack their keys then
	// come one by one, and the reads of their records count against the budget.
	IsRevival bool

	// These are for ByState.
	From Position
	// Expected is how many jobs the caller is likely to take.
	Expected int
	// Sample, if not 0, limits the result to about that many jobs. Each partition contributes its first jobs, in proportion to how many
	// it has.
	Sample int

	wantsLast  bool // only the job of an id that has ended last counts, so most of its dead jobs are left out
	hasHistory bool // the queue has one, so the finished jobs come from there
}

// Scan yields the selected jobs. It yields an error for what it cannot read, and continues. No lock is held during the loop's body, so a
// long scan is not a snapshot.
func (r *Reader) Scan(ctx context.Context, query Query) iter.Seq2[Job, error] {
	return func(yield func(Job, error) bool) {
		for jobs, err := range r.Chunks(ctx, &query, nil) {
			if err != nil && !yield(Job{}, err) {
				return
			}
			for _, job := range jobs {
				if !yield(job, job.Err) {
					return
				}
			}
		}
	}
}

// Chunks is like Scan, but yields together the jobs that it selects under one hold of the lock. With the order ByOffset, locked, if set,
// is called with each chunk before the lock is released.
func (r *Reader) Chunks(ctx context.Context, query *Query, locked func([]Job)) iter.Seq2[[]Job, error] {
	return func(yield func([]Job, error) bool) {
		partitions, err := r.PartitionsOf(ctx, &query.Filter)
		if err != nil {
			yield(nil, err)
			return
		}
		query.hasHistory = query.WithExpired || (r.queue.ReadSettings().KeepFinished > 0 && !query.NoHistory)
		wantsMore := true
		unfinished := func(jobs []Job, err error) bool {
			wantsMore = yield(jobs, err)
			return wantsMore
		}
		isOnlyHistory := query.hasHistory && slices.Equal(query.States, []jobtable.State{jobtable.Accepted})
		switch {
		case query.Order == ByState && isOnlyHistory:
		case query.Order == ByState:
			r.scanByState(ctx, query, partitions, yield)
			return
		case query.ID != "":
			r.scanID(ctx, query, partitions, locked, unfinished)
		default:
			r.scanByOffset(ctx, query, partitions, locked, unfinished)
		}
		if wantsMore && query.hasHistory && query.Wants(jobtable.Accepted) && locked == nil {
			r.scanHistory(ctx, query, partitions, yield)
		}
	}
}

// scanByOffset goes through one partition after the other.
func (r *Reader) scanByOffset(
	ctx context.Context, query *Query, partitions []*ledger.Partition, locked func([]Job), yield func([]Job, error) bool,
) {
	catchUps := make([]*CatchUp, len(partitions))
	for i, p := range partitions {
		catchUps[i] = r.BeginCatchUp(ctx, p, TasksOfScan)
	}
	r.copier.CatchUp(ctx) // a partition that has just been loaded may owe copies
	replacements := unreadReplacements{reader: r}
	for i, p := range partitions {
		s := cursor{selector: newSelector(p, query), catchUp: catchUps[i], accepted: jobtable.Start}
		s.isChanging = locked != nil
		var failure error
		for !s.isOver {
			if err := r.queue.LockWithin(ctx); err != nil {
				yield(nil, err)
				return
			}
			before := s
			jobs, err := s.step()
			if jobIDs := idsOf(jobs); replacements.mustReadFor(jobIDs) {
				r.queue.UnlockAndSave()
				replacements.readFor(ctx, jobIDs)
				s = before // the step is taken again
				continue
			}
			if locked != nil {
				locked(jobs)
			}
			storeErr := r.queue.UnlockAndFlushIfFull(ctx, p.Topic)
			failure = cmp.Or(err, storeErr)
			s.isOver = s.isOver || failure != nil
			if len(jobs) > 0 && !yield(jobs, nil) {
				return
			}
		}
		if err := p.WrapError(cmp.Or(s.catchUp.result(), failure)); err != nil && !yield(nil, err) {
			return
		}
	}
}

// cursor goes through the jobs of one partition by offset.
type cursor struct {
	selector
	catchUp *CatchUp

	next     int64        // the offset at which to continue
	ranges   []meta.Range // if isNarrowed: the offsets that are left, sorted
	accepted jobtable.Entry

	// For wasHeld.
	beganAt     int64 // wall clock in ms
	beganSteady int64 // the same time by the steady clock
	readyBatch  int64 // if not 0, later ones have begun during the scan

	isChanging bool // the caller changes the jobs that it gets
	hasBegun   bool
	isNarrowed bool
	isOver     bool
}

// step returns the next selected jobs. It needs the lock.
func (c *cursor) step() (selected []Job, err error) {
	p := c.partition
	f := &c.query.Filter
	if p.IsDeleted || !p.IsUsable() {
		c.isOver = true
		if p.IsDeleted {
			return nil, nil
		}
		return nil, p.Failed()
	}

	// Unless states narrow it, the scan keeps pace with the classifying, so a change can finish jobs before they are stored.
	end := c.catchUp.goal.End
	if !c.catchUp.isDone {
		if end, err = c.coveredEnd(); err != nil {
			return nil, err
		}
		if c.next >= end || len(f.States) > 0 || (f.Offset != nil && *f.Offset >= end) {
			c.catchUp.Step()
			return nil, nil
		}
	}
	if c.catchUp.reader.round.Maintain(p, TasksOfScan) { // what has become due, or follows from the last change
		return nil, nil
	}
	if !c.hasBegun {
		c.hasBegun = true
		c.noteBeginning()
		if err := c.narrow(); err != nil {
			return nil, err
		}
	}

	if c.next < end {
		return c.nextUnfinished(end)
	}
	return c.nextAccepted()
}

// coveredEnd returns the offset below which the catching up has nothing left to do.
func (c *cursor) coveredEnd() (int64, error) {
	pending, ok, err := c.partition.NextPending(&c.catchUp.goal)
	if ok {
		return min(pending.Offset, c.catchUp.goal.End), nil
	}
	return min(c.partition.Table.Next(), c.catchUp.goal.End), err
}

// noteBeginning records when the scan began, for wasHeld. That is needed only if the caller changes ready jobs, but not held ones.
func (c *cursor) noteBeginning() {
	p := c.partition
	if c.isChanging && c.query.Wants(jobtable.Ready) && !c.query.Wants(jobtable.Held) {
		c.catchUp.reader.round.EndReadyBatch(p)
		c.readyBatch = p.Table.Sequence()
		c.beganAt = p.Queue.Now.Wall
		c.beganSteady = p.Steady()
	}
}

// wasHeld reports whether a ready job got its slot during the scan. The scan skips such a job. Otherwise cancelling a key's ready job
// would make the next held job ready and cancel it too, and so on.
func (c *cursor) wasHeld(job *jobtable.Job) bool {
	isNewlyReady := c.readyBatch != 0 && job.State == jobtable.Ready && job.ReadyBatch > c.readyBatch
	if rules.IsAside(job) {
		isNewlyReady = isNewlyReady && job.RetryAt > c.beganSteady
	}
	return isNewlyReady && job.Is(jobtable.HasSlot) && !job.Is(jobtable.Started) && job.NotBefore <= c.beganAt
}

// maxNarrowedChunks bounds the spans whose offsets a cursor takes from the indexes of their states.
const maxNarrowedChunks = 32

// narrow lists the spans to look at, if the filter leaves few.
func (c *cursor) narrow() error {
	table := c.partition.Table
	f := &c.query.Filter
	if f.Offset != nil {
		c.isNarrowed = true
		if 0 <= *f.Offset && *f.Offset < table.Next() {
			c.ranges = []meta.Range{{From: *f.Offset, To: *f.Offset + 1}}
		}
		return nil
	}

	states := slices.DeleteFunc(slices.Clone(jobtable.States), func(s jobtable.State) bool { return !f.Wants(s) })
	var spans int64
	for _, state := range states {
		spans += table.Spans(state.Index())
	}
	if len(f.States) == 0 || spans > int64(maxNarrowedChunks*c.partition.Queue.Limits.Chunk) {
		return nil
	}
	for _, state := range states {
		if err := c.addRanges(state.Index()); err != nil {
			return err
		}
	}
	slices.SortFunc(c.ranges, func(a, b meta.Range) int { return cmp.Compare(a.From, b.From) })
	c.isNarrowed = true
	return nil
}

// addRanges adds the offsets of all jobs in an index. It reads the jobs only if some share a span.
func (c *cursor) addRanges(i jobtable.Index) error {
	table := c.partition.Table
	if table.Count(i) == table.Spans(i) {
		entries, err := table.Entries(i, jobtable.Start, math.MaxInt)
		for _, e := range entries {
			c.ranges = append(c.ranges, meta.Range{From: e.Offset, To: e.Offset + 1})
		}
		return err
	}
	spans, err := table.Scan(i, jobtable.Start, math.MaxInt)
	for _, span := range spans {
		c.ranges = append(c.ranges, meta.Range{From: span.Offset, To: span.End()})
	}
	return err
}

// nextUnfinished selects from the next spans below end.
func (c *cursor) nextUnfinished(end int64) (selected []Job, err error) {
	spans, err := c.nextSpans()
	if err != nil {
		return nil, err
	}
	if len(spans) == 0 && len(c.ranges) == 0 {
		c.next = end
	}
	for _, span := range spans {
		if max(span.Offset, c.next) >= end {
			c.next = end
			break
		}
		if span.End() <= c.next {
			continue
		}
		if c.wasHeld(&span) {
			c.next = min(span.End(), end)
			continue
		}
		selected, c.next = c.appendSelected(selected, span, max(span.Offset, c.next), min(span.End(), end))
		if c.isFull(selected) {
			break
		}
	}
	return selected, nil
}

func (c *cursor) nextSpans() (spans []jobtable.Job, err error) {
	table := c.partition.Table
	chunk := c.partition.Queue.Limits.Chunk
	if !c.isNarrowed {
		return table.Scan(jobtable.ByOffset, jobtable.Entry{Offset: c.next}, chunk)
	}

	for len(c.ranges) > 0 && c.ranges[0].To <= c.next {
		c.ranges = c.ranges[1:]
	}
	ranges := c.ranges[:min(len(c.ranges), chunk)]
	for _, r := range ranges {
		r.From = max(r.From, c.next)
		found, err := c.spansIn(r)
		if err != nil {
			return nil, err
		}
		spans = append(spans, found...)
		if len(spans) >= chunk { // the range may have more
			break
		}
	}
	if len(spans) == 0 {
		c.ranges = c.ranges[len(ranges):]
	}
	return spans, nil
}

// spansIn returns the spans that have offsets of a range, up to a chunk. The range was one span, which may have been
// split since.
func (c *cursor) spansIn(r meta.Range) ([]jobtable.Job, error) {
	table := c.partition.Table
	last, err := table.Get(r.To - 1)
	switch {
	case err != nil:
		return nil, err
	case last.State != jobtable.Finished && last.Offset <= r.From:
		return []jobtable.Job{last}, nil
	case r.To-r.From == 1:
		return nil, nil
	}
	limit := min(r.To-r.From, int64(c.partition.Queue.Limits.Chunk))
	spans, err := table.Scan(jobtable.ByOffset, jobtable.Entry{Offset: r.From}, int(limit))
	return slices.DeleteFunc(spans, func(span jobtable.Job) bool { return span.Offset >= r.To }), err
}

// nextAccepted selects from the next jobs whose ids are remembered.
func (c *cursor) nextAccepted() (selected []Job, err error) {
	p := c.partition
	if !c.query.Wants(jobtable.Accepted) || c.query.hasHistory {
		c.isOver = true
		return nil, nil
	}
	entries, err := p.Table.Entries(jobtable.AcceptedIDs, c.accepted, p.Queue.Limits.Chunk)
	c.isOver = len(entries) == 0
	for _, e := range entries {
		job, ok, err := acceptedAt(p, e)
		if err != nil {
			return selected, err
		}
		if ok {
			selected, _ = c.appendSelected(selected, job, job.Offset, job.End())
		}
		c.accepted = e.Next()
		if c.isFull(selected) {
			break
		}
	}
	return selected, err
}

// acceptedAt returns the job of an entry of jobtable.AcceptedIDs, if its id is still remembered.
func acceptedAt(p *ledger.Partition, e jobtable.Entry) (_ jobtable.Job, ok bool, _ error) {
	if !p.Queue.IsInWindow(e.At, p.Queue.Now.Wall) {
		return jobtable.Job{}, false, nil
	}
	return p.Table.AcceptedAt(e)
}
