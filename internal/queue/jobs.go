package queue

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"iter"
	"slices"

	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/meta"
	"github.com/runnelmq/runnel/internal/sabotage"
)

// lockWithin is lock, unless ctx has ended.
func (q *Queue) lockWithin(ctx context.Context) error {
	if err := kafka.ContextError(ctx); err != nil {
		return err
	}
	return q.lock()
}

// unlockAndSave is unlock for a call that may have changed jobs on its way. A round stores them, and finds those that
// are ready now.
func (q *Queue) unlockAndSave() {
	if q.hasUnsaved() && !q.readOnly {
		q.commitWithin(commitDelay)
	}
	q.unlock()
}

// Limits on the keys of a book that catchUp changes without a commit. A read-only queue never has one.
const (
	maxUnsavedKeys  = 8192
	maxReadOnlyKeys = 2_000_000
)

// catchUp does the chores on which the states of the partition's jobs depend.
// With intake, it also reads the records that are in the log now. It takes mu.
func (p *partition) catchUp(ctx context.Context, intake bool) error {
	q := p.queue
	end := int64(0)
	if intake {
		var err error
		end, err = p.syncStable(ctx)
		if err != nil {
			return unlessDeleted(err)
		}
	}

	for {
		if err := q.lockWithin(ctx); err != nil {
			return err
		}
		if p.deleted {
			q.unlock()
			return nil
		}
		more := p.tend(choresOfLookups) || intake && p.readAhead(end)
		unsaved := 0
		if p.book != nil {
			unsaved = p.book.Unsaved()
		}
		err := cmp.Or(p.failure.err, p.bookObstacle())
		q.unlockAndSave()

		switch {
		case !more || err != nil:
			return unlessDeleted(err)
		case q.readOnly && unsaved > maxReadOnlyKeys:
			return fmt.Errorf("%w: too many jobs have come or become due since the queue last ran", kafka.ErrReadOnly)
		case !q.readOnly && unsaved > maxUnsavedKeys:
			if err := q.Flush(ctx); err != nil {
				return kafka.Certain(err)
			}
		}
	}
}

// syncStable makes the log durable up to its last stable offset, and returns that. It takes mu.
func (p *partition) syncStable(ctx context.Context) (int64, error) {
	q := p.queue
	if err := q.lockWithin(ctx); err != nil {
		return 0, err
	}
	_, durable, stable, err := p.log.Bounds()
	q.unlock()
	if err == nil && durable < stable && !q.readOnly {
		err = p.log.Sync(stable)
	}
	return stable, err
}

// unlessDeleted drops the error of a topic that has been deleted meanwhile: it has no jobs.
func unlessDeleted(err error) error {
	if errors.Is(err, kafka.ErrUnknownTopic) {
		return nil
	}
	return err
}

// Jobs yields the selected jobs by topic, partition and offset. The accepted ones of a partition follow its others. It
// yields an error for what it cannot read, and goes on. No lock is held during the loop's body.
func (q *Queue) Jobs(ctx context.Context, f Filter) iter.Seq2[Job, error] {
	return func(yield func(Job, error) bool) {
		for jobs, err := range q.find(ctx, f, true, nil) {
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

// flushEvery is the number of jobs that a call changes before it waits for the store, which bounds its memory.
const flushEvery = 4096

// change applies fn to the selected jobs, durably, and returns how many it has changed. It goes on after what it cannot
// read, and returns the first error.
func (q *Queue) change(ctx context.Context, f Filter, fn func(*partition, Job) (bool, error)) (n int64, first error) {
	if q.readOnly {
		return 0, kafka.ErrReadOnly
	}
	apply := func(jobs []Job) {
		for _, job := range jobs {
			changed, err := false, job.err
			if err == nil {
				changed, err = fn(job.partition, job)
			}
			first = cmp.Or(first, err)
			if changed {
				n++
			}
		}
	}

	flushed := int64(0)
	for jobs, err := range q.find(ctx, f, false, apply) {
		if err == nil {
			err = jobs[0].partition.catchUp(ctx, false) // the chores that follow must not pile up either
		}
		first = cmp.Or(first, err)
		if n-flushed < flushEvery {
			continue
		}
		flushed = n
		if err := q.Flush(ctx); err != nil {
			return n, err
		}
	}
	if n == 0 && first != nil {
		return 0, first
	}
	return n, cmp.Or(q.Flush(ctx), first)
}

// Cancel finishes the selected jobs, and interrupts those that are in work.
func (q *Queue) Cancel(ctx context.Context, f Filter) (int64, error) {
	return q.change(ctx, f, (*partition).cancelJob)
}

func (p *partition) cancelJob(job Job) (changed bool, err error) {
	q := p.queue
	old := job.Status
	switch {
	case old.State == meta.Accepted || old.Cancelled:
		return false, nil
	case sabotage.On(sabotage.CancelIgnored) && old.State == meta.JobScheduled:
	case job.inRun:
		p.cutOut(old.Offset)
	default:
		if err := p.finishUnasked(old); err != nil {
			return false, err
		}
	}

	if l := q.leases[leaseKey{p, old.Offset}]; l != nil {
		l.cancel()
	}
	q.counts.Cancelled++
	return true, nil
}

// maxCutRuns bounds the runs that remain between cancelled plain records.
const maxCutRuns = 4 * maxPlainRuns

// cutOut finishes one record of a run. If there are too many runs, the plain records before it go into the book.
func (p *partition) cutOut(offset int64) {
	held := p.runs.at(offset)
	if held == nil {
		return // retention has removed it
	}
	r := *held
	p.set(offset, offset+1, finished)
	if r.plain && p.runs.count(deliver) > maxCutRuns {
		p.set(r.from, offset, status{surplus: true})
		p.needsTending()
	}
}

// RunNow makes those of the selected jobs ready that are scheduled, retrying or dead. A dead one begins with its first
// attempt again, or is finished as a duplicate if another job blocks its id.
func (q *Queue) RunNow(ctx context.Context, f Filter) (int64, error) {
	states := []meta.Index{meta.JobScheduled, meta.JobRetrying, meta.JobDying, meta.JobDead}
	f.States = slices.DeleteFunc(states, func(state meta.Index) bool { return !f.wants(state) })
	if len(f.States) == 0 {
		f.States = []meta.Index{meta.NoJob} // none has it
	}
	return q.change(ctx, f, (*partition).runNow)
}

func (p *partition) runNow(listed Job) (changed bool, err error) {
	q := p.queue
	old := listed.Status
	job := old
	job.NotBefore = 0
	job.RetryAt = p.steady() // its wait counts from now
	job.Since = min(job.Since, q.now.wall)

	switch {
	case listed.inRun && !old.IsDead():
		return false, nil // its record is damaged
	case listed.inRun:
		p.set(old.Offset, old.Offset+1, status{})
		p.activate()
		q.counts.Redriven++
		return true, nil
	case !old.IsDead():
		err = p.release(old, job, q.now.wall)
		return err == nil, err
	}

	isDuplicate, err := p.isDuplicate(&job)
	if err != nil {
		return false, err
	}
	if isDuplicate {
		q.counts.Duplicates++
		return false, p.remove(old)
	}
	job = meta.Job{Offset: job.Offset, ID: job.ID, Key: job.Key, Since: job.Since, RetryAt: job.RetryAt}
	if err := p.admit(old, job, q.now.wall); err != nil {
		return false, err
	}
	q.counts.Redriven++
	return true, nil
}

// DeadJobs selects the jobs that are dead and need no further copy.
var DeadJobs = Filter{States: []meta.Index{meta.JobDead}, AsKnown: true}

// Redrive is RunNow for the dead jobs for which only is true; nil selects all. only is called without locks.
func (q *Queue) Redrive(ctx context.Context, only func(Job) bool) (n int64, first error) {
	if only == nil || q.readOnly {
		return q.RunNow(ctx, DeadJobs)
	}
	for job, err := range q.Jobs(ctx, DeadJobs) {
		changed := false
		if err == nil && only(job) {
			changed, err = q.redriveOne(job)
		}
		first = cmp.Or(first, err)
		if changed {
			n++
		}
	}
	return n, cmp.Or(first, q.Flush(ctx))
}

// redriveOne revives a job, unless it has changed since it was listed.
func (q *Queue) redriveOne(job Job) (changed bool, err error) {
	if err := q.lock(); err != nil {
		return false, err
	}
	defer q.unlockAndSave()
	if unchanged, err := job.isUnchanged(); !unchanged {
		return false, err
	}
	return job.partition.runNow(job)
}

// isUnchanged reports whether the job still has the status with which it was read.
func (job *Job) isUnchanged() (bool, error) {
	p := job.partition
	if p.deleted {
		return false, nil
	}
	current, ok, err := p.jobAt(job.Status.Offset)
	return ok && current.inRun == job.inRun && current.Status == job.Status, err
}

// SetPaused durably stops or resumes the start of jobs.
func (q *Queue) SetPaused(ctx context.Context, paused bool) error {
	if q.readOnly {
		return kafka.ErrReadOnly
	}
	if err := q.lockWithin(ctx); err != nil {
		return err
	}
	if err := q.checkSettingsKnown(); err != nil {
		q.unlock()
		return err
	}
	q.settings.Paused = paused
	q.settingsUnsaved = true
	q.unlock()
	return q.Flush(ctx)
}
