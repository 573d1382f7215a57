package queue

import (
	"context"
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
func (d *DeadRecord) deadLetter(queue string) Copy {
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
			header("delivery.count", strconv.Itoa(int(d.Attempts))),
			header("message", d.Reason),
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

	dying := q.takeDying()
	if len(q.dying) > 0 {
		q.hurryCopier() // the step is full, so no pause follows
	}
	topic := q.settings.DeadLetter
	errs := q.writeCopies(topic, dying)
	for i := range dying {
		dying[i].endCopy(topic, errs[i])
	}
	if q.hasUnsaved() {
		q.commitWithin(commitDelay)
	}

	// Callers that wait for this step wake up after the next one has its channel, or nil says that none follows.
	more = len(dying) > 0 && q.stopped == nil
	q.copyStepDone = nil
	if more {
		q.copyStepDone = make(chan struct{})
	}
	return more
}

// writeCopies durably appends the records to the dead-letter topic, and returns a result for each. It releases mu
// meanwhile. If the queue has no such topic any more, they need no copy.
func (q *Queue) writeCopies(topic string, dying []DeadRecord) []error {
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

// endCopy makes a dying record dead or, if its copy has failed, has that tried again.
func (d *DeadRecord) endCopy(topic string, err error) {
	if !d.unchanged() {
		return // it has left the log meanwhile
	}
	if err != nil {
		d.retryCopy(fmt.Errorf("cannot copy %s offset %d to dead-letter topic %s: %w", d.TopicPartition, d.Offset,
			topic, kafka.Certain(err)))
		return
	}

	p := d.partition
	p.setDead(d.Offset, d.Offset+1, d.RecordStatus)
	if p.runs.first(copyDead) == nil {
		p.copyFailure = fault{}
	}
}

// retryCopy leaves the record dying, and makes its copy due again after the partition's backoff.
func (d *DeadRecord) retryCopy(err error) {
	p := d.partition
	q := p.queue
	first := p.copyFailure.note(err, p.elapsed())
	if first {
		q.logger.Error("cannot write dead letter; will retry", "queue", q.name, "error", err)
	}
	p.set(d.Offset, d.Offset+1, status{RecordStatus: d.RecordStatus, due: p.copyFailure.retryAt})
	p.enlist(&q.dying, &p.dying) // the next step sets its timer
}

// Limits of one copy step. The bytes are those of keys and values.
const (
	maxCopyRecords = 1024
	maxCopyBytes   = 4 << 20
)

// takeDying reads the records whose copy is due, and marks them as being copied. Partitions take turns.
func (q *Queue) takeDying() (taken []DeadRecord) {
	now := q.clock.elapsed()
	bytes := 0
	q.readBytes = 0
	for len(q.dying) > 0 && len(taken) < maxCopyRecords && bytes < maxCopyBytes {
		if len(taken) > 0 && q.readBytes >= maxReadBytes {
			break
		}
		p := q.dying[0]
		q.dying = q.dying[1:]
		p.dying = false
		if p.deleted {
			continue
		}

		d, ok := p.takeDying(now)
		if !ok {
			p.arm(now)
			continue
		}
		taken = append(taken, d)
		bytes += len(d.Key) + len(d.Value)
		p.enlist(&q.dying, &p.dying)
	}
	return taken
}

// takeDying is Queue.takeDying for one record.
func (p *partition) takeDying(now int64) (DeadRecord, bool) {
	if !p.refresh() {
		return DeadRecord{}, false
	}
	rec, st, ok := p.nextDue(copyDead, now)
	if !ok {
		return DeadRecord{}, false
	}
	st.due = never // so that it is not taken twice
	p.set(rec.Offset, rec.Offset+1, st)
	return DeadRecord{rec, st.RecordStatus, p}, true
}

// AwaitCopies waits until the copier has tried the records of these answers that are dying. It returns the error of
// one that is not dead yet.
func (q *Queue) AwaitCopies(ctx context.Context, answers []Answer) error {
	q.mu.Lock()
	defer q.mu.Unlock()
	for len(answers) > 0 {
		lease := answers[0].Lease
		p := lease.partition
		r := p.runs.at(lease.Offset)
		switch {
		case p.deleted || r == nil || r.State != meta.Dying:
			answers = answers[1:]
		case q.copyStepDone == nil || r.isPutOff():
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

// isPutOff reports whether a dying record waits for a retry, and neither for its first copy nor for the end of one.
func (s *status) isPutOff() bool { return s.due != 0 && s.due != never }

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
