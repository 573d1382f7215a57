package txn

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/meta"
)

// Description is what a transactional id is at one moment.
type Description struct {
	ID         string
	State      State
	Producer   Producer
	Timeout    time.Duration
	Started    int64 // ms, of the transaction that is open or being ended; 0: there is none
	Partitions []meta.PartitionID
	Offsets    []Offset // that it is about to commit
}

// Describe describes an id. Errors: kafka.ErrUnknownTxnID.
func (c *Coordinator) Describe(id string) (Description, error) {
	t, err := c.find(id, false)
	if err != nil {
		return Description{}, err
	}
	d := t.describe()
	if d.State == none {
		return Description{}, unknownID(id)
	}
	return d, nil
}

func (t *txn) describe() Description {
	t.mu.Lock()
	defer t.mu.Unlock()
	d := describe(t.name, t.mu.rec)
	if d.State = t.mu.state; d.State == Ongoing {
		d.Started, d.Partitions = t.mu.started, slices.Clone(t.mu.parts)
	}
	for o := range t.mu.offsets {
		d.Offsets = append(d.Offsets, o)
	}
	return d
}

func describe(id string, r meta.Txn) Description {
	return Description{
		ID: id, State: State(r.State), Producer: Producer{r.ProducerID, r.Epoch},
		Timeout: time.Duration(r.Timeout) * time.Millisecond, Started: r.Started, Partitions: slices.Clone(r.Partitions),
	}
}

// List describes all ids, in order.
func (c *Coordinator) List() ([]Description, error) {
	stored, err := Stored(c.o.Store)
	if err != nil {
		return nil, err
	}
	byID := map[string]Description{}
	for _, d := range stored {
		byID[d.ID] = d
	}
	for _, t := range c.all() {
		if d := t.describe(); d.State != none {
			byID[d.ID] = d
		}
	}
	ds := make([]Description, 0, len(byID))
	for _, d := range byID {
		ds = append(ds, d)
	}
	slices.SortFunc(ds, func(a, b Description) int { return cmp.Compare(a.ID, b.ID) })
	return ds, nil
}

// Stored describes all ids as the store has them, in order. The store does not hear of a transaction that a producer of
// the engine's own process has open.
func Stored(s *meta.Store) (ds []Description, err error) {
	err = s.Txns(func(id string, r meta.Txn) error {
		ds = append(ds, describe(id, r))
		return nil
	})
	return ds, err
}

// AddOpenPartition adds to a description from the store that a log has an open transaction of d's producer, whose first
// record there has this timestamp in ms.
func (d *Description) AddOpenPartition(in meta.PartitionID, time int64) {
	if d.State.deciding() {
		return
	}
	if d.State.ended() {
		d.State, d.Started, d.Partitions = Ongoing, time, nil
	}
	d.Started = min(d.Started, time)
	if !slices.Contains(d.Partitions, in) {
		d.Partitions = append(d.Partitions, in)
	}
}

// owner returns the id whose transaction, which is open or has markers to come, has batches of this producer and epoch;
// nil: nobody knows it.
func (c *Coordinator) owner(p Producer) *txn {
	c.mu.Lock()
	t := c.mu.owners[p.ID]
	c.mu.Unlock()
	if t == nil {
		return nil
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	r := t.mu.rec
	if t.mu.state == Ongoing && p == (Producer{r.ProducerID, r.Epoch}) {
		return t
	}
	if r.Last != nil && State(r.State).deciding() && p == (Producer{r.Last.ProducerID, r.Last.Epoch}) {
		return t
	}
	if slices.ContainsFunc(r.Unfinished, func(u meta.TxnUnfinished) bool { return p == (Producer{u.ProducerID, u.Epoch}) }) {
		return t
	}
	return nil
}

// Verify reports whether a partition is part of the open transaction of a producer. It may be called with the log
// locked. Errors: kafka.ErrInvalidTxnState.
func (c *Coordinator) Verify(part meta.PartitionID, p Producer) error {
	if t := c.owner(p); t != nil {
		t.mu.Lock()
		defer t.mu.Unlock()
		if t.mu.state == Ongoing && p == (Producer{t.mu.rec.ProducerID, t.mu.rec.Epoch}) && slices.Contains(t.mu.parts, part) {
			return nil
		}
	}
	return fmt.Errorf("%w: the partition is not part of an open transaction of %v", kafka.ErrInvalidTxnState, p)
}

// Decided returns how the transaction that a producer has open in a partition's log was ended, if it was, and the
// marker is not known to be durable.
func (c *Coordinator) Decided(part meta.PartitionID, p Producer) (e Marker, ok bool) {
	t := c.owner(p)
	if t == nil {
		return e, false
	}
	r := t.record()
	ends := r.Unfinished
	if State(r.State).deciding() {
		ends = append(slices.Clone(ends), meta.TxnUnfinished{TxnEnd: *r.Last, Partitions: r.Partitions})
	}
	for _, u := range ends {
		if p == (Producer{u.ProducerID, u.Epoch}) && slices.Contains(u.Partitions, part) {
			return t.ending(u.TxnEnd), true
		}
	}
	return e, false
}

// Abort aborts the open transaction of a producer, whose instance hears of it as if it had taken too long. known is
// false if no id has one: what is open in a log then is Stray.
func (c *Coordinator) Abort(ctx context.Context, p Producer) (known bool, err error) {
	t := c.owner(p)
	if t == nil {
		return false, nil
	}
	return true, c.with(ctx, t.name, false, func(t *txn) error {
		if t.state() != Ongoing || p != t.now() {
			return fmt.Errorf("%w: %s has been decided", kafka.ErrInvalidTxnState, t.name)
		}
		return t.end(ctx, false, true)
	})
}

// stray is the end of a transaction in a partition that nobody knows.
type stray struct {
	p meta.PartitionID
	e Marker
}

// Owner is the id whose transaction, which a producer has open in a log, is open, or has markers to come; "" if nobody
// knows it.
func (c *Coordinator) Owner(p Producer) string {
	if t := c.owner(p); t != nil {
		return t.name
	}
	return ""
}

// AbortOrphan aborts a transaction that is open in a log and has no Owner: the process that could have decided it is
// gone. It is done at once, or as soon as the log can take the marker.
func (c *Coordinator) AbortOrphan(part meta.PartitionID, p Producer) {
	s := stray{part, Marker{ProducerID: p.ID, Epoch: p.Epoch, MarkerEpoch: p.Epoch, CoordinatorEpoch: c.o.Epoch()}}
	c.mu.Lock()
	c.mu.strays[s] = struct{}{}
	c.mu.Unlock()
	c.o.Wheel.Schedule(&c.retry, 0)
}

func (c *Coordinator) dropStray(s stray) {
	c.mu.Lock()
	defer c.mu.Unlock()
	delete(c.mu.strays, s)
}

// markStrays is what the timer does.
func (c *Coordinator) markStrays() {
	c.mu.Lock()
	strays := make([]stray, 0, len(c.mu.strays))
	for s := range c.mu.strays {
		strays = append(strays, s)
	}
	c.mu.Unlock()
	left := false
	for _, s := range strays {
		if c.owner(Producer{s.e.ProducerID, s.e.Epoch}) != nil { // meanwhile somebody has taken it up
			c.dropStray(s)
			continue
		}
		if _, err := c.o.Logs.AppendMarker(s.p, s.e); err != nil && !errors.Is(err, kafka.ErrFenced) {
			// the producer has gone on, and so has the log
			c.o.Logger.Warn("marker is written later", "producer", s.e.ProducerID, "error", err)
			left = true
			continue
		}
		c.dropStray(s)
	}
	if left {
		c.o.Wheel.Schedule(&c.retry, time.Second)
	}
}
