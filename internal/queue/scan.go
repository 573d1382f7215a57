package queue

import (
	"cmp"
	"context"
	"fmt"
	"iter"
	"math"
	"slices"

	"github.com/runnelmq/runnel/internal/jobtable"
	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/meta"
)

// Job is a job at one moment.
type Job struct {
	kafka.TopicPartition
	// Status has the state jobtable.Accepted for an accepted job. It may be a span if the query asks for no records.
	Status jobtable.Job
	Record Record // only its place, if it is accepted and has left the log
	Due    int64  // wall clock in ms of its next start, or else of when it became due; set with Record
	// Position is set in the order ByState.
	Position Position

	partition *partition
	span      jobtable.Job // the one that Status is a part of
	err       error        // its record cannot be read
}

// ScanOrder is the order in which Scan yields jobs.
type ScanOrder int8

const (
	// ByOffset is by topic, partition and offset. The accepted jobs of a partition follow its others. It covers every job
	// whose produce or commit has returned.
	ByOffset ScanOrder = iota
	// ByState follows the indexes of the filter's states; see Position. Its cost depends only on the number of jobs that
	// are yielded and on that of the partitions, so it covers only what CatchUp reaches.
	ByState
)

// Query says which jobs Scan yields, and how.
type Query struct {
	Filter
	Order     ScanOrder
	NoRecords bool

	// These are for ByState.
	From Position
	// Expected is how many jobs the caller is likely to take.
	Expected int
	// Sample, if not 0, limits the jobs to about that many: of each partition its share, and there the first.
	Sample int
}

// Scan yields the selected jobs. It yields an error for what it cannot read, and goes on. No lock is held during the
// loop's body, so a long scan does not see one moment.
func (q *Queue) Scan(ctx context.Context, query Query) iter.Seq2[Job, error] {
	return func(yield func(Job, error) bool) {
		for jobs, err := range q.chunks(ctx, &query, nil) {
			if err != nil && !yield(Job{}, err) {
				return
			}
			for _, job := range jobs {
				if !yield(job, job.err) {
					return
				}
			}
		}
	}
}

// chunks is Scan in the steps for which it holds mu. locked, if set, gets each chunk of ByOffset before mu is released.
func (q *Queue) chunks(ctx context.Context, query *Query, locked func([]Job)) iter.Seq2[[]Job, error] {
	return func(yield func([]Job, error) bool) {
		partitions, err := q.partitionsOf(ctx, &query.Filter)
		if err != nil {
			yield(nil, err)
			return
		}
		switch {
		case query.Order == ByState:
			q.scanByState(ctx, query, partitions, yield)
		case query.ID != "":
			q.scanID(ctx, query, partitions, locked, yield)
		default:
			q.scanByOffset(ctx, query, partitions, locked, yield)
		}
	}
}

// partitionsOf returns the partitions that a filter selects. It takes mu.
func (q *Queue) partitionsOf(ctx context.Context, f *Filter) ([]*partition, error) {
	q.mu.Lock()
	q.awaitCopier(ctx) // a job that the scan shows as dead is then dead for Stats too
	q.mu.Unlock()
	if err := q.lockWithin(ctx); err != nil {
		return nil, err
	}
	defer q.unlock()
	return slices.DeleteFunc(q.partitions(), func(p *partition) bool { return !f.wantsPartition(p) }), nil
}

func partitionError(p *partition, err error) error {
	if err == nil {
		return nil
	}
	return fmt.Errorf("%s: %w", p.tp, err)
}

// scanByOffset goes through one partition after the other.
func (q *Queue) scanByOffset(
	ctx context.Context, query *Query, partitions []*partition, locked func([]Job), yield func([]Job, error) bool,
) {
	catchUps := make([]*catchUp, len(partitions))
	for i, p := range partitions {
		catchUps[i] = p.beginCatchUp(ctx, tasksOfScan)
	}
	for i, p := range partitions {
		s := cursor{selector: newSelector(p, query), catchUp: catchUps[i], accepted: jobtable.Start}
		s.isChanging = locked != nil
		var failure error
		for !s.isOver {
			if err := q.lockWithin(ctx); err != nil {
				yield(nil, err)
				return
			}
			jobs, err := s.step()
			if locked != nil {
				locked(jobs)
			}
			storeErr := q.unlockAndBound(ctx, p.topic)
			failure = cmp.Or(err, storeErr)
			s.isOver = s.isOver || failure != nil
			if len(jobs) > 0 && !yield(jobs, nil) {
				return
			}
		}
		if err := partitionError(p, cmp.Or(s.catchUp.result(), failure)); err != nil && !yield(nil, err) {
			return
		}
	}
}

// cursor goes through the jobs of one partition by offset.
type cursor struct {
	selector
	catchUp *catchUp

	next     int64        // the offset to go on at
	ranges   []meta.Range // if isNarrowed: the offsets that are left, sorted
	accepted jobtable.Entry

	// For wasHeld.
	beganAt    int64 // wall clock in ms
	readyBatch int64 // if not 0, later ones have begun during the scan

	isChanging bool // the caller changes the jobs that it gets
	hasBegun   bool
	isNarrowed bool
	isOver     bool
}

// step returns the next selected jobs. mu is held.
func (c *cursor) step() (selected []Job, err error) {
	p := c.partition
	f := &c.query.Filter
	if p.deleted || !p.isUsable() {
		c.isOver = true
		if p.deleted {
			return nil, nil
		}
		return nil, p.failed()
	}

	// Without states to narrow it, the scan follows the classifying, so a change can finish jobs before they are stored.
	end := c.catchUp.goal.end
	if !c.catchUp.isDone {
		if end, err = c.coveredEnd(); err != nil {
			return nil, err
		}
		if c.next >= end || len(f.States) > 0 || f.Offset != nil && *f.Offset >= end {
			c.catchUp.step()
			return nil, nil
		}
	}
	if p.maintain(tasksOfScan) { // what has become due, or follows from the last change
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
	pending, ok, err := c.partition.nextPending(&c.catchUp.goal)
	if ok {
		return min(pending.Offset, c.catchUp.goal.end), nil
	}
	return min(c.partition.table.Next(), c.catchUp.goal.end), err
}

// noteBeginning prepares wasHeld, if a change selects ready jobs and no held ones.
func (c *cursor) noteBeginning() {
	p := c.partition
	if c.isChanging && c.query.wants(jobtable.Ready) && !c.query.wants(jobtable.Held) {
		p.readyBatch = readyBatch{}
		c.readyBatch = p.table.Sequence()
		c.beganAt = p.queue.now.wall
	}
}

// wasHeld reports whether a ready job has got its slot during the scan. Cancelling a key's ready job would otherwise go on
// to all its held ones.
func (c *cursor) wasHeld(job *jobtable.Job) bool {
	isNewlyReady := c.readyBatch != 0 && job.State == jobtable.Ready && job.ReadyBatch > c.readyBatch
	return isNewlyReady && job.Is(jobtable.HasSlot) && !job.Is(jobtable.Started) && job.NotBefore <= c.beganAt
}

// maxNarrowedChunks bounds the spans whose offsets a cursor takes from the indexes of their states.
const maxNarrowedChunks = 32

// narrow lists the spans to look at, if the filter leaves few.
func (c *cursor) narrow() error {
	table := c.partition.table
	f := &c.query.Filter
	if f.Offset != nil {
		c.isNarrowed = true
		if 0 <= *f.Offset && *f.Offset < table.Next() {
			c.ranges = []meta.Range{{From: *f.Offset, To: *f.Offset + 1}}
		}
		return nil
	}

	states := slices.DeleteFunc(slices.Clone(jobtable.States), func(s jobtable.State) bool { return !f.wants(s) })
	var spans int64
	for _, state := range states {
		spans += table.Spans(state.Index())
	}
	if len(f.States) == 0 || spans > int64(maxNarrowedChunks*c.partition.queue.limits.Chunk) {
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
	table := c.partition.table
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
	table := c.partition.table
	chunk := c.partition.queue.limits.Chunk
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
	table := c.partition.table
	last, err := table.Get(r.To - 1)
	switch {
	case err != nil:
		return nil, err
	case last.State != jobtable.Finished && last.Offset <= r.From:
		return []jobtable.Job{last}, nil
	case r.To-r.From == 1:
		return nil, nil
	}
	limit := min(r.To-r.From, int64(c.partition.queue.limits.Chunk))
	spans, err := table.Scan(jobtable.ByOffset, jobtable.Entry{Offset: r.From}, int(limit))
	return slices.DeleteFunc(spans, func(span jobtable.Job) bool { return span.Offset >= r.To }), err
}

// nextAccepted selects from the next jobs whose ids are remembered.
func (c *cursor) nextAccepted() (selected []Job, err error) {
	p := c.partition
	if !c.query.wants(jobtable.Accepted) {
		c.isOver = true
		return nil, nil
	}
	entries, err := p.table.Entries(jobtable.AcceptedIDs, c.accepted, p.queue.limits.Chunk)
	c.isOver = len(entries) == 0
	for _, e := range entries {
		job, ok, err := p.acceptedAt(e)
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
func (p *partition) acceptedAt(e jobtable.Entry) (_ jobtable.Job, ok bool, _ error) {
	if !p.queue.isInWindow(e.At, p.queue.now.wall) {
		return jobtable.Job{}, false, nil
	}
	return p.table.AcceptedAt(e)
}

// scanID finds the jobs with an id. It classifies only until an open one is known, since the rest are its duplicates.
func (q *Queue) scanID(
	ctx context.Context, query *Query, partitions []*partition, locked func([]Job), yield func([]Job, error) bool,
) {
	catchUps := make([]*catchUp, len(partitions))
	for i, p := range partitions {
		catchUps[i] = p.beginCatchUp(ctx, tasksOfGet)
	}
	// All partitions advance together, so that a job near the start of one is not found after the backlog of another.
	for left := slices.Clone(catchUps); len(left) > 0; {
		if isOpen, err := q.hasOpenJob(ctx, query.ID); err != nil || isOpen {
			break // the error comes again below
		}
		for _, c := range left {
			c.advance(ctx)
		}
		left = slices.DeleteFunc(left, func(c *catchUp) bool { return c.isDone })
	}

	for i, p := range partitions {
		jobs, err := p.selectID(ctx, query, locked)
		if len(jobs) > 0 && !yield(jobs, nil) {
			return
		}
		if err := partitionError(p, cmp.Or(catchUps[i].result(), err)); err != nil && !yield(nil, err) {
			return
		}
	}
}

// hasOpenJob reports whether the queue knows an open job with the id. It takes mu.
func (q *Queue) hasOpenJob(ctx context.Context, id string) (bool, error) {
	if err := q.lockWithin(ctx); err != nil {
		return false, err
	}
	defer q.unlock()
	for _, t := range q.topics {
		if t.jobs == nil {
			continue
		}
		owner, found, err := t.jobs.Owner(id)
		if err != nil {
			return false, err
		}
		if found && owner.IsOpen() && int(owner.Partition) < len(t.partitions) {
			p := t.partitions[owner.Partition]
			if p.isUsable() {
				return p.hasOpenJob(id, owner.Offset)
			}
		}
	}
	return false, nil
}

// selectID returns the partition's jobs with the query's id. It takes mu.
func (p *partition) selectID(ctx context.Context, query *Query, locked func([]Job)) (selected []Job, err error) {
	q := p.queue
	for more := true; more; {
		if err := q.lockWithin(ctx); err != nil {
			return nil, err
		}
		if more = !p.deleted && p.maintain(tasksOfGet); more {
			q.unlockAndSave()
		}
	}
	defer q.unlockAndSave()
	if p.deleted || !p.isUsable() || len(query.ID) > jobtable.MaxID {
		return nil, p.failed()
	}

	jobs, err := p.jobsWithID(query.ID)
	s := newSelector(p, query)
	for _, job := range jobs {
		selected, _ = s.appendSelected(selected, job, job.Offset, job.End())
	}
	if locked != nil {
		locked(selected)
	}
	return selected, err
}

// jobsWithID returns the partition's unfinished jobs with an id by offset, and then the accepted one.
func (p *partition) jobsWithID(id string) (jobs []jobtable.Job, err error) {
	q := p.queue
	if p.table.Spans(jobtable.ByOffset)+p.table.Spans(jobtable.AcceptedIDs) == 0 {
		return nil, nil
	}
	locations, err := p.topic.jobs.DeadWithID(id)
	if err != nil {
		return nil, err
	}
	owner, found, err := p.topic.jobs.Owner(id)
	if err != nil {
		return nil, err
	}
	if found && owner.IsOpen() && !slices.Contains(locations, owner.Location) {
		locations = append(locations, owner.Location)
	}
	slices.SortFunc(locations, func(a, b jobtable.Location) int { return cmp.Compare(a.Offset, b.Offset) })

	for _, at := range locations {
		if at.Partition != p.tp.Partition {
			continue
		}
		job, err := p.currentJob(at.Offset)
		if err != nil {
			return nil, err
		}
		if job.State != jobtable.Finished {
			jobs = append(jobs, job)
		}
	}
	isAccepted := found && owner.List == jobtable.AcceptedIDs && owner.Partition == p.tp.Partition
	if isAccepted && q.isInWindow(owner.Time, q.now.wall) {
		jobs = append(jobs, owner.AcceptedJob(id))
	}
	return jobs, nil
}

// currentJob returns a single job. It does not wait for maintenance to reach one whose time has come.
func (p *partition) currentJob(offset int64) (jobtable.Job, error) {
	job, err := p.table.GetSingle(offset)
	isDue := job.State == jobtable.Scheduled && !p.rules().isEarly(&job) ||
		job.State == jobtable.Retrying && job.RetryAt <= p.steady()
	if err != nil || !isDue {
		return job, err
	}
	if _, err := p.apply(job, job, event{kind: timeCame}); err != nil {
		return job, err
	}
	return p.table.GetSingle(offset)
}

// selector applies a query to the spans of one partition, and reads their records.
type selector struct {
	partition *partition
	query     *Query
	keyHash   int64
}

func newSelector(p *partition, query *Query) selector {
	return selector{partition: p, query: query, keyHash: hashKey(query.Key)}
}

// isFull reports whether a step has to end with these jobs.
func (s *selector) isFull(selected []Job) bool {
	q := s.partition.queue
	return len(selected) >= q.limits.Chunk || !q.hasBudget()
}

// appendSelected appends the selected jobs of a span in [from, to). It returns the offset to go on at, which is below to
// if the step is full. A job whose record is needed and cannot be read is selected, with that error.
func (s *selector) appendSelected(selected []Job, span jobtable.Job, from, to int64) (_ []Job, next int64) {
	p := s.partition
	f := &s.query.Filter
	end := to
	if f.Offset != nil && from <= *f.Offset && *f.Offset < to {
		from = *f.Offset
		to = from + 1
	}
	part := span.Cut(from, to)
	knowsKey := f.Key == nil || span.Key != 0
	if !f.wantsStatus(&part) || f.Key != nil && knowsKey && span.Key != s.keyHash {
		return selected, end
	}
	if s.query.NoRecords && knowsKey {
		return append(selected, Job{TopicPartition: p.tp, Status: part, partition: p, span: span}), end
	}

	for offset := from; offset < to; offset++ {
		job := Job{TopicPartition: p.tp, Status: span.Cut(offset, offset+1), partition: p, span: span}
		if s.readRecord(&job) {
			selected = append(selected, job)
		}
		if s.isFull(selected) && offset+1 < to {
			return selected, offset + 1
		}
	}
	return selected, end
}

// readRecord completes a job, and reports whether the query selects it.
func (s *selector) readRecord(job *Job) bool {
	p := s.partition
	status := &job.Status
	p.queue.spend(recordCost)
	rec, ok, _, err := p.recordAt(status.Offset)
	switch {
	case err != nil:
		job.err = err
		return true
	case !ok && status.State == jobtable.Accepted:
		job.Record = Record{TopicPartition: p.tp}
		job.Record.Offset = status.Offset
		job.Record.Timestamp = kafka.NoTimestamp
		return s.query.wantsRecord(&job.Record)
	case !ok: // maintenance is about to finish it
		return false
	}

	job.Record = rec
	switch {
	case status.State == jobtable.Retrying:
		job.Due = p.queue.now.wall + status.RetryAt - p.steady()
	case status.State == jobtable.Scheduled:
		job.Due = status.NotBefore
	case status.State == jobtable.Accepted:
		described, _ := p.queue.jobOf(&rec)
		job.Due = described.Since
	case status.Is(jobtable.Undated):
		job.Due = max(rec.Timestamp, status.Since)
	default:
		job.Due = status.Since
	}
	return s.query.wantsRecord(&rec)
}
