package queue

import (
	"cmp"
	"context"
	"math"
	"time"

	"github.com/runnelmq/runnel/internal/jobtable"
	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/meta"
)

// With KeepFinished, the tables list the finished jobs for that long. This file reads and expires that history.

// isInHistory reports whether a job that has ended at that time of the wall clock is still listed.
func (q *Queue) isInHistory(ended int64) bool {
	keep := q.settings.KeepFinished
	return keep > 0 && kafka.Elapsed(ended, q.now.wall) < keep
}

// forgetHistory removes the oldest finished jobs, if their time is over.
func (p *partition) forgetHistory() (worked bool, err error) {
	q := p.queue
	oldest, ok, err := p.table.OldestInHistory()
	if !ok || q.isKept(oldest, q.settings.KeepFinished) || q.readOnly {
		return false, err
	}
	_, err = p.forgetOldest()
	return err == nil, err
}

func (p *partition) forgetOldest() (jobtable.Forgotten, error) {
	gone, err := p.table.ForgetOldest()
	p.queue.spend(gone.Keys * jobCost)
	p.markUnsaved()
	return gone, err
}

// historyExpiry returns when forgetHistory is next worth a commit, by clock.elapsed. No reader sees the delay.
func (p *partition) historyExpiry() int64 {
	oldest, ok, _ := p.table.OldestInHistory()
	if !ok {
		return never
	}
	keep := p.queue.settings.KeepFinished
	slack := min(max(keep/100, forgetSlack), time.Minute)
	return p.queue.keptUntil(oldest, kafka.SaturatingAdd(keep, slack))
}

// inHistory returns the finished job at an offset, without its record.
func (p *partition) inHistory(offset int64) (_ Job, ok bool, err error) {
	if p.queue.settings.KeepFinished == 0 {
		return Job{}, false, nil
	}
	ended, ok, err := p.table.InHistory(offset)
	return p.finishedJob(&ended, jobtable.Finished), ok && p.queue.isInHistory(ended.Time), err
}

// addHistory adds the next offsets of finished jobs that are still kept, and returns the offset to go on at, or never.
// The records that the queue has read within KeepFinished are all needed, so only stragglers from before are looked up.
func (p *partition) addHistory(u *Unfinished, from int64) (next int64, err error) {
	q := p.queue
	keep := q.settings.KeepFinished
	if keep == 0 {
		return never, nil
	}
	recent, ok, err := p.table.UnreadAfter(q.trustedNow() - keep.Milliseconds() + 1)
	if !ok {
		return never, err
	}
	runs, err := p.table.HistoryRuns(from, spanChunks*q.limits.Chunk)
	for _, run := range runs {
		if run.Offset >= recent {
			runs = nil
			break
		}
		u.Spans++
		if q.isKept(run.Time, keep) {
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
	return never, err
}

// historyCursor goes through the history of one partition.
type historyCursor struct {
	partition *partition
	read      []jobtable.Ended // the next jobs
	from      jobtable.Entry   // of those after them
	last      *jobtable.Ended  // the last one that was read for an id
	isOver    bool
}

// historyAhead is the most jobs that a cursor holds.
const historyAhead = 64

// fill reads the next jobs that the filter may select.
func (c *historyCursor) fill(f *Filter) (err error) {
	p := c.partition
	if p.deleted || !p.isUsable() {
		c.isOver = true
		if p.deleted {
			return nil
		}
		return p.failed()
	}

	var job jobtable.Ended
	var ok bool
	switch {
	case f.Offset != nil:
		job, ok, err = p.table.InHistory(max(*f.Offset, 0))
		c.isOver = true
	case f.ID != "":
		job, ok, err = p.table.HistoryOfID(f.ID, c.last)
		c.last = &job
	default:
		c.read, err = p.table.HistoryFrom(c.from, min(historyAhead, p.queue.limits.Chunk))
	}
	if ok {
		c.read = []jobtable.Ended{job}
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
	queue   *Queue
	query   *Query
	cursors []historyCursor
	isOver  bool
}

// scanHistory yields the selected jobs of the history.
func (q *Queue) scanHistory(ctx context.Context, query *Query, partitions []*partition, yield func([]Job, error) bool) {
	s := historyScan{queue: q, query: query}
	for _, p := range partitions {
		s.cursors = append(s.cursors, historyCursor{partition: p, from: query.From.entryIn(p.tp, 0)})
	}
	for !s.isOver {
		if err := q.lockWithin(ctx); err != nil {
			yield(nil, err)
			return
		}
		jobs, err := s.step()
		q.unlockAndSave()
		if len(jobs) > 0 && !yield(jobs, nil) || err != nil && !yield(nil, err) {
			return
		}
	}
}

// step selects the next jobs, as far as the budget lasts. mu is held.
func (s *historyScan) step() (selected []Job, err error) {
	q := s.queue
	limit := min(cmp.Or(s.query.Expected, math.MaxInt), q.limits.Chunk)
	for q.hasBudget() && len(selected) < limit {
		c, isFilled := s.newest()
		if !isFilled {
			q.spend(jobCost)
			if err := c.fill(&s.query.Filter); err != nil {
				return selected, partitionError(c.partition, err)
			}
			continue
		}
		if c == nil || !q.isInHistory(c.read[0].Time) {
			s.isOver = true
			break
		}

		p := c.partition
		ended := &c.read[0]
		c.read = c.read[1:]
		job := p.finishedJob(ended, jobtable.Finished)
		job.Position = Position{List: 1, At: ended.Position.At, TopicPartition: p.tp, Offset: ended.Position.Offset}
		job.isInHistory = true
		q.spend(recordCost)
		selector := newSelector(p, s.query)
		if !p.deleted && s.query.wantsStatus(&job.Status) && (s.query.NoRecords || selector.readRecord(&job)) {
			selected = append(selected, job)
		}
	}
	return selected, nil
}

// newest returns the cursor with the newest job, or nil at the end. Without isFilled, it returns one that has to read.
func (s *historyScan) newest() (newest *historyCursor, isFilled bool) {
	for i := range s.cursors {
		c := &s.cursors[i]
		switch {
		case len(c.read) == 0 && !c.isOver:
			return c, false
		case len(c.read) > 0 && (newest == nil || c.read[0].Time > newest.read[0].Time):
			newest = c
		}
	}
	return newest, true
}
