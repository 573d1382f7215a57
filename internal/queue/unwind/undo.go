package unwind

import (
	"cmp"
	"context"
	"errors"
	"fmt"

	"github.com/runnelmq/runnel/internal/base/sabotage"
	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/queue/ledger"
	"github.com/runnelmq/runnel/internal/queue/rules"
	"github.com/runnelmq/runnel/internal/queue/timeline"
	"github.com/runnelmq/runnel/internal/storage/jobtable"
	"github.com/runnelmq/runnel/internal/storage/meta"
)

// maxEnqueuing bounds the undos of a queue that wait for a transaction, each of which has a goroutine.
const maxEnqueuing = 256

// runUndo does one step for the newest undo that is left, or else completes the ending.
func (u *Unwinder) runUndo(p *ledger.Partition, e *jobtable.Ending) (progress, error) {
	q := u.queue
	key := p.Key(e.Offset)
	if u.enqueuing[key] != nil {
		return waits, nil
	}
	v, verdictErr := verdictOn(p, e)
	undo, ok, err := p.Table.NewestUndo(e.Offset, e.Child)
	switch err := cmp.Or(verdictErr, err); {
	case err != nil:
		return waits, err
	case !ok && v.Runs != jobtable.NoUndos:
		if worked, err := u.freeUndoneIDs(p, e); worked || err != nil {
			return goesOn, err
		}
		fallthrough
	case !ok || isSpared(v):
		return waits, u.complete(p, e, v.Outcome)
	case v.Runs == jobtable.NoUndos:
		return goesOn, u.dropUndos(p, e, v)
	}

	job, isEnqueued, err := p.Table.UndoJob(e.Offset, undo.NoteName())
	switch {
	case err != nil:
		return waits, err
	case !isEnqueued && !q.IsOpen: // RecheckAll is called when the queue opens
		return waits, nil
	case !isEnqueued && q.CheckTopic(undo.Topic) == nil:
		u.enqueue(key, e.ID, undo)
		return waits, nil
	case !isEnqueued:
		job.End = jobtable.End{Outcome: jobtable.WasRemoved, Value: []byte("its topic has left the queue")}
	case job.Outcome == jobtable.Died && sabotage.On(sabotage.DeadUndoPassed):
	case job.Outcome == jobtable.NoOutcome || job.Outcome == jobtable.Died:
		if _, isLinked, err := u.findLinked(job.Place, key); err != nil {
			return retries, nil
		} else if isLinked {
			return waits, nil
		}
		job.Outcome = jobtable.WasRemoved
	}
	if err := u.passUndo(p, e, &undo, job); err != nil {
		return waits, err
	}
	if job.Outcome != jobtable.Succeeded {
		q.Drops.Warn("undo has not succeeded; continuing with the next undo", "queue", q.Name, "id", e.ID, "undo", undo.Name,
			"outcome", timeline.OutcomeOf(job.Outcome))
	}
	return goesOn, nil
}

// dropUndos drops the next undos.
func (u *Unwinder) dropUndos(p *ledger.Partition, e *jobtable.Ending, v jobtable.Verdict) (err error) {
	q := u.queue
	var names []string
	for len(names) < q.Limits.Chunk && err == nil {
		var undo jobtable.Undo
		var ok bool
		if undo, ok, err = p.Table.NewestUndo(e.Offset, e.Child); !ok {
			break
		}
		q.Spend(ledger.JobCost)
		end := jobtable.End{Outcome: jobtable.WasRemoved, Value: []byte(v.Cause)}
		if err = u.passUndo(p, e, &undo, jobtable.UndoJob{End: end}); err == nil {
			names = append(names, undo.Name)
		}
	}
	if len(names) == 0 {
		return err
	}

	message := "job has ended, and its undos do not run"
	if !rules.IsKeptInHistory(v.Outcome) {
		message = "job is removed, and its undos do not run"
	}
	q.Drops.Warn(message, "queue", q.Name, "id", e.ID, "partition", p.TP, "offset", e.Offset, "undos", len(names),
		"names", names[:min(len(names), maxLoggedNames)], "cause", v.Cause)
	return err
}

// maxLoggedNames bounds the names of undos in one logged line.
const maxLoggedNames = 10

// passUndo removes an undo that has run or is dropped, and stores its outcome for the timeline.
func (u *Unwinder) passUndo(p *ledger.Partition, e *jobtable.Ending, undo *jobtable.Undo, job jobtable.UndoJob) error {
	totals, err := p.Table.NoteTotals(e.Offset)
	if err != nil {
		return err
	}
	totals.Undos = max(totals.Undos-1, 0)
	job.Name = undo.Name
	e.Child = undo.NoteName()
	p.Table.SetNoteTotals(e.Offset, totals)
	p.Table.SetNote(e.Offset, jobtable.Note{Kind: jobtable.UndoJobNote, Name: undo.NoteName(), Value: job.Encode()})
	p.Table.RemoveNote(e.Offset, jobtable.UndoNote, undo.NoteName())
	u.store(p, e)
	u.of(p).pause = 0
	return nil
}

// WarnOfForgottenUndos logs a warning if the queue is about to forget all jobs of a partition, and they may have undos. These jobs get no
// endings, and their timelines are deleted with them. The warning does not count the undos, since the store may already have lost the
// notes of a deleted topic.
func WarnOfForgottenUndos(p *ledger.Partition) {
	if p.Table == nil {
		return
	}
	if mayHaveAny, _ := p.Topic.Jobs.HasHadUndos(); !mayHaveAny {
		return
	}
	if _, hasNotes, _ := p.Table.FirstJobWithNotes(0); hasNotes || p.Table.Spans(jobtable.ByOffset) > 0 {
		p.Queue.Drops.Warn("queue forgets the jobs of a partition, and their undos, if any, do not run", "queue", p.Queue.Name, "partition", p.TP)
	}
}

// NoteUndoJobEnd records the end of the job at a place, if it runs an undo of the job with the given key. It implements
// notes.Endings.
func (u *Unwinder) NoteUndoJobEnd(of ledger.Key, at jobtable.Place, end jobtable.End) (isKnown bool, _ error) {
	if u.enqueuing[of] != nil {
		return false, nil
	}
	current, err := currentUndoOf(of)
	if err != nil || current.job.Place != at {
		return err == nil, err
	}

	if end.Outcome == jobtable.Succeeded {
		end.Value = nil // nothing reads the result
	}
	if end.Outcome == jobtable.Died {
		u.queue.Drops.Error("undo is dead, and holds back the others until it is run again or cancelled", "queue", u.queue.Name,
			"id", current.ending.ID, "undo", current.undo.Name)
	}
	current.setEnd(end)
	return true, nil
}

// currentUndo is the undo that the ending of a job waits for.
type currentUndo struct {
	of     ledger.Key
	ending jobtable.Ending
	undo   jobtable.Undo
	job    jobtable.UndoJob // zero if there is no such undo, or it has not been enqueued
}

func currentUndoOf(of ledger.Key) (c currentUndo, err error) {
	c.of = of
	t := of.Partition.Table
	var ok bool
	if c.ending, ok, err = t.Ending(of.Offset); !ok || c.ending.Stage != jobtable.RunUndos {
		return c, err
	}
	if c.undo, ok, err = t.NewestUndo(of.Offset, c.ending.Child); !ok {
		return c, err
	}
	c.job, _, err = t.UndoJob(of.Offset, c.undo.NoteName())
	return c, err
}

// setEnd stores what has become of the undo's job so far.
func (c *currentUndo) setEnd(end jobtable.End) {
	c.job.End = end
	c.of.Partition.Table.SetNote(c.of.Offset, jobtable.Note{Kind: jobtable.UndoJobNote, Name: c.undo.NoteName(), Value: c.job.Encode()})
	c.of.Partition.MarkUnsaved()
}

// Pin is an undo whose record waits for the outcome of a transaction. Its methods are called like those of a lease.Pin with children,
// and take the lock if they need it.
type Pin struct {
	Queue string
	Undo  jobtable.Undo

	unwinder *Unwinder
	of       ledger.Key
	job      jobtable.UndoJob
}

func (u *Unwinder) enqueue(of ledger.Key, id string, undo jobtable.Undo) {
	q := u.queue
	if int(undo.Partition) >= len(q.Topics[undo.Topic].Partitions) { // the topic has been made again
		undo.Partition = -1
	}
	pin := &Pin{Queue: q.Name, Undo: undo, unwinder: u, of: of, job: jobtable.UndoJob{Name: undo.Name}}
	u.enqueuing[of] = pin
	q.Goroutines.Go(func() {
		if err := u.Produce(pin); err != nil && !errors.Is(err, kafka.ErrClosed) {
			q.Drops.Error("cannot enqueue an undo; will retry", "queue", q.Name, "id", id, "undo", undo.Name, "error", err)
		}
	})
}

// Link links the undo's record, which the transaction has appended at places[0], to the job that it undoes.
func (pin *Pin) Link(places []ledger.Place) error {
	q := pin.unwinder.queue
	if err := q.Lock(); err != nil {
		return err
	}
	defer q.Unlock()
	at := places[0]
	p := q.Partition(at.TopicPartition)
	switch {
	case p == nil || pin.of.Partition.IsDeleted:
		return fmt.Errorf("%w: a topic has left queue %q", kafka.ErrUnknownTopic, q.Name)
	case !p.IsUsable():
		return cmp.Or[error](p.Failed(), kafka.ErrStorage)
	}
	pin.job.Place = p.StoredPlace(at.Offset)
	pin.unwinder.Notes.Link(p, at.Offset, jobtable.Link{Parent: pin.of.Partition.StoredPlace(pin.of.Offset)})
	return nil
}

// NeedsFlush is true, since the link and the ending have to be durable before the record is.
func (pin *Pin) NeedsFlush() bool { return true }

// Flush makes the queue's changes durable.
func (pin *Pin) Flush(ctx context.Context) error { return pin.unwinder.queue.Flush(ctx) }

// AddVoucher adds the proof that the undo has been enqueued to the batch that commits the transaction.
func (pin *Pin) AddVoucher(b *meta.Batch) {
	b.SetUndoJob(pin.of.Partition.ID, pin.Queue, pin.of.Offset, &pin.Undo, &pin.job)
}

// IsCommitted reads whether a transaction that has ended was committed.
func (pin *Pin) IsCommitted() (bool, error) {
	return pin.unwinder.queue.Store.HasUndoJob(pin.of.Partition.ID, pin.Queue, pin.of.Offset, &pin.Undo)
}

// SetInDoubt does nothing, since no drain waits for an undo.
func (pin *Pin) SetInDoubt() {}

// Resolve ends the pin.
func (pin *Pin) Resolve(isCommitted bool) error {
	u := pin.unwinder
	q := u.queue
	q.Mu.Lock()
	defer q.Unlock()
	q.Begin()
	if len(u.enqueuing) >= maxEnqueuing {
		for _, p := range q.Partitions() {
			p.Wake()
		}
	}
	delete(u.enqueuing, pin.of)
	u.Notes.NotePinChange()
	if isCommitted {
		u.Recheck(pin.of)
	} else {
		u.retryLater(pin.of.Partition, pin.of.Offset)
	}
	pin.of.Partition.Wake()
	return nil
}
