package queue

import (
	"fmt"

	"github.com/runnelmq/runnel/internal/meta"
)

// candidate is a job that may start now.
type candidate struct {
	record Record
	job    *meta.Job // as it is in the book; nil: it is plain
}

// nextJob finds the job that the partition delivers next. If the budget ends first, the partition is woken again.
func (p *partition) nextJob() (candidate, bool) {
	if !p.isReady() || !p.areLinesComplete() {
		return candidate{}, false
	}
	c, ok, err := p.findJob()
	if err != nil {
		p.failBook(err)
	}
	p.reportRemoved()
	return c, ok
}

// findJob takes in records and checks ready jobs until one may start. Each call makes a step, even without a budget.
func (p *partition) findJob() (_ candidate, ok bool, err error) {
	q := p.queue
	var lastRead *Record // intake's; it is often the next ready job
	for steps := 0; ; steps++ {
		job, hasReady, err := p.firstDue(meta.JobReady, never)
		if err != nil {
			return candidate{}, false, err
		}
		mayGoOn := steps == 0 || q.hasBudget()

		if mayGoOn && (!hasReady || p.logHasTurn(&job)) {
			if rec, ok := p.nextOfLog(); ok {
				readyBefore := p.book.Count(meta.JobReady)
				isPlain, err := p.takeIn(&rec)
				if isPlain || err != nil {
					p.waitedLast = false
					return candidate{record: rec}, isPlain, err
				}
				if p.book.Count(meta.JobReady) > readyBefore {
					p.waitedLast = false
					lastRead = new(rec)
				}
				continue
			}
		}

		if hasReady {
			rec, ok, err := p.prepareStart(job, lastRead)
			if ok || err != nil {
				p.waitedLast = job.Waited
				return candidate{rec, new(job)}, ok, err
			}
			q.spend(jobCost)
		}
		if !mayGoOn {
			p.wake()
		}
		if !mayGoOn || !hasReady {
			return candidate{}, false, nil
		}
	}
}

// logHasTurn reports whether a record that is not in the book goes before the first ready job. Jobs that have not
// waited go in the order of the log. Those that have take turns with new records, so that neither starve the others.
func (p *partition) logHasTurn(first *meta.Job) bool {
	return p.firstAvailable(takeIn) < first.Offset || p.firstAvailable(deliver) < first.Offset ||
		first.Waited && p.waitedLast
}

// firstAvailable returns the first offset of the runs whose task is due, or never.
func (p *partition) firstAvailable(t task) int64 {
	if p.runs.due(t) > p.queue.now.elapsed {
		return never
	}
	return p.runs.first(t).from
}

// nextOfLog finds the first available record that is not in the book.
func (p *partition) nextOfLog() (Record, bool) {
	if p.firstAvailable(deliver) < p.firstAvailable(takeIn) {
		if rec, _, ok := p.nextOfRuns(deliver); ok {
			return rec, true
		}
	}
	return p.nextUnread(p.limit)
}

// prepareStart returns the record of a ready job or a suspect. Without ok the job cannot start, and has been given
// another state or a place. known, which may be nil, is a record that need not be read again.
func (p *partition) prepareStart(job meta.Job, known *Record) (rec Record, ok bool, err error) {
	q := p.queue
	if q.isEarly(&job) { // the wall clock has been set back
		p.putOff(job, job)
		return rec, false, nil
	}
	if q.exhausted(job.Attempts) && job.Crashes < suspectAfter {
		p.kill(job, job, fmt.Sprintf("MaxAttempts was lowered to %d", q.settings.MaxAttempts))
		return rec, false, nil
	}
	mustQueue, err := p.mustQueueAgain(&job)
	if err != nil {
		return rec, false, err
	}
	if mustQueue {
		q.wake() // a suspect that gets a place stays a suspect
		return rec, false, p.admit(job, job, q.now.wall)
	}

	if known != nil && known.Offset == job.Offset {
		return *known, true, nil
	}
	rec, ok, err = p.recordOf(job)
	if isDamage(job.Offset, err) {
		p.retryDamaged(job, err)
		return rec, false, nil
	}
	if ok {
		p.bookFailure = fault{}
	}
	return rec, ok, err
}

// retryDamaged has a job wait whose record is damaged, so that it holds up no others.
func (p *partition) retryDamaged(old meta.Job, err error) {
	p.damage.note(err, p.queue.now.elapsed)
	job := old
	job.State = meta.JobRetrying
	job.RetryAt = p.damage.retryAt + p.steadyShift
	job.Unreadable = true
	p.put(old, job)
}

// exhausted reports whether a job has had all its attempts.
func (q *Queue) exhausted(attempts int32) bool {
	return q.settings.MaxAttempts > 0 && attempts >= q.settings.MaxAttempts
}
