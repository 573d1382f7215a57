package txn

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"math"
	"sync"
	"time"

	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/meta"
	"github.com/runnelmq/runnel/internal/wheel"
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
	Logger *slog.Logger
	Logs   Logs
	// Now is the wall clock in ms.
	Now func() int64
	// NewProducerID returns a producer id that was never used.
	NewProducerID func() (int64, error)
	// Epoch is the coordinator's epoch in markers: it rises with every unclean start.
	Epoch func() int32
	// Unclean: the last stop was not in order, so that records of foreign transactions that are open may be lost.
	Unclean bool
	// Decided is called when transactions with offsets have been decided: who waits for offsets may look again.
	Decided func()
}

// Logs are the partitions' logs.
type Logs interface {
	// Log returns the log of a partition as it is open now. Two are equal if nothing that was appended can have been lost
	// between them.
	Log(p meta.PartitionID) (Log, error)
	// AppendMarker appends the end of a transaction, whatever life the log is in; wait returns when it is durable. An
	// error means that it has to be tried again. A partition that is gone needs none.
	AppendMarker(p meta.PartitionID, e Marker) (wait func(ctx context.Context) error, err error)
}

// Log is a log that has not failed since it was opened.
type Log interface {
	EndOffset() int64
	WaitDurable(ctx context.Context, upto int64) error
}

// Marker is the end of a transaction in a partition.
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

// Coordinator keeps the transactional ids. Its methods are safe for concurrent use; those with a context wait for the
// disk, and for other calls for the same id.
type Coordinator struct {
	o  Options
	mu struct {
		sync.Mutex
		closed bool
		ids    map[string]*txn // that are in use, or have something to be done
		owners map[int64]*txn  // by the producer id of a transaction that is open, or has markers to be written
		// held are the transactions that are about to commit an offset.
		held map[Offset][]*txn
		// strays are ends of transactions that nobody knows, which could not be marked yet.
		strays map[stray]struct{}
	}
	retry wheel.Timer // of strays
}

// Offset names an offset of a group.
type Offset struct {
	Group     string
	Partition meta.PartitionID
}

// New returns a coordinator that knows what the store does. What has been decided is marked by Recover.
func New(o Options) (*Coordinator, error) {
	c := &Coordinator{o: o}
	c.mu.ids = map[string]*txn{}
	c.mu.owners = map[int64]*txn{}
	c.mu.held = map[Offset][]*txn{}
	c.mu.strays = map[stray]struct{}{}
	c.retry.Init(c.markStrays)
	return c, o.Store.Txns(func(id string, r meta.Txn) error {
		if !settled(r) {
			c.add(id).load(r)
		}
		return nil
	})
}

// Recover writes the markers of what was decided before the last stop; those that cannot be written yet come later, by
// themselves. It is called once, when logs can be opened.
func (c *Coordinator) Recover() {
	for _, t := range c.all() {
		_ = t.take(context.Background(), func() error {
			if t.state() == Ongoing {
				t.goOn()
			}
			c.o.Wheel.Schedule(&t.later, finishAfter)
			t.mark()
			return nil
		})
	}
}

// Close aborts the transactions that are open, and finishes what has been decided, as far as ctx leaves time.
func (c *Coordinator) Close(ctx context.Context) {
	for _, t := range c.all() {
		err := t.take(ctx, func() error {
			if t.gone {
				return nil
			}
			if err := t.settleDoubt(); err != nil {
				return err
			}
			t.stop()
			if t.state() == Ongoing && !t.foreign {
				if err := t.end(ctx, false, true); err != nil {
					return err
				}
			}
			return t.finish(ctx, ctx)
		})
		if err != nil && err != errGone {
			c.o.Logger.Warn("transaction is left to the next start", "id", t.name, "error", err)
		}
	}
	c.mu.Lock()
	c.mu.closed = true
	c.mu.Unlock()
	c.o.Wheel.Cancel(&c.retry)
}

func (c *Coordinator) all() (ts []*txn) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, t := range c.mu.ids {
		ts = append(ts, t)
	}
	return ts
}

// add makes the txn of an id; c.mu is held, or nobody else knows c.
func (c *Coordinator) add(id string) *txn {
	t := &txn{c: c, name: id, busy: make(chan struct{}, 1)}
	t.timer.Init(t.timeUp)
	t.later.Init(t.finishLater)
	c.mu.ids[id] = t
	return t
}

// find returns the txn of an id, read from the store if it is not in memory. One that is not there either is made if
// make is set.
func (c *Coordinator) find(id string, make bool) (*txn, error) {
	if id == "" {
		return nil, fmt.Errorf("%w: the transactional id is empty", kafka.ErrUnknownTxnID)
	}
	c.mu.Lock()
	t, closed := c.mu.ids[id], c.mu.closed
	c.mu.Unlock()
	if closed {
		return nil, kafka.ErrClosed
	}
	if t != nil {
		return t, nil
	}
	r, ok, err := c.o.Store.Txn(id)
	if err != nil {
		return nil, err
	}
	if !ok && !make {
		return nil, unknownID(id)
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	if t := c.mu.ids[id]; t != nil {
		return t, nil
	}
	t = c.add(id)
	if ok {
		t.load(r)
	}
	return t, nil
}

// unmapped is err as a producer is told, who says that it has an id.
func unmapped(err error) error { return fmt.Errorf("%w: %w", kafka.ErrProducerIDMapping, err) }

func unknownID(id string) error { return fmt.Errorf("%w: %s", kafka.ErrUnknownTxnID, id) }

// with calls fn with an id's txn, one call at a time for each id.
func (c *Coordinator) with(ctx context.Context, id string, make bool, fn func(t *txn) error) error {
	for {
		t, err := c.find(id, make)
		if errors.Is(err, kafka.ErrUnknownTxnID) && id != "" {
			return unmapped(err)
		}
		if err != nil {
			return err
		}
		err = t.take(ctx, func() error {
			if t.gone {
				return errGone
			}
			if err := t.settleDoubt(); err != nil {
				return err
			}
			if !make && t.state() == none { // a first Init that has failed
				t.forget()
				return unmapped(unknownID(id))
			}
			return fn(t)
		})
		if err != errGone {
			return err
		}
	}
}

// InitRequest asks for a producer of an id (InitProducerId).
type InitRequest struct {
	ID      string
	Timeout time.Duration // of its transactions; 0: DefaultTimeout
	// Own is what an instance that goes on has now (KIP-360); nil: it has nothing.
	Own *Producer
	// Native: the producer lives in this process, and says when it Leaves.
	Local bool
}

// Init makes the caller the only instance of an id: it gets the producer id and an epoch that nobody has had, earlier
// ones are fenced, and what they left open is aborted, what was decided finished.
//
// Errors: kafka.ErrUnknownTxnID for an empty id, ErrTxnTimeout, ErrFenced, ErrMetaFailed, ctx's, ErrClosed.
func (c *Coordinator) Init(ctx context.Context, r InitRequest) (p Producer, err error) {
	if r.Timeout == 0 {
		r.Timeout = DefaultTimeout
	}
	if r.Timeout < time.Millisecond || r.Timeout > MaxTimeout {
		return Producer{}, fmt.Errorf("%w: %v is not between 1 ms and %v", kafka.ErrTxnTimeout, r.Timeout, MaxTimeout)
	}
	err = c.with(ctx, r.ID, true, func(t *txn) error {
		if p, err = t.init(ctx, r.Timeout, r.Own); err == nil {
			t.inUse, t.foreign = r.Local, !r.Local
		} else if t.state() == none && t.doubtful == nil {
			t.forget()
		}
		return err
	})
	return p, err
}

func (t *txn) init(ctx context.Context, timeout time.Duration, own *Producer) (Producer, error) {
	r := t.record()
	now := Producer{r.ProducerID, r.Epoch}
	if own != nil && *own != now && State(r.State) != none {
		before := r.Before != nil && *own == (Producer{r.Before.ProducerID, r.Before.Epoch})
		if last, _, ok := t.last(); before || ok && *own == last {
			return now, nil // it has not heard the answer
		}
		return Producer{}, t.fenced(*own)
	}
	if t.state() == Ongoing {
		if err := t.end(ctx, false, true); err != nil {
			return Producer{}, err
		}
		r = t.record()
	}
	if err := t.settle(ctx); err != nil {
		return Producer{}, err
	}
	next := meta.Txn{State: string(Empty), ProducerID: r.ProducerID, Epoch: r.Epoch + 1}
	if State(r.State) == none || r.Epoch >= math.MaxInt16-1 {
		id, err := t.c.o.NewProducerID()
		if err != nil {
			return Producer{}, err
		}
		next.ProducerID, next.Epoch = id, 0
	}
	next.Timeout, next.Updated, next.Unfinished = timeout.Milliseconds(), t.c.o.Now(), unfinished(t.markers)
	if own != nil {
		next.Before = &meta.TxnProducer{ProducerID: own.ID, Epoch: own.Epoch}
	}
	if err := t.write(next, nil, true); err != nil {
		return Producer{}, err
	}
	return Producer{next.ProducerID, next.Epoch}, nil
}

// Leave is for a native producer that closes: its open transaction is aborted. The id stays, for whoever has it next.
func (c *Coordinator) Leave(ctx context.Context, id string, p Producer) error {
	return c.with(ctx, id, false, func(t *txn) error {
		if err := t.owned(p); err != nil {
			return err
		}
		if t.state() == Ongoing {
			if err := t.end(ctx, false, true); err != nil {
				return err
			}
		}
		if t.inUse = false; t.finish(ctx, ctx) == nil { // else the timer does it
			t.forget()
		}
		return nil
	})
}

// settled reports whether nothing is left to be done for an id.
func settled(r meta.Txn) bool { return State(r.State).ended() && len(r.Unfinished) == 0 }

// Expire forgets ids that nobody has used for Expiry. left: there are others.
func (c *Coordinator) Expire(ctx context.Context) (left bool, err error) {
	before := c.o.Now() - Expiry.Milliseconds()
	var old []string
	if err := c.o.Store.Txns(func(id string, r meta.Txn) error {
		if r.Updated < before && settled(r) {
			old = append(old, id)
		} else {
			left = true
		}
		return nil
	}); err != nil {
		return true, err
	}
	for _, id := range old {
		err := c.with(ctx, id, false, func(t *txn) error {
			if t.inUse || !t.state().ended() || !settled(t.record()) || t.record().Updated >= before {
				left = true
				return nil
			}
			b := c.o.Store.NewBatch()
			b.DeleteTxn(id)
			if err := b.Commit(true); err != nil {
				t.doubtful = &meta.Txn{}
				return err
			}
			t.forget()
			return nil
		})
		if err != nil && !errors.Is(err, kafka.ErrUnknownTxnID) {
			return true, err
		}
	}
	return left, nil
}
