package queue

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/runnelmq/runnel/internal/client"
	"github.com/runnelmq/runnel/internal/jobtable"
	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/meta"
	"github.com/runnelmq/runnel/internal/sabotage"
)

// A handler can finish its job, or set a note, together with records that it produces. The caller of this package runs
// the transaction, in these steps:
//
//  1. PinFinish or PinSave. From then on the job stays in work: whatever would end the lease waits.
//  2. The records are appended. Pin.Link follows if some are children or next rounds.
//  3. Pin.AddReceipt adds the effect on the job to the batch that commits the transaction.
//  4. Pin.Resolve applies that effect. After a crash, applyReceipts does so instead.

// MaxNextBytes limits one record of such a transaction, where its topic does not.
const MaxNextBytes = 64 << 20

// Pin is a change of a job that waits for the outcome of a transaction.
type Pin struct {
	lease    *Lease
	receipt  jobtable.Receipt
	children []NewChild
	position int64 // see client.Note
}

// NewChild is a record that is about to become a child.
type NewChild struct{ Name, Topic string }

// lock takes mu if the lease holds. Errors: kafka.ErrLeaseLost, ErrClosed.
func (l *Lease) lock() error {
	q := l.Queue()
	q.mu.Lock()
	q.begin()
	err := l.member.check(l, q.now.Time)
	switch {
	case l.member.left && l.number == 0 || q.stopped != nil:
		err = kafka.ErrClosed
	case err == nil && l.partition.deleted:
		err = fmt.Errorf("%w: %s has left the queue", kafka.ErrLeaseLost, l.TopicPartition)
	}
	if err != nil {
		q.unlock()
	}
	return err
}

// lockForChange is lock for a call that needs the job to be open.
func (l *Lease) lockForChange() error {
	if err := l.lock(); err != nil {
		return err
	}
	var why error
	switch {
	case l.isFinishing:
		why = errors.New("another call is finishing the job")
	case l.job.MayStillSucceed() && !l.isCancelPending:
		return nil
	case l.job.Is(jobtable.Replaced):
		why = errors.New("a later record has replaced the job")
	case l.job.Is(jobtable.Removed):
		why = errors.New("the record has left the log")
	case l.job.Is(jobtable.Cancelled) || l.isCancelPending:
		why = kafka.ErrJobCancelled
	default:
		return nil
	}
	l.Queue().unlock()
	return l.lostTo(why)
}

func (l *Lease) lostTo(why error) error {
	return fmt.Errorf("%w: %s offset %d: %w", kafka.ErrLeaseLost, l.TopicPartition, l.Offset, why)
}

// Finish accepts the job with a result, and returns the commit that stores that, which starts at once. It copies the
// result. It waits for the lease's pins. Errors: kafka.ErrLeaseLost, ErrClosed, ErrRecordTooLarge; ctx's.
func (l *Lease) Finish(ctx context.Context, result []byte) (*Commit, error) {
	if err := l.lockToFinish(ctx, result); err != nil {
		return nil, err
	}
	q := l.Queue()
	defer q.unlock()
	l.end(Ack{Type: Accept, result: bytes.Clone(result)})
	return q.commitWithin(0), nil
}

// lockToFinish is lockForChange once the lease has no pins.
func (l *Lease) lockToFinish(ctx context.Context, result []byte) error {
	if err := checkValue("the result", result, MaxValue); err != nil {
		return err
	}
	for {
		if err := l.lockForChange(); err != nil || l.pins == 0 {
			return err
		}
		l.Queue().unlock()
		if err := l.AwaitPins(ctx); err != nil {
			return err
		}
	}
}

// PinFinish is Finish for a transaction. Resolve must follow.
func (l *Lease) PinFinish(ctx context.Context, result []byte) (*Pin, error) {
	if err := l.lockToFinish(ctx, result); err != nil {
		return nil, err
	}
	defer l.Queue().unlockAndSave()
	if l.cancelIfSwept() {
		return nil, l.lostTo(kafka.ErrJobCancelled)
	}
	l.isFinishing = true
	return l.pin(jobtable.Receipt{Finishes: true, Value: result}), nil
}

// PinSave is Save for a transaction. Resolve must follow. Further errors: kafka.ErrInvalidConfig for a child in a topic
// of another queue.
func (l *Lease) PinSave(n client.Note, children []NewChild) (*Pin, error) {
	if err := checkNote("note", &n); err != nil {
		return nil, err
	}
	if err := l.lockForChange(); err != nil {
		return nil, err
	}
	defer l.Queue().unlock()
	p := l.partition
	totals, err := p.totalsWith(&l.job, &jobtable.Note{Kind: jobtable.HandlerNote, Name: n.Name, Value: n.Value})
	if err == nil {
		err = p.checkChildren(&l.job, children, &totals)
	}
	if err := cmp.Or(err, checkTotals(&totals, &n)); err != nil {
		return nil, err
	}
	pin := l.pin(jobtable.Receipt{Name: n.Name, Value: n.Value})
	pin.position = n.Position
	pin.children = children
	return pin, nil
}

func (l *Lease) pin(r jobtable.Receipt) *Pin {
	l.pins++
	r.Offset = l.Offset
	r.Serial = l.partition.table.Sequence()
	r.Time = l.Queue().now.wall
	r.Value = bytes.Clone(r.Value)
	return &Pin{lease: l, receipt: r}
}

// Link says where the children of PinSave are, or the next rounds of PinFinish. After children, Queue.Flush must follow before the
// transaction is committed, so that no child ends without its link.
func (pin *Pin) Link(places []Place) error {
	l := pin.lease
	q := l.Queue()
	if err := q.lock(); err != nil {
		return err
	}
	defer q.unlock()
	pin.unlink() // the transaction is being tried again
	for i, at := range places {
		p := q.partition(at.TopicPartition)
		if p == nil {
			return fmt.Errorf("%w: %s has left queue %q", kafka.ErrUnknownTopic, at.TopicPartition, q.name)
		}
		if !p.isUsable() {
			return p.failed()
		}
		if pin.receipt.Finishes {
			q.loadSuccessors()
			if err := p.expectNextRound(at.Offset, &l.job); err != nil {
				return err
			}
			pin.receipt.Children = append(pin.receipt.Children, jobtable.NamedChild{Place: p.placeOf(at.Offset)})
			continue
		}

		name := pin.children[i].Name
		p.table.SetLink(at.Offset, jobtable.Link{Parent: l.partition.placeOf(l.Offset), Name: name})
		p.markUnsaved()
		if at.Offset <= p.links.offset {
			p.links = linkCursor{at.Offset, true}
		}
		pin.receipt.Children = append(pin.receipt.Children, jobtable.NamedChild{Name: name, Place: p.placeOf(at.Offset)})
	}
	return nil
}

// unlink follows the abort of a transaction. The links of children go when the queue passes their offsets.
func (pin *Pin) unlink() {
	for _, c := range pin.receipt.Children {
		if p := pin.lease.Queue().partitionAt(&c.Place); pin.receipt.Finishes && p != nil && p.successors != nil {
			p.successors.Remove(c.Place.Offset, c.Place.Offset+1)
		}
	}
	pin.receipt.Children = nil
}

// AddReceipt adds the change to the batch that commits the transaction. It needs no lock.
func (pin *Pin) AddReceipt(b *meta.Batch) {
	if sabotage.On(sabotage.ReceiptLost) {
		return
	}
	b.SetJobReceipt(pin.lease.partition.id, pin.lease.Queue().name, &pin.receipt)
}

// IsCommitted reads whether a transaction that has ended was committed. It needs no lock.
func (pin *Pin) IsCommitted() (bool, error) {
	q := pin.lease.Queue()
	return q.store.HasJobReceipt(pin.lease.partition.id, q.name, &pin.receipt)
}

// SetInDoubt says that the outcome will not be known soon, so Drain does not wait for it.
func (pin *Pin) SetInDoubt() {
	q := pin.lease.Queue()
	q.mu.Lock()
	defer q.mu.Unlock()
	pin.lease.isInDoubt = true
	q.notePinChange()
}

// Resolve applies the change if its transaction was committed, and ends the pin. After an error, the notes of the job
// cannot be read for now, and the call has to be repeated.
func (pin *Pin) Resolve(isCommitted bool) error {
	l := pin.lease
	p := l.partition
	q := l.Queue()
	q.mu.Lock()
	defer q.unlockAndSave()
	q.begin()

	isKnown := !p.deleted && !l.revoked
	if isCommitted && isKnown && !pin.receipt.Finishes {
		if err := p.applySave(l.job, &pin.receipt, pin.position); err != nil {
			return err
		}
	}
	if !isCommitted {
		pin.unlink()
	}
	l.pins--
	if pin.receipt.Finishes {
		l.isFinishing = false
		if isCommitted {
			l.end(Ack{Type: Accept, result: pin.receipt.Value, isCommitted: true})
		}
	}
	if isCommitted && !p.deleted {
		p.table.RemoveReceipt(&pin.receipt)
		p.markUnsaved()
	}
	if l.pins == 0 {
		l.unpin()
	}
	q.notePinChange()
	return nil
}

// unpin does what has waited for the last pin.
func (l *Lease) unpin() {
	l.isInDoubt = false
	if l.isCancelPending {
		l.withdraw()
	}
	l.announceEnd()
	if l.pendingAck != nil {
		l.end(*l.pendingAck)
	}
	l.endIfLate()
}

// notePinChange wakes all that wait for a pin.
func (q *Queue) notePinChange() {
	if q.pinChanged != nil {
		close(q.pinChanged)
		q.pinChanged = nil
	}
	for _, p := range q.awaitingPins {
		p.awaitsPin = false
		p.wake()
	}
	q.awaitingPins = nil
}

// awaitPins waits until isPinned is false for these leases. It takes mu.
func (q *Queue) awaitPins(ctx context.Context, leases []*Lease, isPinned func(*Lease) bool) error {
	q.mu.Lock()
	defer q.mu.Unlock()
	for slices.ContainsFunc(leases, isPinned) {
		if err := cmp.Or(kafka.ContextError(ctx), q.stopped); err != nil {
			return err
		}
		if q.pinChanged == nil {
			q.pinChanged = make(chan struct{})
		}
		changed := q.pinChanged
		q.mu.Unlock()
		select {
		case <-changed:
		case <-ctx.Done():
		}
		q.mu.Lock()
	}
	return nil
}

// AwaitPins waits until no transaction is under way for the job. Errors: kafka.ErrClosed; ctx's.
func (l *Lease) AwaitPins(ctx context.Context) error {
	return l.Queue().awaitPins(ctx, []*Lease{l}, (*Lease).isPinned)
}

func (l *Lease) isPinned() bool { return l.pins > 0 }

// awaitPendingAcks waits for the transactions that keep acknowledgements from taking effect. It takes mu.
func (q *Queue) awaitPendingAcks(ctx context.Context) error {
	q.mu.Lock()
	pending := q.handedOut(func(l *Lease) bool { return l.pendingAck != nil })
	q.mu.Unlock()
	return q.awaitPins(ctx, pending, func(l *Lease) bool { return l.isPinned() && !l.isInDoubt })
}

// applySave gives a job the note and the children of a receipt. After an error nothing has changed.
func (p *partition) applySave(job jobtable.Job, r *jobtable.Receipt, position int64) error {
	notes := []jobtable.Note{{Kind: jobtable.HandlerNote, Name: r.Name, Value: r.Value}}
	totals, err := p.totalsWith(&job, &notes[0])
	if err != nil {
		return err
	}
	totals.Reached = max(totals.Reached, position)
	hasChildren := totals.Children > 0
	for _, c := range r.Children {
		if hasChildren { // a concurrent call may have taken the name
			if _, isTaken, err := p.noteOf(&job, jobtable.ChildNote, c.Name); err != nil {
				return err
			} else if isTaken {
				continue
			}
		}
		child := jobtable.Child{Place: c.Place}
		notes = append(notes, jobtable.Note{Kind: jobtable.ChildNote, Name: c.Name, Value: child.Encode()})
		totals.Children++
		totals.OpenChildren++
	}
	return p.setNotes(&job, totals, notes...)
}

// applyFinish is applySave for the receipt of an earlier process that finishes its job.
func (p *partition) applyFinish(job jobtable.Job, r *jobtable.Receipt) error {
	for _, next := range r.Children {
		if other := p.queue.partitionAt(&next.Place); other != nil {
			if err := other.expectNextRound(next.Place.Offset, &job); err != nil {
				return err
			}
		}
	}
	_, err := p.apply(job, job, event{kind: accepted, result: r.Value, isCommitted: true, receipt: r})
	return err
}

// applyReceipts applies the transactions that the last process has committed, and whose effects it has not stored.
func (p *partition) applyReceipts() error {
	if p.table.Spans(jobtable.InWork.Index()) == 0 {
		return nil
	}
	receipts, err := p.table.Receipts()
	if err != nil {
		return err
	}
	for _, r := range receipts {
		job, err := p.table.GetSingle(r.Offset)
		switch {
		case err != nil || job.State != jobtable.InWork:
		case r.Finishes:
			err = p.applyFinish(job, &r)
		default:
			err = p.applySave(job, &r, 0)
		}
		if err != nil {
			return err
		}
		p.table.RemoveReceipt(&r)
		p.markUnsaved()
	}
	return nil
}
