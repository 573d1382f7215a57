package queue

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/meta"
)

// Copy is a record for a dead-letter topic.
type Copy struct {
	Partition  int32 // of the original
	Key, Value []byte
	Headers    []kafka.Header // of the original
	Errors     []kafka.Header // added by the queue
}

// errorHeaders begins the names of the headers that Kafka adds to a dead letter (KIP-1191).
const errorHeaders = "__dlq.errors."

// deadLetter returns the record with the headers that say where and why it died.
func (job *Job) deadLetter(queue string) Copy {
	d := &job.Record
	header := func(name, value string) kafka.Header {
		return kafka.Header{Key: errorHeaders + name, Value: []byte(value)}
	}
	return Copy{
		Partition: d.Partition, Key: d.Key, Value: d.Value,
		Headers: slices.DeleteFunc(d.AppendHeaders(nil), func(h kafka.Header) bool {
			return strings.HasPrefix(h.Key, errorHeaders) // of an earlier death
		}),
		Errors: []kafka.Header{
			header("topic", d.Topic),
			header("partition", strconv.Itoa(int(d.Partition))),
			header("offset", strconv.FormatInt(d.Offset, 10)),
			header("group", queue),
			header("delivery.count", strconv.Itoa(int(job.Status.Attempts))),
			header("message", job.Status.Reason),
		},
	}
}

// copyFrom has the copier look at p. The copier is a goroutine of its own, so that deliveries do not wait for the
// dead-letter topic.
func (q *Queue) copyFrom(p *partition) {
	p.enlist(&q.dying, &p.dying)
	if q.copyStepDone == nil && q.stopped == nil && !q.readOnly {
		q.copyStepDone = make(chan struct{})
		q.goroutines.Go(q.runCopier)
	}
}

// copyPause follows a step that has copied all there was. Without it, a steady trickle of dead records would keep the
// disk busy with syncs, and slow down those of the deliveries.
const copyPause = 20 * time.Millisecond

// runCopier is the copier's goroutine. It ends after a step that has found nothing to copy.
func (q *Queue) runCopier() {
	for q.copyStep() {
		select {
		case <-q.copyNow:
		case <-time.After(copyPause):
		}
	}
}

// hurryCopier ends the copier's current or next pause. It needs no lock.
func (q *Queue) hurryCopier() {
	select {
	case q.copyNow <- struct{}{}:
	default:
	}
}

// copyStep copies some dying records with one sync, and reports whether there may be more.
func (q *Queue) copyStep() (more bool) {
	q.mu.Lock()
	defer q.unlock()
	thisStep := q.copyStepDone
	defer close(thisStep)

	q.begin()
	dying := q.takeDying()
	if len(q.dying) > 0 {
		q.hurryCopier() // the step is full, so no pause follows
	}
	topic := q.settings.DeadLetter
	errs := q.writeCopies(topic, dying)
	q.begin()
	for i := range dying {
		dying[i].endCopy(topic, errs[i])
	}
	if q.hasUnsaved() {
		q.commitWithin(commitDelay)
	}

	// Callers that wait for this step wake up after the next one has its channel, or nil says that none follows.
	more = len(dying)+len(q.dying) > 0 && q.stopped == nil
	q.copyStepDone = nil
	if more {
		q.copyStepDone = make(chan struct{})
	}
	return more
}

// writeCopies durably appends the records to the dead-letter topic, and returns a result for each. It releases mu
// meanwhile. If the queue has no such topic any more, they need no copy.
func (q *Queue) writeCopies(topic string, dying []Job) []error {
	if topic == "" || len(dying) == 0 {
		return make([]error, len(dying))
	}
	q.unlock()
	defer q.mu.Lock()

	copies := make([]Copy, len(dying))
	for i := range dying {
		copies[i] = dying[i].deadLetter(q.name)
	}
	return q.host.Copy(topic, copies)
}

// endCopy makes a dying job dead, unless its copy has failed and another try may succeed.
func (job *Job) endCopy(topic string, copyErr error) {
	p := job.partition
	unchanged, err := job.isUnchanged()
	if err != nil {
		p.failCopier(err)
	}
	if !unchanged {
		return // it has been cancelled, or has left the log
	}

	dead := job.Status
	switch {
	case errors.Is(copyErr, kafka.ErrRecordTooLarge) || errors.Is(copyErr, kafka.ErrInvalidRecord):
		note := shorten(fmt.Sprintf("; dead-letter topic %s has no copy: %v", topic, copyErr), MaxReason/2)
		dead.Reason = shorten(dead.Reason, MaxReason-len(note)) + note
	case copyErr != nil:
		p.retryCopy(job.Status, fmt.Errorf("cannot copy %s offset %d to dead-letter topic %s: %w", p.tp, dead.Offset,
			topic, kafka.Certain(copyErr)))
		return
	}
	p.setDead(job.Status, dead)
	if p.book.Count(meta.JobDying) == 0 {
		p.copyFailure = fault{}
	} else {
		p.enlist(&p.queue.dying, &p.dying)
	}
}

// retryCopy leaves the job dying, and makes its copy due again after the partition's backoff.
func (p *partition) retryCopy(old meta.Job, err error) {
	q := p.queue
	first := p.copyFailure.note(err, q.now.elapsed)
	if first {
		q.logger.Error("cannot write dead letter; will retry", "queue", q.name, "error", err)
	}
	job := old
	job.RetryAt = max(p.copyFailure.retryAt+p.steadyShift, 1)
	p.put(old, job) // the next step sets its timer
}

// failCopier has the copier come back after a read of the book has failed, also if the queue is not open.
func (p *partition) failCopier(err error) {
	p.failBook(err)
	p.wakeAt(p.bookFailure.retryAt)
}

// Limits of one copy step. The bytes are those of keys and values.
const (
	maxCopyRecords = 1024
	maxCopyBytes   = 4 << 20
)

// takeDying reads the jobs whose copy is due. A partition that has more comes last in the next step.
func (q *Queue) takeDying() (taken []Job) {
	bytes := 0
	hasRoom := func() bool {
		return len(taken) == 0 || len(taken) < maxCopyRecords && bytes < maxCopyBytes && q.readBytes < maxReadBytes
	}
	for turns := len(q.dying); turns > 0 && hasRoom(); turns-- {
		p := q.dying[0]
		q.dying = q.dying[1:]
		p.dying = false
		if p.deleted || !p.refresh() {
			continue
		}

		entries, err := p.book.Entries(meta.JobDying, meta.FirstEntry, maxCopyRecords)
		for i := 0; i < len(entries) && err == nil; i++ {
			if entries[i].At > max(p.steady(), 0) {
				p.wakeAt(entries[i].At - p.steadyShift)
				break
			}
			if !hasRoom() || i == maxCopyRecords-1 {
				p.enlist(&q.dying, &p.dying)
				break
			}
			var job Job
			job, err = p.readDying(entries[i])
			if job.partition != nil {
				taken = append(taken, job)
				bytes += len(job.Record.Key) + len(job.Record.Value)
			}
		}
		if err != nil {
			p.failCopier(err)
		}
		p.reportRemoved()
	}
	return taken
}

// readDying returns a dying job with its record, or the zero Job if that has left the log or is damaged.
func (p *partition) readDying(e meta.Entry) (Job, error) {
	status, err := p.book.JobOf(meta.JobDying, e)
	if err != nil {
		return Job{}, err
	}
	rec, ok, err := p.recordOf(status)
	if isDamage(e.Offset, err) {
		p.retryCopy(status, err)
		return Job{}, nil
	}
	if !ok {
		return Job{}, err
	}
	return Job{Record: rec, Status: status, partition: p}, nil
}

// AwaitCopies waits until the copier has tried the records of these answers that are dying. It returns the error of
// one that is not dead yet.
func (q *Queue) AwaitCopies(ctx context.Context, answers []Answer) error {
	q.mu.Lock()
	defer q.mu.Unlock()
	for len(answers) > 0 {
		lease := answers[0].Lease
		p := lease.partition
		job, err := p.book.Job(lease.Offset)
		switch {
		case p.deleted || err != nil || job.State != meta.JobDying: // the Flush that follows reports a failed store
			answers = answers[1:]
		case q.copyStepDone == nil || job.RetryAt != 0:
			for _, err := range []error{p.copyFailure.err, p.obstacle(), q.stopped} {
				if err != nil {
					return fmt.Errorf("the record is not dead yet: %w", err)
				}
			}
			return nil
		default:
			if err := q.awaitCopyStep(ctx); err != nil {
				return kafka.OutcomeUnknown(err)
			}
		}
	}
	return nil
}

// Drain is Flush after the copier has had a turn for the records that are dying now.
func (q *Queue) Drain(ctx context.Context) error {
	q.mu.Lock()
	for i := 0; i < 2 && q.copyStepDone != nil; i++ { // the current step may have begun without them
		_ = q.awaitCopyStep(ctx) // dying is a stored state too
	}
	q.mu.Unlock()
	return q.Flush(ctx)
}

// awaitCopyStep releases mu until the copier has ended its current step.
func (q *Queue) awaitCopyStep(ctx context.Context) error {
	step := q.copyStepDone
	q.hurryCopier()
	q.mu.Unlock()
	defer q.mu.Lock()
	select {
	case <-step:
		return nil
	case <-ctx.Done():
		return kafka.ContextError(ctx)
	}
}
