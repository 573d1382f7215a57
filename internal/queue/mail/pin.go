package mail

import (
	"cmp"
	"context"
	"errors"
	"fmt"

	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/queue/ledger"
	"github.com/runnelmq/runnel/internal/storage/jobtable"
	"github.com/runnelmq/runnel/internal/storage/meta"
)

// Pin is a start whose record waits for the outcome of a transaction. Its methods are called like those of a lease.Pin with a next
// round, and take the lock if they need it.
type Pin struct {
	Queue string
	Start jobtable.MessageStart

	starter *Starter
	id      string
	topic   meta.TopicID // of the mailbox
	record  ledger.Key   // without a partition before Link

	isDuplicate bool // the queue has read the record before the start was spent, and another job had the id

	done      chan struct{} // closed when the fields below are set
	err       error
	isRefused bool // no further try could succeed, so the message has been removed
}

// enqueue starts a goroutine that commits the record of a start, and returns the pin for that transaction.
func (s *Starter) enqueue(m *mailbox, start *jobtable.MessageStart) *Pin {
	q := s.queue
	pin := &Pin{Queue: q.Name, Start: *start, starter: s, id: m.id, topic: m.topic.ID, done: make(chan struct{})}
	r := &pin.Start.Record
	if err := q.CheckTopic(r.Topic); err != nil {
		pin.end(err)
		return pin
	}
	if t := q.Topics[r.Topic]; t == nil || int(r.Partition) >= len(t.Partitions) { // the topic has been made again
		r.Partition = -1
	}
	s.enqueuing[m.id] = pin
	q.Goroutines.Go(func() {
		err := s.produce(pin)
		q.Mu.Lock()
		defer q.UnlockAndSave()
		q.Begin()
		pin.end(err)
	})
	return pin
}

// end passes the result to the calls that wait for the pin, and schedules a retry after a failure. If the record can never be produced,
// end removes the message, which would otherwise block its id.
func (pin *Pin) end(err error) {
	defer close(pin.done)
	pin.err = err
	s := pin.starter
	q := s.queue
	if err == nil || q.Stopped != nil || errors.Is(err, kafka.ErrClosed) {
		return
	}
	isFinal := errors.Is(err, kafka.ErrRecordTooLarge) || errors.Is(err, kafka.ErrInvalidRecord) || errors.Is(err, kafka.ErrInvalidConfig)
	pin.isRefused = isFinal && !errors.Is(err, kafka.ErrOutcomeUnknown) && pin.removeMessage() == nil
	if pin.isRefused {
		q.Drops.Error("message is dropped, since the job that it starts cannot be enqueued", "queue", q.Name, "id", pin.id,
			"box", pin.Start.Box, "error", err)
	} else {
		s.logFailure(pin.id, err)
	}
	s.retryLater(pin.id)
}

// removeMessage removes the message whose start was refused. It also forgets the message's key, so that the sender can try again with
// another record.
func (pin *Pin) removeMessage() error {
	q := pin.starter.queue
	u, err := peekInBox(q, pin.id, pin.Start.Box, pin.Start.Message)
	if u == nil {
		return err
	}
	earlier, err := findEarlier(q, pin.Start.SendKey)
	if err == nil {
		earlier.forget(q)
		u.Remove(q)
	}
	return err
}

// Link records where the transaction has appended the record, which becomes a successor of the id.
func (pin *Pin) Link(places []ledger.Place) error {
	s := pin.starter
	q := s.queue
	if err := q.Lock(); err != nil {
		return err
	}
	defer q.Unlock()
	pin.unlink() // the transaction is being tried again
	p := q.Partition(places[0].TopicPartition)
	switch {
	case p == nil:
		return fmt.Errorf("%w: %s has left queue %q", kafka.ErrUnknownTopic, places[0].TopicPartition, q.Name)
	case !p.IsUsable():
		return cmp.Or[error](p.Failed(), kafka.ErrStorage)
	}
	pin.record = p.Key(places[0].Offset)
	return s.ids.ExpectStart(p, pin.record.Offset, pin.id)
}

func (pin *Pin) unlink() {
	if at := pin.record; at.Partition != nil {
		pin.starter.ids.DropSuccessors(at.Partition, at.Offset, at.Offset+1)
	}
	pin.record = ledger.Key{}
}

// NeedsFlush is true, since the message, the successor and the end of the last job have to be durable before the record is.
func (pin *Pin) NeedsFlush() bool { return true }

// Flush makes the queue's changes durable.
func (pin *Pin) Flush(ctx context.Context) error { return pin.starter.queue.Flush(ctx) }

// AddVoucher adds the proof that the start is spent to the batch that commits the transaction.
func (pin *Pin) AddVoucher(b *meta.Batch) { b.SpendStart(pin.topic, pin.Queue, pin.Start) }

// IsCommitted reads whether a transaction that has ended was committed.
func (pin *Pin) IsCommitted() (bool, error) {
	return pin.starter.queue.Store.HasSpentStart(pin.topic, pin.Queue, &pin.Start)
}

// SetInDoubt does nothing, since no drain waits for a start.
func (pin *Pin) SetInDoubt() {}

// Resolve ends the pin.
func (pin *Pin) Resolve(isCommitted bool) error {
	s := pin.starter
	q := s.queue
	q.Mu.Lock()
	defer q.UnlockAndSave()
	q.Begin()
	delete(s.enqueuing, pin.id)
	if isCommitted && pin.isDuplicate {
		if err := s.unspend(pin.id, pin.Start.Message, pin.Start.Record); err != nil {
			q.Drops.Error("message cannot start its job, since another job has taken the id", "queue", q.Name, "id", pin.id, "error", err)
		}
	}
	if isCommitted {
		s.due = append(s.due, pin.id) // its job may have ended already, and made another start due
		s.wake()
	} else {
		pin.unlink()
		s.retryLater(pin.id)
	}
	return nil
}
