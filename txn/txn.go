package txn

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/runnelmq/runnel/internal/base/chans"
	"github.com/runnelmq/runnel/internal/base/diskwatch"
	"github.com/runnelmq/runnel/internal/base/wheel"
	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/storage/meta"
)

// State is the state of a transactional id. The names are Kafka's.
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

// prepared reports whether the transaction is decided and its markers may not be durable yet.
func (s State) prepared() bool { return s == PrepareCommit || s == PrepareAbort }

// ended reports whether no transaction is open or prepared.
func (s State) ended() bool { return s != Ongoing && !s.prepared() }

var errEvicted = errors.New("transactional id was evicted from memory")

// txn is a transactional id that is in use.
type txn struct {
	coordinator *Coordinator
	options     *Options    // the coordinator's
	name        string      // the transactional id
	busy        chans.Mutex // serializes calls; see exclusive

	// Guarded by busy.
	evicted  bool          // removed from the coordinator's map
	inDoubt  *meta.Txn     // a store write with unknown outcome, or nil
	inUse    bool          // a local producer has the id
	external bool          // the producer may outlive the process
	backoff  time.Duration // the last delay of retryFinish
	// logs holds the handle of each log from when its partition was added. For a transaction loaded from the store it is
	// nil until resume.
	logs       map[meta.PartitionID]Log
	markers    []pendingMarker // not known to be durable, in decision order
	abortCause error           // why the transaction can only be aborted
	beganIn    int32           // Options.Epoch when the transaction began
	resumed    bool            // the open transaction is from before the restart

	// mu is held only briefly, so readers can take it without busy.
	mu struct {
		sync.Mutex
		state      State                  // current
		stored     meta.Txn               // as in the store
		partitions []meta.PartitionID     // of the open transaction
		offsets    map[Offset]meta.Offset // that it will commit
		began      diskwatch.Span         // its timeout counts from here; a restart resets it
		started    int64                  // its start by the wall clock, in ms
	}
	timeoutTimer wheel.Timer // runs onTimeout
	finishTimer  wheel.Timer // runs onFinishTimer
}

// exclusive calls fn with t.busy held.
func (t *txn) exclusive(ctx context.Context, fn func() error) error {
	if err := t.busy.LockWithin(ctx); err != nil {
		return err
	}
	defer t.busy.Unlock()
	return fn()
}

func (t *txn) state() State {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.mu.state
}

// record returns the id's record as it is in the store.
func (t *txn) record() meta.Txn {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.mu.stored
}

// load initializes t from its stored record. t is not shared yet, or the caller holds t.busy.
func (t *txn) load(stored meta.Txn) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.mu.stored = stored
	t.mu.state = State(stored.State)
	t.external = true // until a local producer calls Init
	for _, u := range stored.Unfinished {
		t.markers = append(t.markers, markersOf(u.TxnEnd, u.Partitions)...)
		t.coordinator.setOwnerLocked(u.ProducerID, t)
	}

	switch {
	case t.mu.state == Ongoing:
		t.mu.partitions = stored.Partitions
		t.beganIn = stored.Incarnation
		t.mu.began = t.options.Disk.Span(time.Now())
		t.mu.started = stored.Started
		t.options.Wheel.Schedule(&t.timeoutTimer, t.timeout())
		t.coordinator.setOwnerLocked(stored.ProducerID, t)
	case t.mu.state.prepared():
		t.markers = append(t.markers, markersOf(*stored.Last, stored.Partitions)...)
		t.coordinator.setOwnerLocked(stored.Last.ProducerID, t)
	}
}

// timeout returns the timeout of the id's transactions. t.busy or t.mu is held.
func (t *txn) timeout() time.Duration { return time.Duration(t.mu.stored.Timeout) * time.Millisecond }

// setOwnerLocked maps a producer id to t, or removes the entry if t is nil. c.mu is held, or c is not shared yet.
func (c *Coordinator) setOwnerLocked(producerID int64, t *txn) {
	if t == nil {
		delete(c.mu.owners, producerID)
	} else {
		c.mu.owners[producerID] = t
	}
}

func (c *Coordinator) setOwner(producerID int64, t *txn) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.setOwnerLocked(producerID, t)
}

// evict drops the id from memory.
func (t *txn) evict() {
	t.evicted = true
	t.stopTimers()
	t.clearPendingOffsets()
	c := t.coordinator
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.mu.ids[t.name] == t {
		delete(c.mu.ids, t.name)
		c.mu.evictions++
	}
}

func (t *txn) stopTimers() {
	t.options.Wheel.Cancel(&t.timeoutTimer)
	t.options.Wheel.Cancel(&t.finishTimer)
}

// fenced returns the error for a producer that is not the current one.
func (t *txn) fenced(p Producer) error {
	err := fmt.Errorf("%w: transactional id %s has %v now, the caller %v",
		kafka.ErrFenced, kafka.Printable(t.name), t.current(), p)
	if p.ID != t.current().ID {
		err = mappingError(err)
	}
	return err
}

// current returns the id's current producer id and epoch.
func (t *txn) current() Producer {
	r := t.record()
	return Producer{r.ProducerID, r.Epoch}
}

// lastEnded describes the last transaction that ended since Init, if any.
func (t *txn) lastEnded() (p Producer, commit, ok bool) {
	if l := t.record().Last; l != nil {
		return Producer{l.ProducerID, l.Epoch}, l.Commit, true
	}
	return p, false, false
}

// checkProducer returns an error unless p is the current producer.
func (t *txn) checkProducer(p Producer) error {
	if t.survivedRestore(p) {
		return recordsLost("a restore")
	}
	if p == t.current() {
		return nil
	}
	if last, commit, ok := t.lastEnded(); ok && p == last && !commit {
		if t.record().Lost {
			return recordsLost("a crash, a storage error or a repair")
		}
		return fmt.Errorf("%w: it took longer than %v, or another call aborted it", kafka.ErrTxnAborted, t.timeout())
	}
	return t.fenced(p)
}

// CheckOpen returns nil if p is the id's current producer and has an open transaction.
//
// Errors: kafka.ErrNoTxn; ErrFenced; ErrTxnAborted (timed out); ErrProducerIDMapping; ErrMetaFailed; ctx's; ErrClosed.
func (c *Coordinator) CheckOpen(ctx context.Context, id string, p Producer) error {
	return c.withProducer(ctx, id, p, func(t *txn) error {
		if err := t.checkProducer(p); err != nil || t.state() == Ongoing {
			return err
		}
		return kafka.ErrNoTxn
	})
}

// begin opens a transaction if none is open.
func (t *txn) begin() {
	if t.state() == Ongoing {
		return
	}

	t.logs = map[meta.PartitionID]Log{}
	t.abortCause = nil
	t.beganIn = t.options.Epoch()
	t.resumed = false
	t.coordinator.setOwner(t.current().ID, t)

	t.mu.Lock()
	defer t.mu.Unlock()
	t.mu.state = Ongoing
	t.mu.partitions = nil
	t.mu.offsets = nil
	t.mu.began = t.options.Disk.Span(time.Now())
	t.mu.started = t.options.Now()
	t.options.Wheel.Schedule(&t.timeoutTimer, t.timeout())
}

// AddPartitions adds partitions to the id's transaction and opens one if needed. Call it before the first append to
// each partition.
//
// Errors: kafka.ErrFenced; ErrTxnAborted (timed out); ErrConcurrentTxns (a partition lacks the marker of an earlier
// transaction); ErrUnknownTopic; ErrMetaFailed; ctx's; ErrClosed.
func (c *Coordinator) AddPartitions(ctx context.Context, id string, p Producer, parts ...meta.PartitionID) error {
	return c.addPartitions(ctx, id, p, parts, false)
}

// AddSyncedPartitions adds partitions like AddPartitions, for a caller that acknowledges records only once they are durable. An
// external producer's transaction can still commit after a crash, unless AddPartitions was called for it. So call AddPartitions before
// acknowledging any record that is not yet durable; that call need not name a partition.
func (c *Coordinator) AddSyncedPartitions(ctx context.Context, id string, p Producer, parts ...meta.PartitionID) error {
	return c.addPartitions(ctx, id, p, parts, true)
}

// Synced reports whether p has an open transaction that could commit after a crash.
func (c *Coordinator) Synced(p Producer) bool {
	t := c.ownerTxn(p)
	return t != nil && t.record().Synced
}

func (c *Coordinator) addPartitions(
	ctx context.Context, id string, p Producer, parts []meta.PartitionID, synced bool,
) error {
	return c.withProducer(ctx, id, p, func(t *txn) error {
		if err := t.checkProducer(p); err != nil {
			return err
		}

		t.begin()
		all := slices.Clone(t.mu.partitions)
		for _, part := range parts {
			if slices.Contains(all, part) {
				continue
			}
			if err := t.requireMarkers(ctx, part); err != nil {
				return err
			}
			handle, err := c.options.Logs.Log(part)
			if err != nil {
				return err
			}
			t.logs[part] = handle
			all = append(all, part)
		}

		stored := t.record()
		grown := len(all) > len(t.mu.partitions)
		noLongerSynced := stored.Synced && !synced
		if grown || State(stored.State) != Ongoing || noLongerSynced {
			if err := t.saveOngoing(all, synced); err != nil {
				return err
			}
		}
		t.mu.Lock()
		defer t.mu.Unlock()
		t.mu.partitions = all
		return nil
	})
}

// saveOngoing stores the partitions and offsets of an external producer's open transaction. A transaction that has once been saved with
// synced false stays unsynced.
func (t *txn) saveOngoing(parts []meta.PartitionID, synced bool) error {
	if !t.external {
		return nil
	}

	next := t.record()
	next.Synced = synced && (next.Synced || State(next.State) != Ongoing)
	next.State = string(Ongoing)
	next.Started = t.mu.started
	next.Updated = t.options.Now()
	next.Partitions = parts
	next.Offsets = nil
	next.Before = nil
	next.Incarnation = t.beganIn
	next.Unfinished = unfinished(t.markers)
	if next.Last != nil && next.Last.MarkerEpoch == next.Last.Epoch {
		next.Last = nil // it has the same epoch and could be mistaken for this transaction
	}
	for k, o := range t.mu.offsets {
		next.Offsets = append(next.Offsets, meta.TxnOffset{
			Group: k.Group, Partition: k.Partition,
			Offset: o.Offset, Epoch: o.LeaderEpoch, Time: o.Time, Metadata: o.Metadata,
		})
	}
	return t.write(next, nil, true)
}

// CommitOffsets adds a group's offsets to the transaction. The logs must be durable up to them. The offsets are then Pending until the
// transaction is decided.
//
// fence must call hold if the caller may commit for the group now (see group.Coordinator.Fence). Its argument external says that the
// producer is outside this process.
//
// Errors: those of AddPartitions; fence's.
func (c *Coordinator) CommitOffsets(
	ctx context.Context, id string, p Producer, group string, offsets map[meta.PartitionID]meta.Offset,
	fence func(external bool, hold func() error) error,
) error {
	return c.withProducer(ctx, id, p, func(t *txn) error {
		if err := t.checkProducer(p); err != nil {
			return err
		}
		t.begin()
		if err := fence(t.external, func() error {
			t.markPendingOffsets(group, offsets)
			return nil
		}); err != nil {
			return err
		}
		return t.saveOngoing(t.mu.partitions, true)
	})
}

// markPendingOffsets adds offsets to the open transaction, and makes them Pending.
func (t *txn) markPendingOffsets(group string, offsets map[meta.PartitionID]meta.Offset) {
	c := t.coordinator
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
			c.mu.pendingOffsets[k] = append(c.mu.pendingOffsets[k], t)
		}
		t.mu.offsets[k] = o
	}
}

// clearPendingOffsets undoes markPendingOffsets and reports whether any offsets were pending.
func (t *txn) clearPendingOffsets() bool {
	c := t.coordinator
	c.mu.Lock()
	defer c.mu.Unlock()
	t.mu.Lock()
	defer t.mu.Unlock()
	if len(t.mu.offsets) == 0 {
		return false
	}
	for k := range t.mu.offsets {
		c.mu.pendingOffsets[k] = slices.DeleteFunc(c.mu.pendingOffsets[k], func(o *txn) bool { return o == t })
		if len(c.mu.pendingOffsets[k]) == 0 {
			delete(c.mu.pendingOffsets, k)
		}
	}
	t.mu.offsets = nil
	return true
}

// Pending returns the id of an undecided transaction that includes this offset, or "".
func (c *Coordinator) Pending(o Offset) string {
	c.mu.Lock()
	defer c.mu.Unlock()
	if ts := c.mu.pendingOffsets[o]; len(ts) > 0 {
		return ts[0].name
	}
	return ""
}
