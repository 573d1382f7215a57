// Package deadletter copies dead jobs to a queue's dead-letter topic. The copier has a goroutine of its own while jobs lack their copies,
// so that deliveries do not wait for that topic.
//
// The package records whether a job has its copy, and finishes a job whose record has left the log. Its methods need the queue's lock,
// unless they say otherwise.
package deadletter

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/runnelmq/runnel/internal/base/chans"
	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/queue/clock"
	"github.com/runnelmq/runnel/internal/queue/ledger"
	"github.com/runnelmq/runnel/internal/queue/records"
	"github.com/runnelmq/runnel/internal/queue/rules"
	"github.com/runnelmq/runnel/internal/storage/jobtable"
)

// Writer appends records to a topic, waits until they are durable, and returns a result for each.
type Writer func(topic string, copies []Copy) []error

// Copier copies the dead jobs of one queue.
type Copier struct {
	queue *ledger.Queue
	write Writer
	of    func(*ledger.Partition) *Partition

	copying  []*ledger.Partition // those that may have a record to copy
	stepDone chan struct{}       // closed after the current step; nil: there is no goroutine
	hurry    chan struct{}       // capacity 1; see Hurry
}

// Partition is what a copier knows of one partition.
type Partition struct {
	failure  clock.Fault // the dead-letter topic refuses copies
	isListed bool        // it is in Copier.copying
}

// New returns a copier. of returns the same value for each call with one partition.
func New(q *ledger.Queue, write Writer, of func(*ledger.Partition) *Partition) *Copier {
	return &Copier{queue: q, write: write, of: of, hurry: make(chan struct{}, 1)}
}

// Err returns why the dead jobs of a partition lack their copies, or nil.
func (c *Copier) Err(p *ledger.Partition) error { return c.of(p).failure.Err }

// CopyFrom has the copier look at a partition.
func (c *Copier) CopyFrom(p *ledger.Partition) {
	q := c.queue
	c.enlist(p)
	if c.stepDone == nil && q.Stopped == nil && !q.IsReadOnly {
		c.stepDone = make(chan struct{})
		q.Goroutines.Go(c.run)
	}
}

func (c *Copier) enlist(p *ledger.Partition) { ledger.Enlist(&c.copying, p, &c.of(p).isListed) }

// copyPause is the pause after a step that has copied everything that was due. Without it, a steady trickle of dead records would keep
// the disk busy with syncs, and slow down the syncs of deliveries.
const copyPause = 20 * time.Millisecond

// run is the copier's goroutine. It ends after a step that has found nothing to copy.
func (c *Copier) run() {
	for c.step() {
		chans.SleepUnless(context.Background(), copyPause, c.hurry)
	}
}

// Hurry ends the copier's current or next pause. It needs no lock.
func (c *Copier) Hurry() { chans.Signal(c.hurry) }

// step copies some records with one sync, and reports whether there may be more. It takes the lock.
func (c *Copier) step() (more bool) {
	q := c.queue
	q.Mu.Lock()
	defer q.Unlock()
	thisStep := c.stepDone
	defer close(thisStep)

	q.Begin()
	jobs := c.takeDueCopies()
	if len(c.copying) > 0 {
		c.Hurry() // the step is full, so no pause follows
	}
	topic := q.Settings.DeadLetter
	errs := c.writeCopies(topic, jobs)
	q.Begin()
	for i := range jobs {
		c.endCopy(&jobs[i], topic, errs[i])
	}
	if q.HasUnsaved() {
		q.CommitWithin(ledger.CommitDelay)
	}

	// Callers that wait for this step wake up only after stepDone is set: to the channel of the next step, or to nil if there is none.
	more = len(jobs)+len(c.copying) > 0 && q.Stopped == nil
	c.stepDone = nil
	if more {
		c.stepDone = make(chan struct{})
	}
	return more
}

// writeCopies durably appends the records to the dead-letter topic, and returns a result for each. It releases the lock
// meanwhile. If the queue has no such topic any more, they need no copy.
func (c *Copier) writeCopies(topic string, jobs []deadJob) []error {
	q := c.queue
	if topic == "" || len(jobs) == 0 {
		return make([]error, len(jobs))
	}
	q.Unlock()
	defer q.Mu.Lock()

	copies := make([]Copy, len(jobs))
	for i := range jobs {
		copies[i] = jobs[i].deadLetter(q.Name)
	}
	return c.write(topic, copies)
}

// endCopy records the result of a job's copy.
func (c *Copier) endCopy(job *deadJob, topic string, copyErr error) {
	p := job.partition
	span, ok, err := p.StillDead(&job.status)
	if !ok || span.State == jobtable.Dead { // it has been cancelled or brought back, or has left the log
		fail(p, err)
		return
	}
	if span.Reason != job.status.Reason { // it has died again within the millisecond, and the next step copies that
		return
	}

	e := rules.Event{Kind: rules.Copied}
	switch {
	case errors.Is(copyErr, kafka.ErrRecordTooLarge) || errors.Is(copyErr, kafka.ErrInvalidRecord):
		e.Reason = kafka.Shorten(fmt.Sprintf("; dead-letter topic %s has no copy: %v", topic, copyErr), rules.MaxReason/2)
		p.Queue.Drops.Warn("dead-letter topic refuses the copy", "queue", p.Queue.Name, "partition", p.TP, "offset", job.status.Offset,
			"error", copyErr)
	case copyErr != nil:
		e = c.copyFailedEvent(p, fmt.Errorf("cannot copy %s offset %d to dead-letter topic %s: %w", p.TP, job.status.Offset,
			topic, kafka.Certain(copyErr)))
	}
	_, err = p.Apply(span, span.Cut(job.status.Offset, job.status.End()), e)
	fail(p, err)
	if p.CopiesOwed() == 0 {
		c.of(p).failure = clock.Fault{}
	} else {
		c.enlist(p) // the next step sets its timer
	}
}

// copyFailedEvent returns the event that makes a job's copy due again after the partition's backoff.
func (c *Copier) copyFailedEvent(p *ledger.Partition, err error) rules.Event {
	q := p.Queue
	first := c.of(p).failure.Note(err, q.Now.Elapsed)
	if first {
		q.Logger.Error("cannot write dead letter; will retry", "queue", q.Name, "error", err)
	}
	return rules.Event{Kind: rules.CopyFailed, RetryAt: c.of(p).failure.RetryAt + p.SteadyShift}
}

// fail records an error in reading the table, and schedules a retry even if the queue is not open. It does nothing if err is nil.
func fail(p *ledger.Partition, err error) {
	if err != nil {
		p.FailTable(err)
		p.WakeAt(p.TableFailure.RetryAt)
	}
}

// Limits of one copy step. The bytes are those of keys and values.
const (
	maxCopyRecords = 1024
	maxCopyBytes   = 4 << 20
)

// copyBatch is the jobs of one copy step, with their records.
type copyBatch struct {
	jobs  []deadJob
	bytes int
}

func (c *Copier) hasRoom(b *copyBatch) bool {
	return len(b.jobs) == 0 || (len(b.jobs) < maxCopyRecords && b.bytes < maxCopyBytes && !c.queue.Records.IsFull())
}

// takeDueCopies reads the jobs whose copy is due. A partition that has more comes last in the next step.
func (c *Copier) takeDueCopies() []deadJob {
	var b copyBatch
	for turns := len(c.copying); turns > 0 && c.hasRoom(&b); turns-- {
		p := c.copying[0]
		c.copying = c.copying[1:]
		c.of(p).isListed = false
		if p.IsDeleted || !p.Refresh() {
			continue
		}
		fail(p, cmp.Or(c.addDue(&b, p, jobtable.CopyPending), c.addDue(&b, p, jobtable.CopyFailed)))
		p.ReportRemoved()
	}
	return b.jobs
}

// addDue adds to b the first job of each span in a state, if its copy is due. A copy that failed in an earlier process is due at once,
// since most causes are fixed with a restart.
func (c *Copier) addDue(b *copyBatch, p *ledger.Partition, state jobtable.State) error {
	spans, err := p.Table.Scan(state.Index(), jobtable.Start, maxCopyRecords)
	for _, span := range spans {
		if state == jobtable.CopyFailed && c.of(p).failure.Err != nil && span.RetryAt > p.Steady() {
			p.WakeAt(span.RetryAt - p.SteadyShift)
			break
		}
		if !c.hasRoom(b) {
			c.enlist(p)
			break
		}

		rec, ok, gap, err := p.RecordAt(span.Offset)
		if ok {
			_, err = p.AddRound(&span, &rec)
		}
		switch {
		case records.DamageEnd(span.Offset, err) > span.Offset:
			_, err = p.Apply(span, span.First(), c.copyFailedEvent(p, err))
		case err == nil && !ok:
			err = p.DropRecords(span, span.Offset, gap.End, !gap.WasDamaged)
		case err == nil:
			b.jobs = append(b.jobs, deadJob{partition: p, status: span.First(), record: rec})
			b.bytes += rec.ContentSize()
			continue
		}
		if err != nil {
			return err
		}
		c.enlist(p) // for the rest of the span, or for its timer
	}
	return err
}
