package lease

import (
	"bytes"
	"cmp"
	"context"
	"fmt"
	"slices"

	"github.com/runnelmq/runnel/internal/base/sabotage"
	"github.com/runnelmq/runnel/internal/client"
	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/queue/ledger"
	"github.com/runnelmq/runnel/internal/queue/notes"
	"github.com/runnelmq/runnel/internal/queue/rules"
	"github.com/runnelmq/runnel/internal/storage/jobtable"
	"github.com/runnelmq/runnel/internal/storage/meta"
)

// A handler can finish its job, or set a note, together with records that it produces. The caller of this package runs
// the transaction, in these steps:
//
//  1. PinFinish or PinSave. From then on the job stays in work: whatever would end the lease waits.
//  2. The records are appended. If some are children or next rounds, the caller then calls Pin.Link.
//  3. Pin.AddVoucher adds the effect on the job to the batch that commits the transaction. Only the dispatcher stores a job table,
//     and only the transaction coordinator commits records, so this voucher joins the two.
//  4. Pin.Resolve applies that effect in memory, and the next commit stores it and deletes the voucher. After a crash, ApplyVouchers
//     does so instead, before the crash counts against any job.

// MaxNextBytes limits one record of such a transaction, where its topic does not.
const MaxNextBytes = 64 << 20

// Pin is a change of a job that waits for the outcome of a transaction.
type Pin struct {
	lease    *Lease
	voucher  jobtable.Voucher
	children []notes.NewChild
	call     client.Note // of PinSave, without its value
	hasLinks bool
}

// Finish accepts the job with a result, and returns the commit that stores the change. The commit starts at once. Finish copies the
// result, and waits for the lease's pins. Errors: kafka.ErrLeaseLost, ErrClosed, ErrRecordTooLarge; ctx's.
func (l *Lease) Finish(ctx context.Context, result []byte) (*ledger.Commit, error) {
	if err := l.lockToFinish(ctx, result); err != nil {
		return nil, err
	}
	q := l.queue()
	defer q.Unlock()
	l.End(Ack{Type: Accept, result: bytes.Clone(result)})
	return q.CommitWithin(0), nil
}

// Continue ends the lease and begins a further round of the job. It returns the commit that stores the change, which starts at once.
// Continue copies the value, and waits for the lease's pins. Errors: those of Finish; kafka.ErrDiskFull.
func (l *Lease) Continue(ctx context.Context, round jobtable.Round) (*ledger.Commit, error) {
	if err := notes.CheckValue("the value for Continue", round.Value, notes.MaxStepValue); err != nil {
		return nil, err
	}
	if err := l.lockWithoutPins(ctx); err != nil {
		return nil, err
	}
	q := l.queue()
	defer q.UnlockAndSave()
	if l.job.Is(jobtable.Replaced) { // only a success would still count
		return nil, l.lostTo(errReplaced)
	}
	if err := notes.BeginRound(l.partition, new(l.job), round); err != nil {
		return nil, err
	}
	l.End(Ack{Type: Suspend, isContinued: true})
	return q.CommitWithin(0), nil
}

func (l *Lease) lockToFinish(ctx context.Context, result []byte) error {
	if err := notes.CheckValue("the result", result, notes.MaxValue); err != nil {
		return err
	}
	return l.lockWithoutPins(ctx)
}

// lockWithoutPins waits until the lease has no pins, and takes the lock as lockForChange does.
func (l *Lease) lockWithoutPins(ctx context.Context) error {
	for {
		if err := l.lockForChange(); err != nil || l.pins == 0 {
			return err
		}
		l.queue().Unlock()
		if err := l.AwaitPins(ctx); err != nil {
			return err
		}
	}
}

// PinFinish pins the lease for a transaction that finishes the job, as Finish would. The caller must call Resolve on the pin.
func (l *Lease) PinFinish(ctx context.Context, result []byte) (*Pin, error) {
	if err := l.lockToFinish(ctx, result); err != nil {
		return nil, err
	}
	defer l.queue().UnlockAndSave()
	if l.cancelIfSwept() {
		return nil, l.lostTo(kafka.ErrJobCancelled)
	}
	l.isFinishing = true
	return l.pin(jobtable.Voucher{Finishes: true, Value: result}), nil
}

// PinSave pins the lease for a transaction that sets a note, as Save would, and may add children. The caller must call Resolve on the
// pin. Errors: those of Save; kafka.ErrInvalidConfig for a child in a topic of another queue.
func (l *Lease) PinSave(n client.Note, children []notes.NewChild) (*Pin, error) {
	if err := notes.Check("note", &n); err != nil {
		return nil, err
	}
	if err := l.lockForChange(); err != nil {
		return nil, err
	}
	defer l.queue().Unlock()
	if err := notes.CheckSave(l.partition, &l.job, &n, children); err != nil {
		return nil, err
	}
	pin := l.pin(jobtable.Voucher{Name: n.Name, Value: n.Value})
	pin.call = client.Note{Position: n.Position, Build: n.Build}
	pin.children = children
	return pin, nil
}

func (l *Lease) pin(r jobtable.Voucher) *Pin {
	l.pins++
	r.Offset = l.Offset
	r.Serial = l.partition.Table.Sequence()
	r.Time = l.queue().Now.Wall
	r.Value = bytes.Clone(r.Value)
	return &Pin{lease: l, voucher: r}
}

// Link records where the transaction has appended the children of PinSave, or the next rounds of PinFinish. See also NeedsFlush.
func (pin *Pin) Link(places []ledger.Place) error {
	l := pin.lease
	q := l.queue()
	if err := q.Lock(); err != nil {
		return err
	}
	defer q.Unlock()
	pin.unlink() // the transaction is being tried again
	for i, at := range places {
		p := q.Partition(at.TopicPartition)
		if p == nil {
			return fmt.Errorf("%w: %s has left queue %q", kafka.ErrUnknownTopic, at.TopicPartition, q.Name)
		}
		if !p.IsUsable() {
			return p.Failed()
		}
		if pin.voucher.Finishes {
			l.set.ids.LoadSuccessors()
			if err := l.set.ids.ExpectNextRound(p, at.Offset, &l.job); err != nil {
				return err
			}
			pin.voucher.Children = append(pin.voucher.Children, jobtable.NamedChild{Place: p.StoredPlace(at.Offset)})
			if err := pin.linkNextRound(p.Key(at.Offset)); err != nil {
				return err
			}
			continue
		}

		pin.hasLinks = true
		name := pin.children[i].Name
		l.set.notes.Link(p, at.Offset, jobtable.Link{Parent: l.partition.StoredPlace(l.Offset), Name: name})
		pin.voucher.Children = append(pin.voucher.Children, jobtable.NamedChild{Name: name, Place: p.StoredPlace(at.Offset)})
	}
	return nil
}

// linkNextRound keeps the next round of a child in its tree.
func (pin *Pin) linkNextRound(round ledger.Key) error {
	l := pin.lease
	if !l.job.Is(jobtable.IsChild) || l.revoked || l.partition.IsDeleted {
		return nil
	}
	pin.hasLinks = true
	return l.set.notes.LinkNextRound(l.partition, new(l.job), round)
}

// NeedsFlush reports whether the caller must call Flush between Link and the commit of the transaction, so that no child ends without its
// link. It needs no lock.
func (pin *Pin) NeedsFlush() bool { return pin.hasLinks }

// Flush makes the queue's changes durable.
func (pin *Pin) Flush(ctx context.Context) error { return pin.lease.queue().Flush(ctx) }

// unlink forgets the places that Link has recorded, because their transaction was aborted. The links of children stay in the tables until
// the queue reads past their offsets.
func (pin *Pin) unlink() {
	for _, c := range pin.voucher.Children {
		if p := pin.lease.queue().PartitionAt(&c.Place); pin.voucher.Finishes && p != nil {
			pin.lease.set.ids.DropSuccessors(p, c.Place.Offset, c.Place.Offset+1)
		}
	}
	pin.voucher.Children = nil
}

// AddVoucher adds the change to the batch that commits the transaction. It needs no lock.
func (pin *Pin) AddVoucher(b *meta.Batch) {
	if sabotage.On(sabotage.VoucherLost) {
		return
	}
	b.SetJobVoucher(pin.lease.partition.ID, pin.lease.queue().Name, &pin.voucher)
}

// IsCommitted reads whether a transaction that has ended was committed. It needs no lock.
func (pin *Pin) IsCommitted() (bool, error) {
	q := pin.lease.queue()
	return q.Store.HasJobVoucher(pin.lease.partition.ID, q.Name, &pin.voucher)
}

// SetInDoubt says that the outcome will not be known soon, so queue.Queue.Drain does not wait for it.
func (pin *Pin) SetInDoubt() {
	q := pin.lease.queue()
	q.Mu.Lock()
	defer q.Mu.Unlock()
	pin.lease.isInDoubt = true
	pin.lease.set.NotePinChange()
}

// Resolve applies the change if its transaction was committed, and ends the pin. After an error, the notes of the job
// cannot be read for now, and the call has to be repeated.
func (pin *Pin) Resolve(isCommitted bool) error {
	l := pin.lease
	p := l.partition
	q := l.queue()
	q.Mu.Lock()
	defer q.UnlockAndSave()
	q.Begin()

	isKnown := !p.IsDeleted && !l.revoked
	if isCommitted && isKnown && !pin.voucher.Finishes {
		if err := notes.ApplySave(p, l.job, &pin.voucher, pin.call, l.holder.Name); err != nil {
			return err
		}
	}
	if !isCommitted {
		pin.unlink()
	}
	l.pins--
	if pin.voucher.Finishes {
		l.isFinishing = false
		if isCommitted {
			l.End(Ack{Type: Accept, result: pin.voucher.Value, isCommitted: true})
		}
	}
	if isCommitted && !p.IsDeleted {
		p.Table.RemoveVoucher(&pin.voucher)
		p.MarkUnsaved()
	}
	if l.pins == 0 {
		l.unpin()
	}
	l.set.NotePinChange()
	return nil
}

// unpin applies what was put off while the lease was pinned: a cancel, the announcement of the job's end, an acknowledgement and the
// lease's expiry.
func (l *Lease) unpin() {
	l.isInDoubt = false
	if l.pendingCancel != nil {
		l.withdraw(*l.pendingCancel)
	}
	l.set.core.NoteUnpinned(l.Key())
	l.announceEnd()
	if l.pendingAck != nil {
		l.End(*l.pendingAck)
	}
	l.endIfLate()
}

// NotePinChange wakes all that wait for a pin.
func (s *Set) NotePinChange() {
	if s.pinChanged != nil {
		close(s.pinChanged)
		s.pinChanged = nil
	}
	s.notes.NotePinChange()
}

// awaitPins waits until isPinned is false for these leases. It takes the lock.
func (s *Set) awaitPins(ctx context.Context, leases []*Lease, isPinned func(*Lease) bool) error {
	q := s.queue
	q.Mu.Lock()
	defer q.Mu.Unlock()
	for slices.ContainsFunc(leases, isPinned) {
		if err := cmp.Or(kafka.ContextError(ctx), q.Stopped); err != nil {
			return err
		}
		if s.pinChanged == nil {
			s.pinChanged = make(chan struct{})
		}
		changed := s.pinChanged
		q.Mu.Unlock()
		select {
		case <-changed:
		case <-ctx.Done():
		}
		q.Mu.Lock()
	}
	return nil
}

// AwaitPins waits until no transaction is under way for the job. Errors: kafka.ErrClosed; ctx's.
func (l *Lease) AwaitPins(ctx context.Context) error {
	return l.set.awaitPins(ctx, []*Lease{l}, (*Lease).isPinned)
}

func (l *Lease) isPinned() bool { return l.pins > 0 }

// AwaitPendingAcks waits for the transactions that keep acknowledgements from taking effect. It takes the lock.
func (s *Set) AwaitPendingAcks(ctx context.Context) error {
	s.queue.Mu.Lock()
	pending := s.handedOut(func(l *Lease) bool { return l.pendingAck != nil })
	s.queue.Mu.Unlock()
	return s.awaitPins(ctx, pending, func(l *Lease) bool { return l.isPinned() && !l.isInDoubt })
}

// applyFinish finishes a job as the voucher of an earlier process says.
func (s *Set) applyFinish(p *ledger.Partition, job jobtable.Job, r *jobtable.Voucher) error {
	for _, next := range r.Children {
		if other := p.Queue.PartitionAt(&next.Place); other != nil {
			if err := s.ids.ExpectNextRound(other, next.Place.Offset, &job); err != nil {
				return err
			}
		}
	}
	_, err := p.Apply(job, job, rules.Event{Kind: rules.Accepted, Result: r.Value, IsCommitted: true, Voucher: r})
	return err
}

// ApplyVouchers applies the transactions that the last process has committed, and whose effects it has not stored.
func (s *Set) ApplyVouchers(p *ledger.Partition) error {
	if p.Table.Spans(jobtable.InWork.Index()) == 0 {
		return nil
	}
	vouchers, err := p.Table.Vouchers()
	if err != nil {
		return err
	}
	for _, r := range vouchers {
		job, err := p.Table.GetSingle(r.Offset)
		switch {
		case err != nil || job.State != jobtable.InWork:
		case r.Finishes:
			err = s.applyFinish(p, job, &r)
		default:
			err = notes.ApplySave(p, job, &r, client.Note{}, "")
		}
		if err != nil {
			return err
		}
		p.Table.RemoveVoucher(&r)
		p.MarkUnsaved()
	}
	return nil
}
