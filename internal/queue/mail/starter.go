package mail

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/runnelmq/runnel/internal/base/chans"
	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/queue/ids"
	"github.com/runnelmq/runnel/internal/queue/ledger"
	"github.com/runnelmq/runnel/internal/queue/records"
	"github.com/runnelmq/runnel/internal/storage/jobtable"
)

// Starter enqueues the jobs that messages start.
//
//  1. An id gets a jobtable.DueStart when a letter with a start finds no open job, or when its job succeeds or aborts, and leaves
//     such a letter unread. The commit that stores the letter or that end stores that too.
//  2. The starter commits the record of one start in a transaction, which also marks the start as spent (pin.go). So no crash lets
//     a message start two jobs. The record is a successor of the id until it is read, and no other start is enqueued meanwhile.
//  3. The due start ends when any job opens with the id.
//  4. If another record was first, so that the start's record is a duplicate, the message gets its start back.
//
// Its memory grows with the number of due starts.
type Starter struct {
	queue   *ledger.Queue
	ids     *ids.Registry
	produce func(*Pin) error

	isListed  map[*ledger.Topic]bool // the topic's stored due starts have been added to due
	due       []string               // the ids to look at
	later     map[string]bool        // those to look at again at retryAt
	retryAt   int64                  // by Clock.Elapsed; 0: none
	pause     time.Duration          // by which retryAt was last put off
	enqueuing map[string]*Pin
}

// NewStarter returns a starter. produce commits a record as Pin says. It runs without the lock, and may wait.
func NewStarter(q *ledger.Queue, registry *ids.Registry, produce func(*Pin) error) *Starter {
	return &Starter{
		queue: q, ids: registry, produce: produce,
		isListed: map[*ledger.Topic]bool{}, later: map[string]bool{}, enqueuing: map[string]*Pin{},
	}
}

// IsDue reports whether a message is about to start a job of the id.
func (s *Starter) IsDue(id string) (bool, error) {
	t, _, err := s.findDue(id)
	return t != nil, err
}

// findDue returns the due start of an id with its topic, which is nil if there is none.
func (s *Starter) findDue(id string) (t *ledger.Topic, due jobtable.DueStart, err error) {
	t, err = s.queue.FindTopic(func(t *jobtable.Topic) (found bool, err error) {
		due, found, err = t.DueStart(id)
		return found, err
	})
	return t, due, err
}

// MakeDue schedules a start for an id: the first start among its messages whose number is at least from. The topic t must be loaded.
func (s *Starter) MakeDue(t *ledger.Topic, id string, from int64) {
	t.Jobs.SetDueStart(id, jobtable.DueStart{Time: s.queue.Now.Wall, From: from})
	s.queue.MarkUnsaved(t)
	s.due = append(s.due, id)
	t.Partitions[0].NeedsMaintenance()
	s.queue.Wake()
}

// endDue removes the due start of an id, if it has one.
func (s *Starter) endDue(id string) error {
	t, _, err := s.findDue(id)
	if t != nil {
		t.Jobs.RemoveDueStart(id)
		s.queue.MarkUnsaved(t)
		delete(s.later, id)
		s.pause = 0
	}
	return err
}

// retryBackoff paces the retries of a due start whose record has failed, or that waits for a successor which may never be read.
var retryBackoff = kafka.Backoff{First: 100 * time.Millisecond, Longest: time.Minute}

// retryLater has Advance look at an id again after a pause, which grows while no due start ends.
func (s *Starter) retryLater(id string) {
	s.later[id] = true
	if s.retryAt == 0 {
		s.pause = retryBackoff.Next(s.pause)
		s.retryAt = s.queue.ElapsedIn(s.pause)
		s.wake()
	}
}

// wake has a round call Advance, and set the timer for NextTask.
func (s *Starter) wake() {
	for _, t := range s.queue.Topics {
		if len(t.Partitions) > 0 {
			t.Partitions[0].Wake()
		}
	}
}

// NextTask returns when Advance has something to do, by Clock.Elapsed.
func (s *Starter) NextTask() int64 { return cmp.Or(s.retryAt, ledger.Never) }

// maxEnqueuing bounds the starts that Advance has waiting for a transaction, each of which has a goroutine.
const maxEnqueuing = 256

// Advance looks at one due start of an open queue. It is a task of each partition.
func (s *Starter) Advance(p *ledger.Partition) (worked bool, err error) {
	q := s.queue
	if !q.IsOpen || q.IsReadOnly {
		return false, nil
	}
	if !s.isListed[p.Topic] {
		stored, err := p.Topic.Jobs.IDsWithDueStarts()
		if err != nil {
			return false, err
		}
		s.due = append(s.due, stored...)
		maps.DeleteFunc(s.isListed, func(t *ledger.Topic, _ bool) bool { return t.IsDropped })
		s.isListed[p.Topic] = true
	}
	if s.retryAt != 0 && s.retryAt <= q.Now.Elapsed {
		s.retryAt = 0
		s.due = append(s.due, slices.Sorted(maps.Keys(s.later))...)
		clear(s.later)
	}
	if len(s.due) == 0 || len(s.enqueuing) >= maxEnqueuing { // Pin.Resolve asks for another round
		return false, nil
	}

	id := s.due[0]
	s.due = s.due[1:]
	q.Spend(ledger.JobCost)
	if _, err := s.start(id); err != nil { // it may be an error of another partition, and must not hold up this one
		s.logFailure(id, err)
		s.retryLater(id)
	}
	return true, nil
}

func (s *Starter) logFailure(id string, err error) {
	s.queue.Drops.Error("cannot enqueue the job that a message starts; will retry", "queue", s.queue.Name, "id", id, "error", err)
}

// start begins to enqueue the record of an id's due start, unless that is under way already, and returns its pin. It returns nil if no
// record has to be enqueued now.
func (s *Starter) start(id string) (*Pin, error) {
	if pin := s.enqueuing[id]; pin != nil {
		return pin, nil
	}
	t, due, err := s.findDue(id)
	if t == nil {
		return nil, err
	}
	if s.ids.HasSuccessor(id) { // the due start ends when that is read, unless it was aborted
		s.retryLater(id)
		return nil, nil
	}

	// A stored due start may be stale, since a job of the id can have run after it.
	open, openErr := s.ids.OpenHolder(id)
	dead, deadErr := s.ids.DeadHolder(id)
	m, err := find(s.queue, id)
	if err := cmp.Or(openErr, deadErr, err); err != nil {
		return nil, err
	}
	if open.Partition != nil || (dead.Partition != nil && dead.Job.Time > due.Time) || m.topic == nil {
		return nil, s.endDue(id)
	}

	switch start, err := m.skipSpentStarts(s.queue, due.From, false); {
	case err != nil:
		return nil, err
	case start != nil:
		return s.enqueue(&m, start), nil
	case dead.Partition == nil:
		m.close(s.queue)
	}
	return nil, s.endDue(id)
}

// TakeBack gives a message its start again, if a record that is a duplicate was that start.
func (s *Starter) TakeBack(p *ledger.Partition, rec *records.Record, id string) error {
	if isStart, err := s.ids.IsStart(p, rec.Offset, id); !isStart {
		return err
	}
	// An elected keeper can read the record before it stores that the start is spent, which would undo the change.
	if pin := s.enqueuing[id]; pin != nil && pin.record == p.Key(rec.Offset) {
		if isSpent, err := pin.IsCommitted(); !isSpent {
			pin.isDuplicate = true
			return err
		}
	}
	return s.unspend(id, 0, jobtable.StartRecord{
		Topic: p.TP.Topic, Partition: p.TP.Partition, Key: rec.Key, Value: rec.Value, Headers: rec.AppendHeaders(nil),
	})
}

// unspend gives a record to the id's first start from a message on, if that start is spent.
func (s *Starter) unspend(id string, message int64, record jobtable.StartRecord) error {
	m, err := find(s.queue, id)
	if m.topic == nil {
		return err
	}
	// Earlier spent starts were removed before the record was enqueued. The message's own is gone if the other job has read it.
	from := m.DeadUpTo + 1
	start, err := m.topic.Jobs.StartFrom(&m.Mailbox, max(from, m.StartsFrom, message))
	if start == nil || !start.IsSpent {
		return err
	}
	open, err := s.ids.OpenHolder(id)
	if err != nil {
		return err
	}
	start.IsSpent, start.Record = false, record
	m.topic.Jobs.RemoveStart(start)
	m.topic.Jobs.AddStart(start)
	m.store(s.queue)
	if open.Partition == nil {
		s.MakeDue(m.topic, id, from)
	}
	return nil
}

// isComingBack reports whether a message of the id gets its start back as soon as the start's transaction has ended.
func (s *Starter) isComingBack(id string) bool {
	pin := s.enqueuing[id]
	return pin != nil && pin.isDuplicate
}

// Begin begins to enqueue the due start of an id, and returns the pin for Await, or nil if no record is being enqueued. Call it after
// delivering a letter with a start, before releasing the lock. Otherwise the record could be refused without the sender learning of it.
func (s *Starter) Begin(id string) *Pin {
	pin, _ := s.start(id) // Await tries again
	return pin
}

// Await waits until the record of an id's due start, if it has one, is committed or has failed. message is the number of the caller's own
// message, or 0. pin is the result of Begin, or nil. Await takes the lock. The error matches kafka.ErrOutcomeUnknown, unless the caller's
// message has been removed.
func (s *Starter) Await(ctx context.Context, id string, message int64, pin *Pin) (err error) {
	q := s.queue
	for ; ; pin = nil {
		if pin == nil {
			if err := q.LockWithin(ctx); err != nil {
				return kafka.OutcomeUnknown(err)
			}
			pin, err = s.start(id)
			q.UnlockAndSave()
		}
		if pin != nil {
			err = chans.Await(ctx, pin.done)
		}
		switch {
		case err != nil:
			return kafka.OutcomeUnknown(err)
		case pin == nil || (pin.err == nil && pin.Start.Message >= message):
			return nil
		case pin.err != nil && !pin.isRefused:
			return kafka.OutcomeUnknown(pin.err)
		case pin.Start.Message == message:
			return errors.Join(pin.err, q.Flush(ctx))
		}
		// That was the start of another message. It was refused, or its job may have ended already.
	}
}

// AwaitAll calls Await for the id, or for all due starts if id is "". It returns at the first failure, since in an outage each start
// would wait equally long. It takes the lock.
func (s *Starter) AwaitAll(ctx context.Context, id string) error {
	due := []string{id}
	if id == "" {
		due = s.ListDue(ctx)
	}
	for _, id := range due {
		if err := s.Await(ctx, id, 0, nil); err != nil {
			return fmt.Errorf("a message is about to start a job with the id %.100q, which cannot be enqueued yet: %w", id, err)
		}
	}
	return nil
}

// ListDue returns the ids with due starts, as far as they can be read. It takes the lock.
func (s *Starter) ListDue(ctx context.Context) (due []string) {
	if s.queue.LockWithin(ctx) != nil {
		return nil
	}
	defer s.queue.UnlockAndSave()
	_, _ = s.queue.FindTopic(func(t *jobtable.Topic) (bool, error) {
		ofTopic, _ := t.IDsWithDueStarts()
		due = append(due, ofTopic...)
		return false, nil
	})
	return due
}
