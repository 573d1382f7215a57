package queue

import (
	"errors"
	"fmt"
	"strconv"

	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/meta"
	"github.com/runnelmq/runnel/internal/sabotage"
)

// Due times, ids and keys are known only once a record has been read. A worker that asks for a job reads until it finds
// one. The queue reads further ahead only for a lookup or DescribeAfterIntake, and while a job with an id is in work.

// maxDueMillis bounds due times, so that their difference to a clock cannot overflow.
const maxDueMillis = 1 << 61

// jobOf returns the job that a record's headers describe, in the state NoJob. The error is for a header that cannot be
// used.
func (q *Queue) jobOf(rec *Record) (meta.Job, error) {
	job := meta.Job{Offset: rec.Offset, Since: rec.Timestamp}
	if rec.HeaderCount() == 0 {
		return job, nil
	}

	id, _ := rec.Header(kafka.HeaderJobID)
	if len(id) > meta.MaxJobID {
		return job, fmt.Errorf("the header %s has %d bytes, the limit is %d", kafka.HeaderJobID, len(id), meta.MaxJobID)
	}
	job.ID = string(id)

	if text, ok := rec.Header(kafka.HeaderDue); ok {
		due, err := strconv.ParseInt(string(text), 10, 64)
		if err != nil || rec.Batch.LeaderEpoch() >= q.coordinator.options.DueEpoch {
			due, err = kafka.ParseDue(string(text), rec.Timestamp)
		}
		if errors.Is(err, kafka.ErrNotANumber) {
			return job, fmt.Errorf("the header %s is %.40q, and not milliseconds since 1970", kafka.HeaderDue, text)
		} else if err != nil {
			return job, fmt.Errorf("the header %s is %.40q: %w", kafka.HeaderDue, text, err)
		}
		job.NotBefore = min(max(due, 0), maxDueMillis)
		job.Since = max(job.Since, job.NotBefore)
	}
	return job, nil
}

// isEarly reports whether the job must not start yet.
func (q *Queue) isEarly(job *meta.Job) bool {
	return job.NotBefore > max(q.now.wall, 0) && !sabotage.On(sabotage.JobEarly)
}

// takeIn decides what becomes of an available record. A plain one is left to the caller. After an error nothing has
// changed.
func (p *partition) takeIn(rec *Record) (isPlain bool, err error) {
	q := p.queue
	job, headerErr := q.jobOf(rec)
	isLimited := rec.Key != nil && q.settings.PerKey > 0
	if headerErr == nil && job.ID == "" && !isLimited && job.Since == rec.Timestamp && !q.isEarly(&job) {
		return true, nil
	}

	q.spend(jobCost)
	job.Key = hashKey(rec.Key)
	none := meta.Job{Offset: rec.Offset}
	isDuplicate, err := p.isDuplicate(&job)
	switch {
	case err != nil:
		return false, err
	case isDuplicate:
		q.counts.Duplicates++
	case headerErr != nil:
		p.kill(none, job, headerErr.Error())
	case q.isEarly(&job):
		p.putOff(none, job)
	default:
		if err := p.admit(none, job, q.now.wall); err != nil {
			return false, err
		}
	}
	p.set(rec.Offset, rec.Offset+1, finished)
	return false, nil
}

// areLinesComplete reports whether all jobs that are due are in the lines of their keys. Until then no job starts and no
// record is taken in, since it could overtake one of those.
func (p *partition) areLinesComplete() bool {
	if p.isRegrouping() {
		return false
	}
	q := p.queue
	if q.settings.PerKey == 0 {
		return true
	}
	first, ok, err := p.book.First(meta.JobScheduled)
	return err == nil && (!ok || first.At > q.now.wall) && p.runs.due(adopt) > q.now.elapsed
}

// nextUnread finds the first record that intake has not seen.
func (p *partition) nextUnread(limit int64) (Record, bool) {
	if rec, _, ok := p.nextOfRuns(takeIn); ok {
		return rec, true
	}
	for p.runs.next < limit {
		rec, ok, _, err := p.seek(p.runs.next, limit)
		if ok {
			return rec, true
		}
		if err != nil && !p.passOver(run{from: p.runs.next, to: limit}, err) {
			break
		}
	}
	return Record{}, false
}

// nextOfRuns finds the first record of the runs that wait for a task.
func (p *partition) nextOfRuns(t task) (Record, status, bool) {
	for p.runs.due(t) <= p.queue.now.elapsed {
		r := *p.runs.first(t)
		rec, ok, _, err := p.seek(r.from, r.to)
		if ok {
			return rec, r.status, true
		}
		if err != nil && !p.passOver(r, err) {
			break
		}
	}
	return Record{}, status{}, false
}

// maxPlainRuns bounds the runs of plain records that have been read ahead. Further ones go into the book.
const maxPlainRuns = 256

// readAhead takes in the records below end, as far as they are durable. It reports whether the budget has ended it.
func (p *partition) readAhead(end int64) (more bool) {
	q := p.queue
	if !p.isReady() {
		return false
	}
	defer p.reportRemoved()
	for q.hasBudget() && p.areLinesComplete() {
		rec, ok := p.nextUnread(min(end, p.limit))
		if !ok {
			return false
		}
		if err := p.takeInAhead(&rec); err != nil {
			p.failBook(err)
			return false
		}
	}
	return p.failure.err == nil
}

// takeInAhead is takeIn for a record that no worker has asked for.
func (p *partition) takeInAhead(rec *Record) error {
	isPlain, err := p.takeIn(rec)
	if isPlain {
		return p.keepPlain(rec)
	}
	return err
}

// forgetPlain has intake see the available plain records again, since their keys may need places now.
func (p *partition) forgetPlain() {
	for r := p.runs.first(deliver); r != nil; r = p.runs.first(deliver) {
		p.set(r.from, r.to, status{})
	}
}

// keepPlain notes a plain record that no worker has asked for.
func (p *partition) keepPlain(rec *Record) error {
	q := p.queue
	plain := status{plain: true}
	left := p.runs.at(rec.Offset - 1)
	if left != nil && left.status == plain || p.runs.count(deliver) < maxPlainRuns {
		q.spend(plainCost)
		p.set(rec.Offset, rec.Offset+1, plain)
		p.activate()
		return nil
	}

	q.spend(jobCost)
	job, _ := q.jobOf(rec) // takeIn has seen its headers
	job.Key = hashKey(rec.Key)
	if err := p.admit(meta.Job{Offset: rec.Offset}, job, q.now.wall); err != nil {
		return err
	}
	p.set(rec.Offset, rec.Offset+1, finished)
	return nil
}

// readAheadForIDs finds the duplicates of jobs that are in work, while those are still open. It reports whether the
// budget has ended it. Parked partitions have nothing to read.
func (q *Queue) readAheadForIDs() (more bool) {
	if q.idsInWork == 0 || q.storeFailure.err != nil {
		return false
	}
	for _, t := range q.topics {
		for _, p := range t.active {
			more = p.readAhead(never) || more
		}
	}
	return more
}

// adoptOne moves one record from its run into the book. It was in work at a crash, is surplus, or has a history from a
// release without a book.
func (p *partition) adoptOne() (worked bool, err error) {
	q := p.queue
	rec, st, ok := p.nextOfRuns(adopt)
	if !ok {
		return false, nil
	}

	// It is plain, or has been delivered without regard to its headers, so only its age comes from those.
	described, _ := q.jobOf(&rec)
	none := meta.Job{Offset: rec.Offset}
	job := meta.Job{
		Offset: rec.Offset, Attempts: st.Attempts, Crashes: st.Crashes, Key: hashKey(rec.Key),
		Since: min(described.Since, max(rec.Timestamp, q.now.wall)), Time: st.Time, Reason: st.Reason,
		Started: st.Attempts > 0,
	}
	switch {
	case st.State == meta.Dead:
		job.State = meta.JobDead
		p.put(none, job)
	case st.State == meta.Dying:
		job.State = meta.JobDying
		p.put(none, job)
	case st.crashed:
		job.Alone = st.Crashes >= suspectAfter // such a release ran every suspect alone
		p.afterCrash(none, job)
	default:
		left := st.Delay - max(q.now.wall-st.Time, 0)
		job.RetryAt = p.steady() + min(left, maxDelay.Milliseconds())
		if err := p.admit(none, job, q.now.wall); err != nil {
			return false, err
		}
	}
	p.set(rec.Offset, rec.Offset+1, finished)
	return true, nil
}
