package queue

import (
	"time"

	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/meta"
	"github.com/runnelmq/runnel/internal/sabotage"
)

// choreChunk is the number of jobs that a chore reads at once, if it goes through all.
const choreChunk = 32

// needsTending has the next round do the partition's chores and set its timer.
func (p *partition) needsTending() { p.enlist(&p.queue.tending, &p.tending) }

// tendAll does the chores of the partitions that need it. Those for which the budget does not last stay in the list.
func (q *Queue) tendAll() {
	for turns := len(q.tending); turns > 0 && q.hasBudget(); turns-- {
		p := q.tending[0]
		q.tending = q.tending[1:]
		more := !p.deleted && p.tend(allChores) // it counts as listed meanwhile, so its own chores do not add it again
		p.tending = false
		if more {
			p.needsTending()
		}
	}
}

// isReady reports whether the partition can be used. Its bounds are read and its chores done once while mu is held.
func (p *partition) isReady() bool {
	if p.tendedIn != p.queue.holds && p.tend(allChores) {
		p.needsTending()
	}
	return p.isUsable()
}

func (p *partition) isUsable() bool {
	hasBounds := p.failure.err == nil || p.failedAt >= 0
	return p.runs != nil && !p.recovering && hasBounds && p.queue.now.elapsed >= p.bookFailure.retryAt
}

// choreSet says which chores are done.
type choreSet int8

const (
	allChores choreSet = iota
	// choresOfLookups leaves out the search for compacted records. It reads all, and a lookup checks those that it finds.
	choresOfLookups
	// choresOfMetrics leaves out all that read the log.
	choresOfMetrics
)

// tend does the chores that are due, and sets the timer for the next. It reports whether the budget has ended it. The
// chores take turns, so that a long one delays no other.
func (p *partition) tend(set choreSet) (more bool) {
	q := p.queue
	p.tendedIn = q.holds
	p.refresh()
	if !p.isUsable() {
		return false
	}
	defer p.reportRemoved()

	chores := []func(*partition) (worked bool, err error){
		(*partition).dropTrimmed, (*partition).passOnPlace, (*partition).adoptOne, (*partition).regroupSome,
		(*partition).releaseScheduled, (*partition).releaseRetry, (*partition).dismissDead, (*partition).forgetID,
		(*partition).checkCompacted,
	}
	switch set {
	case choresOfLookups:
		chores = chores[:len(chores)-1]
	case choresOfMetrics:
		chores = []func(*partition) (worked bool, err error){
			(*partition).dropTrimmed, (*partition).passOnPlace, (*partition).releaseScheduled, (*partition).releaseRetry,
			(*partition).dismissDead,
		}
	}
	for {
		idle := true
		for _, chore := range chores {
			worked, err := chore(p)
			if err != nil {
				p.failBook(err)
				return false
			}
			if worked {
				q.spend(jobCost)
				idle = false
			}
		}
		if idle {
			p.arm()
			return false
		}
		p.activate() // it may have been parked because its lines were not complete
		if !q.hasBudget() {
			return true
		}
	}
}

// forgetSlack lets the ids that expire close together go with one commit.
const forgetSlack = time.Second

// arm sets the timer for the first thing that is due later. A queue that is not open does its chores when it is asked.
func (p *partition) arm() {
	q := p.queue
	if len(q.members) == 0 {
		return
	}
	if q.now.elapsed < p.bookFailure.retryAt {
		p.wakeAt(p.bookFailure.retryAt)
		return
	}
	at := int64(never)
	consider := func(due int64) {
		if due > q.now.elapsed {
			at = min(at, due)
		}
	}
	// byWall considers the first entry of an index, which is due that long after its time.
	byWall := func(index meta.Index, after time.Duration) {
		if first, ok, _ := p.book.First(index); ok {
			wait := kafka.SaturatingAdd(kafka.Elapsed(q.now.wall, first.At), after)
			consider(q.now.elapsed + min(max(wait, time.Millisecond), maxDelay).Milliseconds())
		}
	}

	for t := adopt; t <= deliver; t++ {
		consider(p.runs.due(t))
	}
	if first, ok, _ := p.book.First(meta.JobRetrying); ok {
		consider(max(first.At-p.steadyShift, q.now.elapsed+1))
	}
	byWall(meta.JobScheduled, 0)
	byWall(meta.Accepted, kafka.SaturatingAdd(q.settings.DedupWindow, forgetSlack))
	if q.settings.KeepDead > 0 {
		byWall(meta.JobDead, q.settings.KeepDead)
	}

	if at != never {
		p.wakeAt(at)
	}
	if p.book.Count(meta.JobScheduled) > 0 {
		q.wallWatch.start(q.now)
	}
}

// wave is the jobs that become ready together. Ready jobs go wave by wave, and by offset within one, so a batch is read
// once for all its jobs. While one wave is delivered the next one fills, and so waves grow when reading is slow.
type wave struct {
	number int64 // meta.Job.Wave; 0: the next job begins a new one
	due    int64 // wall clock in ms at which its first job was due
}

// waveSpan is the most that the due times of one wave differ from its first, in ms.
const waveSpan = 1000

// makeReady puts a job that needs no further place into the list for its next attempt.
func (p *partition) makeReady(old, job meta.Job, due int64) {
	job.Unreadable = false
	switch {
	case job.RetryAt > p.steady():
		job.State = meta.JobRetrying
		job.Waited = true
	case job.Crashes >= suspectAfter:
		job.State = meta.JobSuspect
	default:
		if p.wave.number == 0 || max(due-p.wave.due, p.wave.due-due) >= waveSpan {
			p.wave = wave{number: p.book.Sequence(), due: due}
		}
		job.State = meta.JobReady
		job.Wave = p.wave.number
	}
	p.put(old, job)
}

// putOff makes a job wait for its due time. One that has had an attempt keeps its place.
func (p *partition) putOff(old, job meta.Job) {
	if !job.Started {
		p.vacate(&job)
	}
	job.State = meta.JobScheduled
	job.Waited = true
	if sabotage.On(sabotage.JobLost) {
		job = meta.Job{Offset: job.Offset}
	}
	p.put(old, job)
}

// firstDue returns the first job of a state, if its position in that index is not after now.
func (p *partition) firstDue(state meta.Index, now int64) (_ meta.Job, ok bool, err error) {
	first, ok, err := p.book.First(state)
	if !ok || first.At > now {
		return meta.Job{}, false, err
	}
	job, err := p.book.JobOf(state, first)
	return job, err == nil, err
}

// releaseScheduled admits one job whose time has come.
func (p *partition) releaseScheduled() (worked bool, err error) {
	job, ok, err := p.firstDue(meta.JobScheduled, p.queue.now.wall)
	if !ok {
		return false, err
	}
	return true, p.release(job, job, job.NotBefore)
}

// releaseRetry makes one job ready whose delay has passed.
func (p *partition) releaseRetry() (worked bool, err error) {
	job, ok, err := p.firstDue(meta.JobRetrying, p.steady())
	if !ok {
		return false, err
	}
	return true, p.release(job, job, p.queue.now.wall-(p.steady()-job.RetryAt))
}

// release ends the wait of a job for a time.
func (p *partition) release(old, job meta.Job, due int64) error {
	if job.HasPlace {
		p.makeReady(old, job, due)
		return nil
	}
	return p.admit(old, job, due)
}

// dismissDead removes one job that has been dead for KeepDead.
func (p *partition) dismissDead() (worked bool, err error) {
	q := p.queue
	if q.settings.KeepDead == 0 {
		return false, nil
	}
	job, ok, err := p.firstDue(meta.JobDead, q.now.wall-q.settings.KeepDead.Milliseconds())
	if !ok {
		return false, err
	}
	q.counts.Dismissed++
	return true, p.remove(job)
}

// dropTrimmed finishes the next jobs below the log start.
func (p *partition) dropTrimmed() (worked bool, err error) {
	first, ok, err := p.book.First(meta.ByOffset)
	if !ok || max(first.Offset, p.trimAt) >= p.start {
		return false, err
	}
	jobs, err := p.book.Jobs(p.trimAt, choreChunk)
	if err != nil {
		return false, err
	}
	for _, job := range jobs {
		if job.Offset >= p.start {
			break
		}
		p.queue.spend(jobCost)
		if _, _, err := p.recordOf(job); err != nil {
			return false, err
		}
		p.trimAt = job.Offset + 1
	}
	if len(jobs) < choreChunk || jobs[choreChunk-1].Offset >= p.start {
		p.trimAt = p.start
	}
	return true, nil
}

// noteCompaction has the jobs below an offset checked, since their records may have left the log. 0 says nothing.
func (p *partition) noteCompaction(below int64) {
	if below > 0 {
		p.compacted = max(p.compacted, below)
		p.checkAt = 0
		p.dropBatches()
	}
}

// checkCompacted finishes the next jobs whose records compaction has removed. What it cannot read is found out later.
func (p *partition) checkCompacted() (worked bool, err error) {
	if p.compacted == 0 {
		return false, nil
	}
	jobs, next, err := p.jobsIn(p.checkAt, p.compacted, choreChunk)
	if err != nil {
		return false, err
	}
	for _, job := range jobs {
		p.queue.spend(plainCost)
		_, _, _ = p.recordOfAny(job)
	}
	p.checkAt = next
	if next >= p.compacted {
		p.compacted = 0
	}
	return len(jobs) > 0 || p.compacted > 0, nil
}
