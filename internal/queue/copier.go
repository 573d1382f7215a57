package queue

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/runnelmq/runnel/internal/identity"
	"github.com/runnelmq/runnel/internal/jobtable"
	"github.com/runnelmq/runnel/internal/kafka"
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
	_, headers := identity.CutOrigin(d.AppendHeaders(nil), d.Offset)
	return Copy{
		Partition: d.Partition, Key: d.Key, Value: d.Value,
		Headers: slices.DeleteFunc(headers, func(h kafka.Header) bool {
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
	p.enlist(&q.copying, &p.copying)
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

// copyStep copies some records with one sync, and reports whether there may be more.
func (q *Queue) copyStep() (more bool) {
	q.mu.Lock()
	defer q.unlock()
	thisStep := q.copyStepDone
	defer close(thisStep)

	q.begin()
	jobs := q.takeDueCopies()
	if len(q.copying) > 0 {
		q.hurryCopier() // the step is full, so no pause follows
	}
	topic := q.settings.DeadLetter
	errs := q.writeCopies(topic, jobs)
	q.begin()
	for i := range jobs {
		jobs[i].endCopy(topic, errs[i])
	}
	if q.hasUnsaved() {
		q.commitWithin(commitDelay)
	}

	// Callers that wait for this step wake up after the next one has its channel, or nil says that none follows.
	more = len(jobs)+len(q.copying) > 0 && q.stopped == nil
	q.copyStepDone = nil
	if more {
		q.copyStepDone = make(chan struct{})
	}
	return more
}

// writeCopies durably appends the records to the dead-letter topic, and returns a result for each. It releases mu
// meanwhile. If the queue has no such topic any more, they need no copy.
func (q *Queue) writeCopies(topic string, jobs []Job) []error {
	if topic == "" || len(jobs) == 0 {
		return make([]error, len(jobs))
	}
	q.unlock()
	defer q.mu.Lock()

	copies := make([]Copy, len(jobs))
	for i := range jobs {
		copies[i] = jobs[i].deadLetter(q.name)
	}
	return q.host.Copy(topic, copies)
}

// endCopy records the result of a job's copy.
func (job *Job) endCopy(topic string, copyErr error) {
	p := job.partition
	span, ok, err := job.stillDead()
	if !ok || span.State == jobtable.Dead { // it has been cancelled or brought back, or has left the log
		p.failCopier(err)
		return
	}

	e := event{kind: copied}
	switch {
	case errors.Is(copyErr, kafka.ErrRecordTooLarge) || errors.Is(copyErr, kafka.ErrInvalidRecord):
		e.reason = kafka.Shorten(fmt.Sprintf("; dead-letter topic %s has no copy: %v", topic, copyErr), MaxReason/2)
	case copyErr != nil:
		e = p.copyFailedEvent(fmt.Errorf("cannot copy %s offset %d to dead-letter topic %s: %w", p.tp, job.Status.Offset,
			topic, kafka.Certain(copyErr)))
	}
	_, err = p.apply(span, span.Cut(job.Status.Offset, job.Status.End()), e)
	p.failCopier(err)
	if p.copiesOwed() == 0 {
		p.copyFailure = fault{}
	} else {
		p.enlist(&p.queue.copying, &p.copying) // the next step sets its timer
	}
}

// copiesOwed returns the number of jobs that lack their copy.
func (p *partition) copiesOwed() int64 {
	return p.table.Count(jobtable.CopyPending.Index()) + p.table.Count(jobtable.CopyFailed.Index())
}

// copyFailedEvent returns the event that makes a job's copy due again after the partition's backoff.
func (p *partition) copyFailedEvent(err error) event {
	q := p.queue
	first := p.copyFailure.note(err, q.now.elapsed)
	if first {
		q.logger.Error("cannot write dead letter; will retry", "queue", q.name, "error", err)
	}
	return event{kind: copyFailed, retryAt: p.copyFailure.retryAt + p.steadyShift}
}

// failCopier has the copier come back after a read of the table has failed, also if the queue is not open. It does nothing
// without an error.
func (p *partition) failCopier(err error) {
	if err != nil {
		p.failTable(err)
		p.wakeAt(p.tableFailure.retryAt)
	}
}

// Limits of one copy step. The bytes are those of keys and values.
const (
	maxCopyRecords = 1024
	maxCopyBytes   = 4 << 20
)

// copyBatch is the jobs of one copy step, with their records.
type copyBatch struct {
	queue *Queue
	jobs  []Job
	bytes int
}

func (c *copyBatch) hasRoom() bool {
	return len(c.jobs) == 0 || len(c.jobs) < maxCopyRecords && c.bytes < maxCopyBytes && c.queue.readBytes < maxReadBytes
}

// takeDueCopies reads the jobs whose copy is due. A partition that has more comes last in the next step.
func (q *Queue) takeDueCopies() []Job {
	c := copyBatch{queue: q}
	for turns := len(q.copying); turns > 0 && c.hasRoom(); turns-- {
		p := q.copying[0]
		q.copying = q.copying[1:]
		p.copying = false
		if p.deleted || !p.refresh() {
			continue
		}
		p.failCopier(cmp.Or(c.addDue(p, jobtable.CopyPending), c.addDue(p, jobtable.CopyFailed)))
		p.reportRemoved()
	}
	return c.jobs
}

// addDue adds the first job of each span in a state, as far as its copy is due. One that failed in an earlier process is due
// at once, since a restart is how most causes are mended.
func (c *copyBatch) addDue(p *partition, state jobtable.State) error {
	spans, err := p.table.Scan(state.Index(), jobtable.Start, maxCopyRecords)
	for _, span := range spans {
		if state == jobtable.CopyFailed && p.copyFailure.err != nil && span.RetryAt > p.steady() {
			p.wakeAt(span.RetryAt - p.steadyShift)
			break
		}
		if !c.hasRoom() {
			p.enlist(&c.queue.copying, &p.copying)
			break
		}

		rec, ok, gap, err := p.recordAt(span.Offset)
		switch {
		case damageEnd(span.Offset, err) > span.Offset:
			_, err = p.apply(span, span.First(), p.copyFailedEvent(err))
		case err == nil && !ok:
			err = p.dropRecords(span, span.Offset, gap.end, !gap.wasDamaged)
		case err == nil:
			c.jobs = append(c.jobs, Job{TopicPartition: p.tp, Record: rec, Status: span.First(), partition: p})
			c.bytes += len(rec.Key) + len(rec.Value)
			continue
		}
		if err != nil {
			return err
		}
		p.enlist(&c.queue.copying, &p.copying) // for the rest of the span, or for its timer
	}
	return err
}

// AwaitCopies waits until the copier has tried the records of these acknowledgements that need a copy. It returns the
// error of one that still lacks it.
func (q *Queue) AwaitCopies(ctx context.Context, acks []Ack) error {
	q.mu.Lock()
	defer q.mu.Unlock()
	for len(acks) > 0 {
		lease := acks[0].Lease
		p := lease.partition
		job, _ := p.table.GetSingle(lease.Offset) // the Flush that follows reports a failed store
		switch {
		case p.deleted || job.State != jobtable.CopyPending && job.State != jobtable.CopyFailed:
			acks = acks[1:]
		case q.copyStepDone == nil || job.State == jobtable.CopyFailed:
			if err := cmp.Or(p.copyFailure.err, p.obstacle(), q.stopped); err != nil {
				return fmt.Errorf("the dead record has no copy yet: %w", err)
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

// Drain is Flush after the copier has had a turn for the records that need a copy now, and after the transactions
// that acknowledgements wait for.
func (q *Queue) Drain(ctx context.Context) error {
	_ = q.awaitPendingAcks(ctx) // their outcomes are durable without this call
	q.mu.Lock()
	q.awaitCopier(ctx)
	q.mu.Unlock()
	return q.Flush(ctx)
}

// awaitCopier releases mu until the copier has had a turn for the records that need a copy now, or ctx has ended.
func (q *Queue) awaitCopier(ctx context.Context) {
	for i := 0; i < 2 && q.copyStepDone != nil; i++ { // the current step may have begun without them
		_ = q.awaitCopyStep(ctx)
	}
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
