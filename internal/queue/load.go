package queue

import (
	"math"

	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/meta"
)

// load reads the floor and the runs. Without them the queue begins at start, or at 0 in a partition that is younger
// than the queue: what has left that log was the queue's work.
func (p *partition) load(start, stable int64) error {
	q := p.queue
	lostFrom, isLost, err := q.store.JobsLost(p.id, q.name)
	if err != nil {
		return err
	}
	if isLost {
		p.restartAt(max(min(lostFrom, stable), start))
		return nil
	}
	floor, stored, err := q.store.QueueState(p.id, q.name)
	if err != nil {
		return err
	}

	cleaned := p.cleanerPoint()
	if floor == nil {
		floor = new(meta.QueueFloor)
		if p.predatesQueue {
			floor.Offset = start
			floor.Cleaned = cleaned
		}
		p.markUnsaved()
	}

	p.runs = loadRunSet(floor.RunsFrom(), stored)
	p.book = q.store.NewJobBook(p.id, q.name, p.topic.ids, &q.jobCache, floor.Jobs)
	p.cleanedBefore = floor.Cleaned
	p.noteCompaction(cleaned)
	if summary := floor.Jobs; summary != nil {
		p.recovering = true
		p.perKey = summary.PerKey
		p.regroupTo = regrouping
		p.continueSteady(summary)
	}
	p.activate()
	p.needsTending()
	return nil
}

// continueSteady sets the partition's steady time to the stored one, plus the time since.
func (p *partition) continueSteady(summary *meta.JobSummary) {
	q := p.queue
	// A wall clock that was set back must not make a delay longer.
	away := min(max(kafka.Elapsed(summary.Wall, q.now.wall), 0), maxDelay)
	p.steadyShift = summary.Steady + away.Milliseconds() - q.now.elapsed
}

// cleanerPoint only refines the count of removed records, so the queue does without one that cannot be read.
func (p *partition) cleanerPoint() int64 {
	known, _ := p.queue.store.Partition(p.id)
	return known.Cleaned
}

// recoverBook brings a book that has just been loaded up to date. After an error it can be called again.
func (p *partition) recoverBook() error {
	// Jobs beyond the runs have lost their records with the end of the log; see meta.Store.ClampQueues.
	for {
		lost, err := p.book.Jobs(p.runs.next, 1)
		if err != nil {
			return err
		}
		if len(lost) == 0 {
			break
		}
		if err := p.remove(lost[0]); err != nil {
			return err
		}
	}

	var claimed []meta.Job
	for _, state := range []meta.Index{meta.JobSuspect, meta.JobInWork} {
		entries, err := p.book.Entries(state, meta.FirstEntry, math.MaxInt)
		if err != nil {
			return err
		}
		for _, e := range entries {
			job, err := p.book.JobOf(state, e)
			if err != nil {
				return err
			}
			claimed = append(claimed, job)
		}
	}

	for _, job := range claimed {
		if job.State == meta.JobSuspect {
			p.claim(job)
		} else {
			p.afterCrash(job, job)
		}
	}
	p.recovering = false
	return nil
}

// dropLostBook restarts a loaded partition whose book a repair has marked.
func (p *partition) dropLostBook() error {
	from, isLost, err := p.queue.store.JobsLost(p.id, p.queue.name)
	if isLost && err == nil {
		p.restartAt(max(min(from, p.runs.floor), p.start))
	}
	return err
}

// restartAt forgets all state: the offsets below this one are finished, and the others have never been read. Leases are
// lost.
func (p *partition) restartAt(offset int64) {
	q := p.queue
	if p.book == nil {
		p.book = q.store.NewJobBook(p.id, q.name, p.topic.ids, &q.jobCache, nil)
	}
	p.book.Clear()
	p.runs = newRunSet(offset)
	p.replacesState = true
	p.recovering = false
	p.trimAt = 0
	p.cleanedBefore = p.cleanerPoint()
	p.failure = fault{}
	p.bookFailure = fault{}
	p.dropClaims()
	p.dropBatches()
	for key, l := range q.leases {
		if key.partition == p {
			l.revoke()
		}
	}

	p.markUnsaved()
	p.activate()
}
