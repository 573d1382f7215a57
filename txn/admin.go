package txn

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/storage/meta"
)

// Description is a snapshot of a transactional id.
type Description struct {
	ID         string
	State      State
	Producer   Producer
	Timeout    time.Duration
	Started    int64 // ms, of the transaction that is open or being ended; 0: there is none
	Partitions []meta.PartitionID
	Offsets    []Offset // pending offsets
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
	d := describe(t.name, t.mu.stored)
	d.State = t.mu.state
	if d.State == Ongoing { // the store knows nothing of a local producer's open transaction
		d.Started = t.mu.started
		d.Partitions = slices.Clone(t.mu.partitions)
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
	stored, err := Stored(c.options.Store)
	if err != nil {
		return nil, err
	}

	byID := map[string]Description{} // what is in memory replaces what is stored
	for _, d := range stored {
		byID[d.ID] = d
	}
	for _, t := range c.all() {
		if d := t.describe(); d.State != none {
			byID[d.ID] = d
		}
	}

	all := make([]Description, 0, len(byID))
	for _, d := range byID {
		all = append(all, d)
	}
	slices.SortFunc(all, func(a, b Description) int { return cmp.Compare(a.ID, b.ID) })
	return all, nil
}

// Stored describes all ids in the store, in order. Open transactions of local producers are not stored.
func Stored(s *meta.Store) (ds []Description, err error) {
	err = s.Txns(func(id string, r meta.Txn) error {
		ds = append(ds, describe(id, r))
		return nil
	})
	return ds, err
}

// AddOpenPartition adds a partition to a description from Stored, when its log has an open transaction of d's producer.
// time is the timestamp, in ms, of the transaction's first record there.
func (d *Description) AddOpenPartition(in meta.PartitionID, time int64) {
	if d.State.prepared() {
		return
	}
	if d.State.ended() {
		d.State = Ongoing
		d.Started = time
		d.Partitions = nil
	}
	d.Started = min(d.Started, time)
	if !slices.Contains(d.Partitions, in) {
		d.Partitions = append(d.Partitions, in)
	}
}

// ownerTxn returns the txn that has a transaction of p that is open or awaits markers, or nil.
func (c *Coordinator) ownerTxn(p Producer) *txn {
	c.mu.Lock()
	t := c.mu.owners[p.ID]
	c.mu.Unlock()
	if t == nil {
		return nil
	}

	t.mu.Lock()
	defer t.mu.Unlock()
	stored := t.mu.stored
	if t.mu.state == Ongoing && p == (Producer{stored.ProducerID, stored.Epoch}) {
		return t
	}
	if stored.Last != nil && State(stored.State).prepared() && p == (Producer{stored.Last.ProducerID, stored.Last.Epoch}) {
		return t
	}
	isOfProducer := func(u meta.TxnUnfinished) bool { return p == Producer{u.ProducerID, u.Epoch} }
	if slices.ContainsFunc(stored.Unfinished, isOfProducer) {
		return t
	}
	return nil
}

// Verify returns nil if a partition is part of the open transaction of a producer, and otherwise kafka.ErrInvalidTxnState. It may be
// called with the log locked.
func (c *Coordinator) Verify(part meta.PartitionID, p Producer) error {
	if t := c.ownerTxn(p); t != nil {
		t.mu.Lock()
		defer t.mu.Unlock()
		isCurrent := p == Producer{t.mu.stored.ProducerID, t.mu.stored.Epoch}
		if t.mu.state == Ongoing && isCurrent && slices.Contains(t.mu.partitions, part) {
			return nil
		}
	}
	return fmt.Errorf("%w: the partition is not part of an open transaction of %v", kafka.ErrInvalidTxnState, p)
}

// Decided returns the marker for p's open transaction in a partition. ok is true if the transaction is decided and the
// marker is not known to be durable.
func (c *Coordinator) Decided(part meta.PartitionID, p Producer) (marker Marker, ok bool) {
	t := c.ownerTxn(p)
	if t == nil {
		return marker, false
	}
	stored := t.record()
	ends := stored.Unfinished
	if State(stored.State).prepared() {
		ends = append(slices.Clone(ends), meta.TxnUnfinished{TxnEnd: *stored.Last, Partitions: stored.Partitions})
	}
	for _, u := range ends {
		if p == (Producer{u.ProducerID, u.Epoch}) && slices.Contains(u.Partitions, part) {
			return t.markerFor(u.TxnEnd), true
		}
	}
	return marker, false
}

// Abort aborts a producer's open transaction. The producer gets the same error as after a timeout. known is false if no
// id owns such a transaction; see AbortOrphan for that case.
func (c *Coordinator) Abort(ctx context.Context, p Producer) (known bool, err error) {
	t := c.ownerTxn(p)
	if t == nil {
		return false, nil
	}
	return true, c.withTxn(ctx, t.name, false, func(t *txn) error {
		if t.state() != Ongoing || p != t.current() {
			return fmt.Errorf("%w: %s is already committed or aborted",
				kafka.ErrInvalidTxnState, kafka.Printable(t.name))
		}
		return t.abort(ctx)
	})
}

// orphan is the abort marker for a transaction without an owner in one partition.
type orphan struct {
	partition meta.PartitionID
	marker    Marker
}

// Owner returns the id that has a transaction of p that is open or awaits markers, or "".
func (c *Coordinator) Owner(p Producer) string {
	if t := c.ownerTxn(p); t != nil {
		return t.name
	}
	return ""
}

// AbortOrphan aborts a transaction that is open in a log and has no Owner, because its process has ended. The marker is
// written as soon as the log accepts it.
func (c *Coordinator) AbortOrphan(part meta.PartitionID, p Producer) {
	marker := Marker{ProducerID: p.ID, Epoch: p.Epoch, MarkerEpoch: p.Epoch, CoordinatorEpoch: c.options.Epoch()}
	c.mu.Lock()
	c.mu.orphans[orphan{partition: part, marker: marker}] = struct{}{}
	c.mu.Unlock()
	c.options.Wheel.Schedule(&c.orphanTimer, 0)
}

func (c *Coordinator) dropOrphan(o orphan) {
	c.mu.Lock()
	defer c.mu.Unlock()
	delete(c.mu.orphans, o)
}

// abortOrphans writes the markers of orphans and schedules a retry for those that fail.
func (c *Coordinator) abortOrphans() {
	c.mu.Lock()
	orphans := make([]orphan, 0, len(c.mu.orphans))
	for o := range c.mu.orphans {
		orphans = append(orphans, o)
	}
	c.mu.Unlock()

	left := false
	for _, o := range orphans {
		if c.ownerTxn(Producer{o.marker.ProducerID, o.marker.Epoch}) != nil { // it has an owner again
			c.dropOrphan(o)
			continue
		}

		// ErrFenced needs no retry: the log has already seen a later epoch.
		_, err := c.options.Logs.AppendMarker(o.partition, o.marker)
		if err != nil && !errors.Is(err, kafka.ErrFenced) {
			c.options.Logger.Warn("cannot write abort marker of orphaned transaction; will retry",
				"producer", o.marker.ProducerID, "error", err)
			left = true
			continue
		}
		c.dropOrphan(o)
	}
	if left {
		c.options.Wheel.Schedule(&c.orphanTimer, time.Second)
	}
}
