package txn

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/meta"
	"github.com/runnelmq/runnel/internal/wheel"
)

// State is the state of a transactional id, by Kafka's names.
type State string

const (
	none           State = "" // it was never written
	Empty          State = "Empty"
	Ongoing        State = "Ongoing"
	PrepareCommit  State = "PrepareCommit"
	PrepareAbort   State = "PrepareAbort"
	CompleteCommit State = "CompleteCommit"
	CompleteAbort  State = "CompleteAbort"
)

// deciding: it is decided, and the markers are on their way.
func (s State) deciding() bool { return s == PrepareCommit || s == PrepareAbort }

// ended: nothing is open, and nothing is left to be done.
func (s State) ended() bool { return s != Ongoing && !s.deciding() }

var errGone = errors.New("transactional id has been forgotten")

// txn is a transactional id that is in use.
type txn struct {
	c    *Coordinator
	name string
	busy chan struct{} // has room for the one call that is at it

	// Of whoever is at it.
	gone     bool      // out of the coordinator's map
	doubtful *meta.Txn // nobody knows whether this has reached the store; nil: all is known
	inUse    bool      // a native producer has it
	foreign  bool      // the producer may outlive the process
	backoff  time.Duration
	// lives are the logs that the transaction writes to, as they were when it began to; nil: of a transaction that was
	// there when the store was opened.
	lives   map[meta.PartitionID]Log
	markers []marker // that are not known to be durable, in the order of the decisions
	broken  error    // why the transaction can only be aborted

	// mu is held, for a moment, also by those who only look.
	mu struct {
		sync.Mutex
		state   State    // now
		rec     meta.Txn // in the store
		parts   []meta.PartitionID
		offsets map[Offset]meta.Offset
		began   time.Time
		started int64 // ms
	}
	timer wheel.Timer // of the transaction's timeout
	later wheel.Timer // of what is left to be done
}

// take calls fn when nobody else is at it.
func (t *txn) take(ctx context.Context, fn func() error) error {
	select {
	case t.busy <- struct{}{}:
	default:
		select {
		case t.busy <- struct{}{}:
		case <-ctx.Done():
			return kafka.ContextError(ctx)
		}
	}
	defer func() { <-t.busy }()
	return fn()
}

func (t *txn) state() State {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.mu.state
}

func (t *txn) record() meta.Txn {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.mu.rec
}

// load takes over what the store says; nobody else knows t, or whoever is at it calls.
func (t *txn) load(r meta.Txn) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.mu.rec, t.mu.state = r, State(r.State)
	t.foreign = true // until a native producer takes it
	for _, u := range r.Unfinished {
		t.markers = append(t.markers, markersOf(u.TxnEnd, u.Partitions)...)
		t.c.own(u.ProducerID, t)
	}
	switch {
	case t.mu.state == Ongoing:
		t.mu.parts = r.Partitions
		t.mu.began, t.mu.started = time.Now(), r.Started
		t.c.o.Wheel.Schedule(&t.timer, t.timeout())
		t.c.own(r.ProducerID, t)
	case t.mu.state.deciding():
		t.markers = append(t.markers, markersOf(*r.Last, r.Partitions)...)
		t.c.own(r.Last.ProducerID, t)
	}
}

func (t *txn) timeout() time.Duration { return time.Duration(t.mu.rec.Timeout) * time.Millisecond }

// own notes whose transactions a producer id's are; nil: nobody's any more.
func (c *Coordinator) own(producerID int64, t *txn) {
	if t == nil {
		delete(c.mu.owners, producerID)
	} else {
		c.mu.owners[producerID] = t
	}
}

func (c *Coordinator) setOwner(producerID int64, t *txn) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.own(producerID, t)
}

// forget takes the id out of memory.
func (t *txn) forget() {
	t.gone = true
	t.stop()
	t.release()
	c := t.c
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.mu.ids[t.name] == t {
		delete(c.mu.ids, t.name)
	}
}

func (t *txn) stop() {
	t.c.o.Wheel.Cancel(&t.timer)
	t.c.o.Wheel.Cancel(&t.later)
}

func (t *txn) fenced(p Producer) error {
	err := fmt.Errorf("%w: transactional id %s has %v now, the caller %v", kafka.ErrFenced, t.name, t.now(), p)
	if p.ID != t.now().ID {
		err = unmapped(err)
	}
	return err
}

// now is the producer that may go on.
func (t *txn) now() Producer {
	r := t.record()
	return Producer{r.ProducerID, r.Epoch}
}

// last is the transaction that was ended last, if there was one since the last Init.
func (t *txn) last() (p Producer, commit, ok bool) {
	if l := t.record().Last; l != nil {
		return Producer{l.ProducerID, l.Epoch}, l.Commit, true
	}
	return p, false, false
}

// owned checks that p is the producer that may go on.
func (t *txn) owned(p Producer) error {
	if p == t.now() {
		return nil
	}
	if last, commit, ok := t.last(); ok && p == last && !commit {
		return fmt.Errorf("%w: it took longer than %v, or somebody has ended it", kafka.ErrTxnAborted, t.timeout())
	}
	return t.fenced(p)
}

// begin makes sure that a transaction is open.
func (t *txn) begin() {
	if t.state() == Ongoing {
		return
	}
	t.lives, t.broken = map[meta.PartitionID]Log{}, nil
	t.c.setOwner(t.now().ID, t)
	t.mu.Lock()
	defer t.mu.Unlock()
	t.mu.state, t.mu.parts, t.mu.offsets = Ongoing, nil, nil
	t.mu.began, t.mu.started = time.Now(), t.c.o.Now()
	t.c.o.Wheel.Schedule(&t.timer, t.timeout())
}

// AddPartitions makes partitions part of the id's transaction, which begins with that if none is open. It comes before
// the first append to each.
//
// Errors: kafka.ErrFenced; ErrTxnAborted, the transaction took too long; ErrConcurrentTxns, a partition has not got the
// marker of an earlier one; ErrUnknownTopic; ErrMetaFailed; ctx's; ErrClosed.
func (c *Coordinator) AddPartitions(ctx context.Context, id string, p Producer, parts ...meta.PartitionID) error {
	return c.with(ctx, id, false, func(t *txn) error {
		if err := t.owned(p); err != nil {
			return err
		}
		t.begin()
		all := slices.Clone(t.mu.parts)
		for _, part := range parts {
			if slices.Contains(all, part) {
				continue
			}
			if err := t.clearFor(ctx, part); err != nil {
				return err
			}
			life, err := c.o.Logs.Log(part)
			if err != nil {
				return err
			}
			t.lives[part] = life
			all = append(all, part)
		}
		if len(all) > len(t.mu.parts) {
			if err := t.note(all); err != nil {
				return err
			}
		}
		t.mu.Lock()
		defer t.mu.Unlock()
		t.mu.parts = all
		return nil
	})
}

// note writes down what a transaction consists of, if its producer may outlive the process.
func (t *txn) note(parts []meta.PartitionID) error {
	if !t.foreign {
		return nil
	}
	r := t.record()
	r.State, r.Started, r.Updated, r.Partitions, r.Offsets, r.Before = string(Ongoing), t.mu.started, t.c.o.Now(), parts, nil, nil
	if r.Unfinished = unfinished(t.markers); r.Last != nil && r.Last.MarkerEpoch == r.Last.Epoch {
		r.Last = nil // it could be taken for this one
	}
	for k, o := range t.mu.offsets {
		r.Offsets = append(r.Offsets, meta.TxnOffset{
			Group: k.Group, Partition: k.Partition, Offset: o.Offset, Epoch: o.LeaderEpoch, Time: o.Time, Metadata: o.Metadata,
		})
	}
	return t.write(r, nil, true)
}

// goOn takes up a transaction that was open when the store was opened.
func (t *txn) goOn() {
	t.lives = map[meta.PartitionID]Log{}
	for _, o := range t.record().Offsets {
		t.hold(o.Group, map[meta.PartitionID]meta.Offset{
			o.Partition: {Offset: o.Offset, LeaderEpoch: o.Epoch, Time: o.Time, Metadata: o.Metadata},
		})
	}
	if t.c.o.Unclean {
		t.broken = errors.New("the engine was stopped while it was open, and what it had written may be lost")
	}
	for _, p := range t.mu.parts {
		life, err := t.c.o.Logs.Log(p)
		if err != nil && !errors.Is(err, kafka.ErrUnknownTopic) {
			t.broken = err
		}
		t.lives[p] = life
	}
}

// CommitOffsets makes offsets of a group part of the transaction. fence calls hold if the caller may commit for the
// group at that moment (see group.Coordinator.Fence); from then on until the transaction is decided the offsets are
// Pending. foreign: the producer is outside this process. The logs are durable up to the offsets.
//
// Errors: those of AddPartitions; fence's.
func (c *Coordinator) CommitOffsets(
	ctx context.Context, id string, p Producer, group string, offsets map[meta.PartitionID]meta.Offset,
	fence func(foreign bool, hold func() error) error,
) error {
	return c.with(ctx, id, false, func(t *txn) error {
		if err := t.owned(p); err != nil {
			return err
		}
		t.begin()
		if err := fence(t.foreign, func() error {
			t.hold(group, offsets)
			return nil
		}); err != nil {
			return err
		}
		return t.note(t.mu.parts)
	})
}

func (t *txn) hold(group string, offsets map[meta.PartitionID]meta.Offset) {
	c := t.c
	c.mu.Lock()
	defer c.mu.Unlock()
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.mu.offsets == nil {
		t.mu.offsets = map[Offset]meta.Offset{}
	}
	for p, o := range offsets {
		k := Offset{group, p}
		if _, ok := t.mu.offsets[k]; !ok {
			c.mu.held[k] = append(c.mu.held[k], t)
		}
		t.mu.offsets[k] = o
	}
}

// release ends hold, and reports whether there was something.
func (t *txn) release() bool {
	c := t.c
	c.mu.Lock()
	defer c.mu.Unlock()
	t.mu.Lock()
	defer t.mu.Unlock()
	if len(t.mu.offsets) == 0 {
		return false
	}
	for k := range t.mu.offsets {
		c.mu.held[k] = slices.DeleteFunc(c.mu.held[k], func(o *txn) bool { return o == t })
		if len(c.mu.held[k]) == 0 {
			delete(c.mu.held, k)
		}
	}
	t.mu.offsets = nil
	return true
}

// Pending returns the id of a transaction that may be about to commit this offset; "": none.
func (c *Coordinator) Pending(o Offset) string {
	c.mu.Lock()
	defer c.mu.Unlock()
	if ts := c.mu.held[o]; len(ts) > 0 {
		return ts[0].name
	}
	return ""
}
