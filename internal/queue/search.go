package queue

import (
	"bytes"
	"cmp"
	"context"
	"fmt"
	"iter"
	"math"
	"slices"
	"strings"

	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/meta"
)

// Job is a job at one moment.
type Job struct {
	Record Record   // only its place, if it is accepted and has left the log
	Status meta.Job // the state of an accepted job is meta.Accepted
	Due    int64    // wall clock in ms of its next start, or else of when it became due

	partition *partition
	inRun     bool  // it is not in the book
	err       error // its record cannot be read
}

// Filter selects jobs. Fields with the zero value select all.
type Filter struct {
	States    []meta.Index // without it, accepted jobs are selected only by their ID
	ID        string
	Key       []byte
	Topic     string
	Partition *int32
	Offset    *int64
	Error     string // a part of the reason
	ErrorKind string // see KindOf

	// AsKnown leaves out the records that intake has not seen, instead of reading them first.
	AsKnown bool
}

func (f *Filter) wants(state meta.Index) bool {
	if len(f.States) == 0 {
		return state != meta.Accepted || f.ID != ""
	}
	return slices.Contains(f.States, state)
}

func (f *Filter) wantsPartition(p *partition) bool {
	return (f.Topic == "" || f.Topic == p.tp.Topic) && (f.Partition == nil || *f.Partition == p.tp.Partition)
}

// wantsStatus applies all that needs no record. A cancelled job is finished, though it keeps its entry while it runs.
func (f *Filter) wantsStatus(job *meta.Job) bool {
	if job.Cancelled {
		return false
	}
	if f.ErrorKind != "" && (job.Attempts == 0 && !job.IsDead() || KindOf(job.Reason) != f.ErrorKind) {
		return false
	}
	return f.wants(job.State) && (f.ID == "" || f.ID == job.ID) && (f.Offset == nil || *f.Offset == job.Offset) &&
		strings.Contains(job.Reason, f.Error)
}

func (f *Filter) wantsRecord(rec *Record) bool {
	return f.Key == nil || rec.Key != nil && bytes.Equal(f.Key, rec.Key)
}

// jobsIn returns the unfinished jobs in [from, to) without their records, at most limit, and the offset to go on at.
func (p *partition) jobsIn(from, to int64, limit int) (jobs []Job, next int64, err error) {
	booked, err := p.book.Jobs(from, limit)
	if err != nil {
		return nil, from, err
	}
	if len(booked) == limit {
		to = min(to, booked[limit-1].Offset+1)
	}

	inRuns := 0
	for r := range p.runs.from(from) {
		if r.from >= to {
			break
		}
		if r.State == meta.Finished {
			continue
		}
		for offset := r.from; offset < min(r.to, to); offset++ {
			jobs = append(jobs, Job{Status: p.asJob(offset, r.status), partition: p, inRun: true})
			inRuns++
			if inRuns == limit {
				to = offset + 1
			}
		}
	}

	for _, job := range booked {
		if job.Offset < to {
			jobs = append(jobs, Job{Status: job, partition: p})
		}
	}
	slices.SortFunc(jobs, func(a, b Job) int { return cmp.Compare(a.Status.Offset, b.Status.Offset) })
	return jobs, to, nil
}

// asJob describes a record of a run that is not finished.
func (p *partition) asJob(offset int64, st status) meta.Job {
	job := meta.Job{Offset: offset, State: meta.JobReady, Attempts: st.Attempts, Time: st.Time, Reason: st.Reason}
	switch {
	case st.State == meta.Dead:
		job.State = meta.JobDead
	case st.State == meta.Dying:
		job.State = meta.JobDying
	case st.task() == noTask:
		job.State = meta.JobInWork
	case st.due != 0:
		job.State = meta.JobRetrying
		job.RetryAt = st.due + p.steadyShift
	case st.Delay > 0:
		job.State = meta.JobRetrying
		job.RetryAt = p.steady() + st.Delay - max(p.queue.now.wall-st.Time, 0)
	}
	return job
}

// recordOfAny is recordOf for a job that may be in a run, or accepted.
func (p *partition) recordOfAny(job Job) (rec Record, ok bool, err error) {
	offset := job.Status.Offset
	switch {
	case job.Status.State == meta.Accepted:
		rec, ok, _, err = p.recordAt(offset)
		if !ok {
			rec = Record{TopicPartition: p.tp}
			rec.Offset = offset
			rec.Timestamp = kafka.NoTimestamp
		}
		return rec, err == nil, err
	case !job.inRun:
		return p.recordOf(job.Status)
	case offset < p.runs.floor:
		return rec, false, nil // reading an earlier one has shown that retention has removed it
	}
	rec, ok, _, err = p.seek(offset, offset+1)
	if err != nil && p.refresh() && offset < p.runs.floor {
		return rec, false, nil
	}
	return rec, ok, err
}

// searchChunk is the number of jobs that a search looks at while it holds the lock.
const searchChunk = 256

// search goes through the jobs of one partition that a filter selects.
type search struct {
	partition   *partition
	filter      *Filter
	keyHash     int64
	withRecords bool

	begun    bool
	next     int64   // the offset to go on at
	end      int64   // later jobs came after the search began
	offsets  []int64 // if selective: the candidates that are left
	accepted meta.Entry

	selective   bool // only offsets can be selected
	hasAccepted bool // accepted jobs are left, from that entry on
}

// maxCandidates is the greatest number of jobs whose offsets a search takes from the indexes of their states.
const maxCandidates = 8192

// begin chooses how to find the jobs.
func (s *search) begin() (err error) {
	p, f := s.partition, s.filter
	s.begun = true
	s.end = p.runs.next
	s.accepted = meta.FirstEntry
	s.hasAccepted = f.wants(meta.Accepted)
	s.selective = true

	switch {
	case f.Offset != nil:
		s.offsets = []int64{*f.Offset}
	case f.ID != "":
		s.offsets, err = p.offsetsOfID(f.ID)
	default:
		s.offsets, s.selective, err = p.offsetsOfStates(f)
	}
	s.offsets = slices.DeleteFunc(s.offsets, func(offset int64) bool { return offset < 0 || offset >= s.end })
	slices.Sort(s.offsets)
	s.offsets = slices.Compact(s.offsets)
	return err
}

// offsetsOfID returns the offsets at which the partition may have an unfinished job with the id.
func (p *partition) offsetsOfID(id string) (offsets []int64, err error) {
	if len(id) > meta.MaxJobID || p.book.IsEmpty() {
		return nil, nil
	}
	places, err := p.topic.ids.Dead(id)
	if err != nil {
		return nil, err
	}
	owner, found, err := p.topic.ids.Owner(id)
	if found {
		places = append(places, owner.JobPlace)
	}
	for _, place := range places {
		if place.Partition == p.tp.Partition {
			offsets = append(offsets, place.Offset)
		}
	}
	return offsets, err
}

// offsetsOfStates returns the offsets of all jobs in the filter's states, if those are few.
func (p *partition) offsetsOfStates(f *Filter) (offsets []int64, areFew bool, err error) {
	for r := range p.runs.from(0) {
		if r.State == meta.Finished || !f.wants(p.asJob(r.from, r.status).State) {
			continue
		}
		if int64(len(offsets))+r.to-r.from > maxCandidates {
			return nil, false, nil
		}
		for offset := r.from; offset < r.to; offset++ {
			offsets = append(offsets, offset)
		}
	}

	count := int64(len(offsets))
	for state := meta.JobReady; state <= meta.JobDead; state++ {
		if f.wants(state) {
			count += p.book.Count(state)
		}
	}
	if count > maxCandidates || count > 0 && len(f.States) == 0 {
		return nil, false, nil
	}
	for state := meta.JobReady; state <= meta.JobDead; state++ {
		if !f.wants(state) {
			continue
		}
		entries, err := p.book.Entries(state, meta.FirstEntry, math.MaxInt)
		if err != nil {
			return nil, false, err
		}
		for _, e := range entries {
			offsets = append(offsets, e.Offset)
		}
	}
	return offsets, true, nil
}

// step returns the next selected jobs, and whether more may follow.
func (s *search) step() (selected []Job, more bool, err error) {
	p := s.partition
	if p.deleted {
		return nil, false, nil
	}
	if !p.refresh() {
		return nil, false, p.failure.err
	}
	defer p.reportRemoved()
	if !s.begun {
		if err := s.begin(); err != nil {
			return nil, false, err
		}
	}

	jobs, err := s.candidates()
	if err != nil || len(jobs) == 0 && s.isOver() {
		return nil, false, err
	}
	for _, job := range jobs {
		if p.queue.readBytes >= maxReadBytes && len(selected) > 0 {
			return selected, true, nil
		}
		s.pass(&job)
		if s.selects(&job) {
			selected = append(selected, job)
		}
	}
	return selected, true, nil
}

func (s *search) hasUnfinished() bool {
	return s.selective && len(s.offsets) > 0 || !s.selective && s.next < s.end
}

func (s *search) isOver() bool { return !s.hasUnfinished() && !s.hasAccepted }

// candidates returns the next jobs. The search moves past those that are returned by pass, and past gaps by itself.
func (s *search) candidates() (jobs []Job, err error) {
	p := s.partition
	switch {
	case !s.hasUnfinished():
		return s.acceptedJobs()
	case !s.selective:
		jobs, next, err := p.jobsIn(s.next, s.end, searchChunk)
		if len(jobs) == 0 {
			s.next = next
		}
		return jobs, err
	}

	chunk := s.offsets[:min(len(s.offsets), searchChunk)]
	for _, offset := range chunk {
		job, ok, err := p.jobAt(offset)
		if err != nil {
			return nil, err
		}
		if ok {
			jobs = append(jobs, job)
		}
	}
	if len(jobs) == 0 {
		s.offsets = s.offsets[len(chunk):]
	}
	return jobs, nil
}

// jobAt is jobsIn for one offset.
func (p *partition) jobAt(offset int64) (_ Job, ok bool, err error) {
	if r := p.runs.at(offset); r != nil && r.State != meta.Finished {
		return Job{Status: p.asJob(offset, r.status), partition: p, inRun: true}, true, nil
	}
	job, err := p.book.Job(offset)
	return Job{Status: job, partition: p}, err == nil && job.State != meta.NoJob, err
}

// pass moves the search beyond a job.
func (s *search) pass(job *Job) {
	offset := job.Status.Offset
	if job.Status.State == meta.Accepted {
		s.accepted = meta.Entry{At: job.Status.Time, Offset: offset}.Next()
		return
	}
	s.next = offset + 1
	for len(s.offsets) > 0 && s.offsets[0] <= offset {
		s.offsets = s.offsets[1:]
	}
}

// acceptedJobs returns the next jobs whose ids are remembered.
func (s *search) acceptedJobs() (jobs []Job, err error) {
	p := s.partition
	if !s.hasAccepted {
		return nil, nil
	}
	if id := s.filter.ID; id != "" {
		s.hasAccepted = false
		owner, _, err := p.topic.ids.Owner(id)
		if job, ok := p.acceptedJob(id, owner); ok {
			jobs = append(jobs, job)
		}
		return jobs, err
	}

	entries, err := p.book.Entries(meta.Accepted, s.accepted, searchChunk)
	if err != nil {
		return nil, err
	}
	for _, e := range entries {
		job, ok, err := p.acceptedAt(e)
		if err != nil {
			return nil, err
		}
		if ok {
			jobs = append(jobs, job)
		}
	}
	s.hasAccepted = len(entries) > 0
	if len(jobs) == 0 && s.hasAccepted {
		s.accepted = entries[len(entries)-1].Next()
	}
	return jobs, nil
}

// acceptedAt returns the job of an entry of the index meta.Accepted, if its id is still remembered.
func (p *partition) acceptedAt(e meta.Entry) (_ Job, ok bool, _ error) {
	id, owner, ok, err := p.book.AcceptedID(e)
	if err != nil || !ok || owner.Time != e.At {
		return Job{}, false, err
	}
	job, ok := p.acceptedJob(id, owner)
	return job, ok, nil
}

// acceptedJob returns the owner of an id, if that is an accepted job of this partition that is still remembered.
func (p *partition) acceptedJob(id string, owner meta.IDOwner) (_ Job, ok bool) {
	status := meta.Job{Offset: owner.Offset, State: meta.Accepted, ID: id, Attempts: owner.Attempts, Time: owner.Time}
	ok = owner.Accepted && owner.Partition == p.tp.Partition && p.queue.remembers(owner.Time)
	return Job{Status: status, partition: p}, ok
}

// selects applies the filter, and completes a job that it selects. One whose record is needed and cannot be read is
// selected, with that error.
func (s *search) selects(job *Job) bool {
	p, f := s.partition, s.filter
	status := &job.Status
	knowsKey := !job.inRun && status.State != meta.Accepted
	if !f.wantsStatus(status) || f.Key != nil && knowsKey && status.Key != s.keyHash {
		return false
	}
	if !s.withRecords && f.Key == nil {
		return true
	}

	rec, ok, err := p.recordOfAny(*job)
	if err != nil {
		job.err = err
		return true
	}
	job.Record = rec
	switch {
	case status.State == meta.JobRetrying:
		job.Due = p.queue.now.wall + status.RetryAt - p.steady()
	case status.State == meta.JobScheduled:
		job.Due = status.NotBefore
	case knowsKey:
		job.Due = status.Since
	default:
		described, _ := p.queue.jobOf(&rec)
		job.Due = described.Since
	}
	return ok && f.wantsRecord(&rec)
}

// find yields the selected jobs in chunks, by topic and partition. It yields an error for a partition that it cannot
// read, and goes on. locked, if set, gets each chunk first, before mu is released.
func (q *Queue) find(ctx context.Context, f Filter, withRecords bool, locked func([]Job)) iter.Seq2[[]Job, error] {
	return func(yield func([]Job, error) bool) {
		partitions, err := q.beginListing()
		if err != nil {
			yield(nil, err)
			return
		}
		defer q.endListing()

		// All come first, because ids hold over all partitions.
		partitions = slices.DeleteFunc(partitions, func(p *partition) bool { return !f.wantsPartition(p) })
		failures := make([]error, len(partitions))
		for i, p := range partitions {
			failures[i] = p.catchUp(ctx, !f.AsKnown)
		}

		for i, p := range partitions {
			s := search{partition: p, filter: &f, keyHash: hashKey(f.Key), withRecords: withRecords}
			failure := failures[i]
			for more := true; more; {
				if err := q.lockWithin(ctx); err != nil {
					yield(nil, err)
					return
				}
				var jobs []Job
				jobs, more, err = s.step()
				failure = cmp.Or(failure, err)
				if locked != nil {
					locked(jobs)
				}
				q.unlockAndSave()
				if len(jobs) > 0 && !yield(jobs, nil) {
					return
				}
			}
			if failure != nil && !yield(nil, fmt.Errorf("%s: %w", p.tp, failure)) {
				return
			}
		}
	}
}

func (q *Queue) beginListing() ([]*partition, error) {
	if err := q.lock(); err != nil {
		return nil, err
	}
	defer q.unlock()
	q.listings++
	return q.partitions(), nil
}

func (q *Queue) endListing() {
	q.mu.Lock()
	defer q.mu.Unlock()
	q.listings--
	q.trimCache()
}
