package txn

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"math"
	"sync"
	"time"

	"github.com/runnelmq/runnel/internal/base/chans"
	"github.com/runnelmq/runnel/internal/base/diskwatch"
	"github.com/runnelmq/runnel/internal/base/wheel"
	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/storage/meta"
)

// Defaults and limits, with Kafka's names.
const (
	DefaultTimeout = time.Minute        // transaction.timeout.ms
	MaxTimeout     = 15 * time.Minute   // transaction.max.timeout.ms
	Expiry         = 7 * 24 * time.Hour // transactional.id.expiration.ms
)

// Options configures a Coordinator.
type Options struct {
	Store  *meta.Store
	Wheel  *wheel.Wheel
	Disk   *diskwatch.Watch // no transaction times out for its silences; it may be nil
	Logger *slog.Logger
	Logs   Logs
	// Now is the wall clock in ms.
	Now func() int64
	// NewProducerID returns a producer id that was never used.
	NewProducerID func() (int64, error)
	// Epoch returns the coordinator epoch for markers. It rises after every unclean shutdown and failed log.
	Epoch func() int32
	// Unclean reports an unclean shutdown, which may have lost the records that were not durable.
	Unclean bool
	// FirstProducerID is the first producer id since the directory was restored from a backup; 0 if it never was.
	FirstProducerID int64
	// Decided is called after a transaction with offsets is decided, to wake readers that wait for pending offsets.
	Decided func()
}

// Logs are the partitions' logs.
type Logs interface {
	// Log returns the current handle of a partition's log. Two handles are equal if no append can have been lost between
	// the two calls.
	Log(p meta.PartitionID) (Log, error)
	// AppendMarker appends a marker to the partition's current log; wait blocks until it is durable. After an error the
	// caller must retry. A deleted partition needs no marker: both results are nil.
	AppendMarker(p meta.PartitionID, e Marker) (wait func(ctx context.Context) error, err error)
}

// Log is a log that has not failed since it was opened.
type Log interface {
	EndOffset() int64
	WaitDurable(ctx context.Context, upto int64) error
}

// StagingLog is a Log whose records can share the sync of the decision.
type StagingLog interface {
	// Precede stages the records below upto. If ok is true, they will be durable no later than a store batch that is given condition
	// through meta.Batch.After.
	Precede(upto int64) (condition meta.Condition, ok bool)
}

// Marker ends a transaction in one partition.
type Marker struct {
	ProducerID         int64
	Epoch, MarkerEpoch int16 // of its batches, and of the marker
	Commit             bool
	CoordinatorEpoch   int32
}

// Producer is a producer id and its epoch.
type Producer struct {
	ID    int64
	Epoch int16
}

func (p Producer) String() string { return fmt.Sprintf("producer %d epoch %d", p.ID, p.Epoch) }

// Coordinator manages transactional ids. Its methods are safe for concurrent use. The methods that take a context wait for the disk and
// for other calls on the same id.
type Coordinator struct {
	options Options
	mu      struct {
		sync.Mutex
		closed bool
		ids    map[string]*txn // ids in use or with unfinished work
		owners map[int64]*txn  // by the producer id of a transaction that is open, or has markers to be written
		// evictions counts the transactional ids that have been dropped from memory.
		evictions uint64
		// pendingOffsets lists the open transactions that include each offset.
		pendingOffsets map[Offset][]*txn
		// orphans holds the unwritten abort markers of transactions without an owner.
		orphans map[orphan]struct{}
	}
	orphanTimer wheel.Timer // runs abortOrphans
}

// Offset names an offset of a group.
type Offset struct {
	Group     string
	Partition meta.PartitionID
}

// New returns a coordinator loaded from the store. Call Recover to write the markers of decided transactions.
func New(o Options) (*Coordinator, error) {
	c := &Coordinator{options: o}
	c.mu.ids = map[string]*txn{}
	c.mu.owners = map[int64]*txn{}
	c.mu.pendingOffsets = map[Offset][]*txn{}
	c.mu.orphans = map[orphan]struct{}{}
	c.orphanTimer.Init(c.abortOrphans)
	return c, o.Store.Txns(func(id string, r meta.Txn) error {
		if !isComplete(r) {
			c.add(id).load(r)
		}
		return nil
	})
}

// Recover aborts the open transactions that may have lost records, and writes the markers of those decided before the
// last shutdown. It retries failed markers in the background. Call it once, when logs can be opened.
func (c *Coordinator) Recover() {
	for _, t := range c.all() {
		_ = t.exclusive(context.Background(), func() error {
			if t.state() == Ongoing {
				t.resume()
			}
			c.options.Wheel.Schedule(&t.finishTimer, finishAfter)
			t.writeMarkers()
			return nil
		})
	}
}

// HasOngoing reports whether a transaction is in the state Ongoing.
func (c *Coordinator) HasOngoing() bool {
	for _, t := range c.all() {
		if t.state() == Ongoing {
			return true
		}
	}
	return false
}

// Close aborts the open transactions of local producers and finishes decided transactions, until ctx ends.
func (c *Coordinator) Close(ctx context.Context) {
	for _, t := range c.all() {
		err := t.exclusive(ctx, func() error {
			if t.evicted {
				return nil
			}
			if err := t.resolveDoubt(); err != nil {
				return err
			}
			t.stopTimers()
			if t.state() == Ongoing && !t.external {
				if err := t.abort(ctx); err != nil {
					return err
				}
			}
			return t.finish(ctx, ctx)
		})
		if err != nil && err != errEvicted {
			c.options.Logger.Warn("cannot finish transaction; will retry at the next start", "id", t.name, "error", err)
		}
	}

	c.mu.Lock()
	c.mu.closed = true
	c.mu.Unlock()
	c.options.Wheel.Cancel(&c.orphanTimer)
}

// all returns the ids that are in memory.
func (c *Coordinator) all() (ts []*txn) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, t := range c.mu.ids {
		ts = append(ts, t)
	}
	return ts
}

// add creates the txn of an id. c.mu is held, or c is not shared yet.
func (c *Coordinator) add(id string) *txn {
	t := &txn{coordinator: c, options: &c.options, name: id, busy: make(chans.Mutex, 1)}
	t.timeoutTimer.Init(t.onTimeout)
	t.finishTimer.Init(t.onFinishTimer)
	c.mu.ids[id] = t
	return t
}

// find returns the txn of an id from memory or from the store. It creates a missing one if create is set.
func (c *Coordinator) find(id string, create bool) (*txn, error) {
	if id == "" {
		return nil, fmt.Errorf("%w: the transactional id is empty", kafka.ErrUnknownTxnID)
	}

	for {
		t, err := c.findOnce(id, create)
		if err != errEvicted {
			return t, err
		}
	}
}

// findOnce makes one attempt of find. It returns errEvicted if what it has read from the store may be out of date.
func (c *Coordinator) findOnce(id string, create bool) (*txn, error) {
	c.mu.Lock()
	t, closed := c.mu.ids[id], c.mu.closed
	evictions := c.mu.evictions
	c.mu.Unlock()
	if closed {
		return nil, kafka.ErrClosed
	}
	if t != nil {
		return t, nil
	}

	stored, ok, err := c.options.Store.Txn(id)
	if err != nil {
		return nil, err
	}
	if !ok && !create {
		return nil, unknownID(id)
	}

	c.mu.Lock()
	defer c.mu.Unlock()
	if t := c.mu.ids[id]; t != nil { // another call has loaded it meanwhile
		return t, nil
	}
	// Since the read, another call may have loaded the id, raised its epoch and dropped it again.
	if c.mu.evictions != evictions {
		return nil, errEvicted
	}
	t = c.add(id)
	if ok {
		t.load(stored)
	}
	return t, nil
}

// mappingError wraps err for a producer that does not match its transactional id.
func mappingError(err error) error { return fmt.Errorf("%w: %w", kafka.ErrProducerIDMapping, err) }

func unknownID(id string) error {
	return fmt.Errorf("%w: %s", kafka.ErrUnknownTxnID, kafka.Printable(id))
}

// withTxn calls fn with an id's txn. Calls for the same id run one at a time.
func (c *Coordinator) withTxn(ctx context.Context, id string, create bool, fn func(t *txn) error) error {
	for {
		t, err := c.find(id, create)
		if errors.Is(err, kafka.ErrUnknownTxnID) && id != "" {
			return mappingError(err)
		}
		if err != nil {
			return err
		}
		err = t.exclusive(ctx, func() error {
			if t.evicted {
				return errEvicted
			}
			if err := t.resolveDoubt(); err != nil {
				return err
			}
			if !create && t.state() == none { // a first Init that has failed
				t.evict()
				return mappingError(unknownID(id))
			}
			return fn(t)
		})
		if err != errEvicted {
			return err
		}
	}
}

// withProducer calls fn with an id's txn, for a request of p. The id must exist, unless it may have been lost in a restore.
func (c *Coordinator) withProducer(ctx context.Context, id string, p Producer, fn func(t *txn) error) error {
	return c.withTxn(ctx, id, c.predatesRestore(p.ID), func(t *txn) error {
		err := fn(t)
		if t.state() == none && t.inDoubt == nil {
			// The id was created only for this call, and nothing has been stored for it.
			t.evict()
		}
		return err
	})
}

// InitRequest asks for a producer of an id (InitProducerId).
type InitRequest struct {
	ID      string
	Timeout time.Duration // of its transactions; 0: DefaultTimeout
	// Own is the current producer of an instance that reinitializes (KIP-360), or nil for a new instance.
	Own *Producer
	// Local means that the producer runs in this process and calls Leave when it closes.
	Local bool
}

// Init makes the caller the only instance of an id and returns its producer id with a new epoch. It fences earlier
// instances, aborts their open transaction and finishes decided ones.
//
// Errors: kafka.ErrUnknownTxnID for an empty id, ErrTxnTimeout, ErrFenced, ErrMetaFailed, ctx's, ErrClosed.
func (c *Coordinator) Init(ctx context.Context, req InitRequest) (p Producer, err error) {
	if req.Timeout == 0 {
		req.Timeout = DefaultTimeout
	}
	if req.Timeout < time.Millisecond || req.Timeout > MaxTimeout {
		return Producer{}, fmt.Errorf("%w: %v is not between 1 ms and %v", kafka.ErrTxnTimeout, req.Timeout, MaxTimeout)
	}
	err = c.withTxn(ctx, req.ID, true, func(t *txn) error {
		if p, err = t.init(ctx, req.Timeout, req.Own); err == nil {
			t.inUse = req.Local
			t.external = !req.Local
		} else if t.state() == none && t.inDoubt == nil {
			t.evict()
		}
		return err
	})
	return p, err
}

// init fences earlier instances of the id, and stores and returns its next producer. own is InitRequest.Own. t.busy is held.
func (t *txn) init(ctx context.Context, timeout time.Duration, own *Producer) (Producer, error) {
	stored := t.record()
	current := Producer{stored.ProducerID, stored.Epoch}
	if own != nil && *own != current && State(stored.State) != none && !t.survivedRestore(*own) {
		last, _, ok := t.lastEnded()
		if t.initializedBy(*own) || (ok && *own == last) {
			return current, nil // the caller missed the last response
		}
		return Producer{}, t.fenced(*own)
	}

	if t.state() == Ongoing {
		if err := t.abort(ctx); err != nil {
			return Producer{}, err
		}
		stored = t.record()
	}
	if err := t.flushMarkers(ctx); err != nil {
		return Producer{}, err
	}

	next := meta.Txn{State: string(Empty), ProducerID: stored.ProducerID, Epoch: stored.Epoch + 1}
	// A new producer id is due at first use, when the epochs run out, and after a restore. No producer gets the epoch
	// math.MaxInt16, because the marker of its transaction needs the next one.
	if State(stored.State) == none || stored.Epoch >= math.MaxInt16-1 || t.coordinator.predatesRestore(stored.ProducerID) {
		id, err := t.options.NewProducerID()
		if err != nil {
			return Producer{}, err
		}
		next.ProducerID = id
		next.Epoch = 0
	}
	next.Timeout = timeout.Milliseconds()
	next.Updated = t.options.Now()
	next.Unfinished = unfinished(t.markers)
	if own != nil {
		next.Before = &meta.TxnProducer{ProducerID: own.ID, Epoch: own.Epoch}
	}
	if err := t.write(next, nil, true); err != nil {
		return Producer{}, err
	}
	return Producer{next.ProducerID, next.Epoch}, nil
}

// Leave aborts the open transaction of a local producer that closes. The id remains for the next instance.
func (c *Coordinator) Leave(ctx context.Context, id string, p Producer) error {
	return c.withTxn(ctx, id, false, func(t *txn) error {
		if err := t.checkProducer(p); err != nil {
			return err
		}
		if t.state() == Ongoing {
			if err := t.abort(ctx); err != nil {
				return err
			}
		}
		t.inUse = false
		if t.finish(ctx, ctx) == nil { // otherwise finishTimer retries
			t.evict()
		}
		return nil
	})
}

// isComplete reports whether nothing is left to be done for an id.
func isComplete(r meta.Txn) bool { return State(r.State).ended() && len(r.Unfinished) == 0 }

// Expire deletes ids that have been unused for Expiry. left reports whether any ids remain.
func (c *Coordinator) Expire(ctx context.Context) (left bool, err error) {
	before := c.options.Now() - Expiry.Milliseconds()
	var old []string
	if err := c.options.Store.Txns(func(id string, r meta.Txn) error {
		if r.Updated < before && isComplete(r) {
			old = append(old, id)
		} else {
			left = true
		}
		return nil
	}); err != nil {
		return true, err
	}

	for _, id := range old {
		err := c.withTxn(ctx, id, false, func(t *txn) error {
			// Check again, now that the id is locked: a producer may have used it since the scan.
			if t.inUse || !t.state().ended() || !isComplete(t.record()) || t.record().Updated >= before {
				left = true
				return nil
			}
			b := c.options.Store.NewBatch()
			b.DeleteTxn(id)
			if err := b.Commit(true); err != nil {
				// The deletion may have taken effect. The next call finds out, through resolveDoubt.
				t.inDoubt = &meta.Txn{}
				return err
			}
			t.evict()
			return nil
		})
		if err != nil && !errors.Is(err, kafka.ErrUnknownTxnID) {
			return true, err
		}
	}
	return left, nil
}
