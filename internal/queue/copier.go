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

func (d *DeadRecord) copy() Copy {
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
			header("group", d.p.q.name),
			header("delivery.count", strconv.Itoa(int(d.Attempts))),
			header("message", d.Reason),
		},
	}
}

// copyFrom has the copier look at p. The copier is a goroutine of its own, so that deliveries do not wait for the
// dead-letter topic.
func (q *Queue) copyFrom(p *partition) {
	p.enlist(&q.dying, &p.dying)
	if q.copying == nil && q.stopped == nil && !q.c.o.ReadOnly {
		q.copying = make(chan struct{})
		q.goroutines.Go(q.runCopier)
	}
}

// copyPause follows a step that has copied all there was. Without it, a steady trickle of dead records would keep the
// disk busy with syncs, and slow down those of the deliveries.
const copyPause = 20 * time.Millisecond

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
	defer close(q.copying)
	ds, topic := q.takeDying(), q.settings.DeadLetter
	if len(q.dying) > 0 {
		q.hurryCopier()
	}
	errs := make([]error, len(ds))
	if topic != "" && len(ds) > 0 {
		q.unlock()
		cs := make([]Copy, len(ds))
		for i := range ds {
			cs[i] = ds[i].copy()
		}
		errs = q.c.o.Host.Copy(topic, cs)
		q.mu.Lock()
	}
	for i, d := range ds {
		switch {
		case !d.unchanged():
		case errs[i] != nil:
			d.retryCopy(fmt.Errorf("cannot copy %s offset %d to dead-letter topic %s: %w", d.TopicPartition, d.Offset,
				topic, kafka.Certain(errs[i])))
		default:
			d.p.setDead(d.Offset, d.Offset+1, d.RecordStatus)
			if d.p.runs.first(copyDead) == nil {
				d.p.copyFailure = fault{}
			}
		}
	}
	if q.hasUnsaved() {
		q.commitWithin(commitDelay)
	}
	if q.copying = nil; len(ds) > 0 && q.stopped == nil {
		q.copying = make(chan struct{})
	}
	return q.copying != nil
}

func (d *DeadRecord) retryCopy(err error) {
	p, c := d.p, d.p.q.c
	if p.copyFailure.note(err, c.elapsed()) {
		c.o.Logger.Error("cannot write dead letter; will retry", "queue", p.q.name, "error", err)
	}
	p.set(d.Offset, d.Offset+1, status{RecordStatus: d.RecordStatus, due: p.copyFailure.retryAt})
	p.enlist(&p.q.dying, &p.dying) // the next step sets its timer
}

// takeDying reads the records whose copy is due, and marks them as being copied.
func (q *Queue) takeDying() (ds []DeadRecord) {
	const maxRecords, maxBytes = 1024, 4 << 20
	now, bytes := q.c.elapsed(), 0
	q.readBytes = 0
	for len(q.dying) > 0 && len(ds) < maxRecords && bytes < maxBytes && (len(ds) == 0 || q.readBytes < maxReadBytes) {
		p := q.dying[0]
		q.dying, p.dying = q.dying[1:], false
		if p.deleted {
			continue
		}
		if p.refresh() {
			if rec, st, ok := p.nextDue(copyDead, now); ok {
				st.due = never
				p.set(rec.Offset, rec.Offset+1, st)
				ds, bytes = append(ds, DeadRecord{rec, st.RecordStatus, p}), bytes+len(rec.Key)+len(rec.Value)
				p.enlist(&q.dying, &p.dying)
				continue
			}
		}
		p.arm(now)
	}
	return ds
}

// AwaitCopies waits until the copier has tried the records of these answers that are dying. It returns the error of
// one that is not dead yet.
func (q *Queue) AwaitCopies(ctx context.Context, as []Answer) error {
	q.mu.Lock()
	defer q.mu.Unlock()
	for len(as) > 0 {
		p := as[0].Lease.p
		r := p.runs.at(as[0].Lease.Offset)
		switch {
		case p.deleted || r == nil || r.State != meta.Dying:
			as = as[1:]
		case q.copying == nil || r.due != 0 && r.due != never:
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
	for i := 0; i < 2 && q.copying != nil; i++ { // the current step may have begun without them
		_ = q.awaitCopyStep(ctx) // dying is a stored state too
	}
	q.mu.Unlock()
	return q.Flush(ctx)
}

// awaitCopyStep releases mu until the copier has ended its current step.
func (q *Queue) awaitCopyStep(ctx context.Context) error {
	step := q.copying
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
