package query

import (
	"cmp"
	"context"
	"errors"
	"math"
	"slices"

	"github.com/runnelmq/runnel/internal/queue/ledger"
	"github.com/runnelmq/runnel/internal/storage/jobtable"
)

// inHistory returns the finished job at an offset, without its record. Errors: ledger.ErrHistoryPending.
func inHistory(p *ledger.Partition, offset int64) (_ Job, ok bool, err error) {
	if p.Queue.Settings.KeepFinished == 0 {
		return Job{}, false, nil
	}
	ended, ok, err := p.Table.InHistory(offset)
	if p.Queue.IsHistoryPending() && !(ok && p.Queue.HasEndedHere(ended.Time)) {
		return Job{}, false, ledger.ErrHistoryPending
	}
	return FinishedJob(p, &ended, jobtable.Finished), ok && p.Queue.IsInHistory(ended.Time), err
}

// historyCursor goes through the history of one partition.
type historyCursor struct {
	partition *ledger.Partition
	read      []jobtable.Ended // the next jobs
	from      jobtable.Entry   // the entry at which the next read begins
	last      *jobtable.Ended  // the last one that was read for an id
	isOver    bool
	isPending bool // its further jobs have not arrived; see ledger.ErrHistoryPending
}

// historyAhead is the most jobs that a cursor holds.
const historyAhead = 64

// fill reads the next jobs that the filter may select.
func (c *historyCursor) fill(f *Filter) (err error) {
	p := c.partition
	if p.IsDeleted || !p.IsUsable() {
		c.isOver = true
		if p.IsDeleted {
			return nil
		}
		return p.Failed()
	}

	before := *c
	var job jobtable.Ended
	var ok bool
	switch {
	case f.Offset != nil:
		job, ok, err = p.Table.InHistory(max(*f.Offset, 0))
		c.isOver = true
	case f.ID != "":
		job, ok, err = p.Table.HistoryOfID(f.ID, c.last)
		c.last = &job
	default:
		c.read, err = p.Table.HistoryFrom(c.from, min(historyAhead, p.Queue.Limits.Chunk))
	}
	if ok {
		c.read = []jobtable.Ended{job}
	}
	// The jobs of one read have ended at the same time.
	if p.Queue.IsHistoryPending() && !(len(c.read) > 0 && p.Queue.HasEndedHere(c.read[0].Time)) {
		*c = before
		c.isPending = true
		return nil
	}
	if len(c.read) == 0 {
		c.isOver = true
	} else {
		c.from = c.read[len(c.read)-1].Position.Next()
	}
	return err
}

// historyScan merges the histories of partitions, the newest job first.
type historyScan struct {
	queue   *ledger.Queue
	query   *Query
	cursors []historyCursor
	isOver  bool
}

// scanHistory yields the selected jobs of the history.
func (r *Reader) scanHistory(ctx context.Context, query *Query, partitions []*ledger.Partition, yield func([]Job, error) bool) {
	q := r.queue
	s := historyScan{queue: q, query: query}
	for _, p := range partitions {
		s.cursors = append(s.cursors, historyCursor{partition: p, from: query.From.entryIn(p.TP, 0)})
	}
	for !s.isOver {
		if err := q.LockWithin(ctx); err != nil {
			yield(nil, err)
			return
		}
		jobs, err := s.step()
		q.UnlockAndSave()
		if len(jobs) > 0 && !yield(jobs, nil) {
			return
		}
		if errors.Is(err, ledger.ErrHistoryPending) {
			err = q.AwaitHistory(ctx)
			s.isOver = err != nil
		}
		if err != nil && !yield(nil, err) {
			return
		}
	}
}

// step selects the next jobs, as far as the budget lasts. It needs the lock.
func (s *historyScan) step() (selected []Job, err error) {
	q := s.queue
	limit := min(cmp.Or(s.query.Expected, math.MaxInt), q.Limits.Chunk)
	for q.HasBudget() && len(selected) < limit {
		c, isFilled := s.newest()
		if !isFilled {
			q.Spend(ledger.JobCost)
			if err := c.fill(&s.query.Filter); err != nil {
				return selected, c.partition.WrapError(err)
			}
			continue
		}
		if c == nil && slices.ContainsFunc(s.cursors, func(c historyCursor) bool { return c.isPending }) {
			return selected, ledger.ErrHistoryPending
		}
		if c == nil || !(s.query.WithExpired || q.IsInHistory(c.read[0].Time)) {
			s.isOver = true
			break
		}

		p := c.partition
		ended := &c.read[0]
		c.read = c.read[1:]
		job := FinishedJob(p, ended, jobtable.Finished)
		job.Position = Position{List: 1, At: ended.Position.At, TopicPartition: p.TP, Offset: ended.Position.Offset}
		job.IsInHistory = true
		q.Spend(ledger.RecordCost)
		selector := newSelector(p, s.query)
		if !p.IsDeleted && s.query.wantsStatus(&job.Status) && (s.query.NoRecords || selector.readRecord(&job)) {
			selected = append(selected, job)
		}
	}
	return selected, nil
}

// newest returns the cursor with the newest job, or nil at the end. If isFilled is false, it returns a cursor that the caller has to fill
// first.
func (s *historyScan) newest() (newest *historyCursor, isFilled bool) {
	for i := range s.cursors {
		c := &s.cursors[i]
		c.isPending = c.isPending && s.queue.IsHistoryPending()
		switch {
		case len(c.read) == 0 && !c.isOver && !c.isPending:
			return c, false
		case len(c.read) > 0 && (newest == nil || c.read[0].Time > newest.read[0].Time):
			newest = c
		}
	}
	return newest, true
}
