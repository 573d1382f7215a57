package broker

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/runnelmq/runnel/group"
	"github.com/runnelmq/runnel/log"
	"github.com/runnelmq/runnel/txn"

	"github.com/runnelmq/runnel/internal/base/diskwatch"
	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/storage/meta"
)

// Transactions begins, ends and describes transactions. It keeps the broker open during each call of their coordinator.
type Transactions struct {
	b           *Broker
	coordinator *txn.Coordinator // nil in a read-only broker
	// outcomes runs readOutcomes once. Only a read-only broker has it.
	outcomes func() (map[txnPart]log.Outcome, error)

	unstable struct {
		sync.Mutex                      // a leaf
		waiters    map[*Waiter]struct{} // see WatchPendingOffset
	}
}

// newTxnCoordinator returns the coordinator of the transactions that meta knows.
func (ts *Transactions) newTxnCoordinator(unclean bool) (*txn.Coordinator, error) {
	return txn.New(txn.Options{
		Store: ts.b.meta, Wheel: ts.b.wheel, Disk: ts.b.disk, Logger: ts.b.o.Logger, Logs: txnLogs{ts.b}, Now: ts.b.clock.millis,
		NewProducerID: ts.b.Producers.ids.Next, FirstProducerID: ts.b.restored.UnknownProducers,
		Epoch: ts.b.epoch.Load, Unclean: unclean, Decided: ts.wakeUnstable,
	})
}

// txnLogs gives the coordinator access to partitions. Its callers have called beginCall, or Close waits for them.
type txnLogs struct{ b *Broker }

// Log returns the current handle of a partition's log, and opens the log if needed. It implements txn.Logs.
func (l txnLogs) Log(id meta.PartitionID) (txn.Log, error) {
	p := l.b.Catalog.partition(id)
	if p == nil {
		return nil, fmt.Errorf("%w: it was deleted", kafka.ErrUnknownTopic)
	}
	return p.ensureOpen()
}

// AppendMarker appends a marker to a partition, unless that has been deleted. It implements txn.Logs.
func (l txnLogs) AppendMarker(id meta.PartitionID, e txn.Marker) (wait func(ctx context.Context) error, err error) {
	p := l.b.Catalog.partition(id)
	if p == nil {
		return nil, nil
	}
	f, err := p.ensureOpen()
	if errors.Is(err, kafka.ErrUnknownTopic) {
		return nil, nil
	}
	if err != nil {
		return nil, err
	}
	a, err := f.appendMarker(e)
	if err != nil {
		return nil, err
	}
	return func(ctx context.Context) error { return f.WaitDurable(ctx, a.Last+1) }, nil
}

// appendMarker appends a commit or abort marker.
func (f *LogHandle) appendMarker(e txn.Marker) (log.Appended, error) {
	a, err := f.l.AppendMarker(log.TxnEnd{
		ProducerID: e.ProducerID, Epoch: e.Epoch, MarkerEpoch: e.MarkerEpoch,
		Commit: e.Commit, CoordinatorEpoch: e.CoordinatorEpoch,
	})
	if err != nil {
		return a, f.explainClosed(err)
	}
	f.onAppended(a, markerBytes)
	return a, nil
}

// markerBytes is about the size of a marker.
const markerBytes = 80

// verifyTxn checks with the coordinator that the partition is part of the producer's open transaction. A batch that
// arrives after its transaction has ended would block readers forever.
func (p *Partition) verifyTxn(producerID int64, epoch int16) error {
	return p.b.Transactions.coordinator.Verify(p.id, txn.Producer{ID: producerID, Epoch: epoch})
}

// resolveOpenTxns ends transactions in a newly opened log, before any read or append. A decided transaction whose
// marker was lost with the log's tail gets it again. One that can no longer be decided is aborted.
func (p *Partition) resolveOpenTxns(f *LogHandle) {
	if p.b.Transactions.coordinator == nil { // a read-only broker writes no markers
		return
	}
	for _, t := range f.l.OpenTxns() {
		producer := txn.Producer{ID: t.ProducerID, Epoch: t.Epoch}
		if p.b.Transactions.coordinator.Owner(producer) != "" {
			// The coordinator knows the transaction. If that is undecided, its producer or its timeout will end it.
			if e, ok := p.b.Transactions.coordinator.Decided(p.id, producer); ok {
				_, _ = f.appendMarker(e) // on failure the coordinator retries
			}
			continue
		}
		if p.b.repair.decisionLost(t.ProducerID) {
			p.b.o.Logger.Error("transaction stays open: its decision may be in damaged metadata",
				"partition", p.tp, "producer", producer, "offset", t.First)
			continue
		}
		p.b.o.Logger.Info("aborting transaction: its producer is gone", "partition", p.tp, "producer", producer, "offset",
			t.First)
		if _, err := f.appendMarker(txn.Marker{
			ProducerID: t.ProducerID, Epoch: t.Epoch, MarkerEpoch: t.Epoch, CoordinatorEpoch: p.b.epoch.Load(),
		}); err != nil {
			p.b.Transactions.coordinator.AbortOrphan(p.id, producer)
		}
	}
}

// InitTxn makes the caller the only instance of a transactional id, and returns its producer; see txn.Coordinator.Init.
func (ts *Transactions) InitTxn(ctx context.Context, r txn.InitRequest) (txn.Producer, error) {
	if err := ts.b.beginWriteCall(); err != nil {
		return txn.Producer{}, err
	}
	defer ts.b.endCall()
	p, err := ts.coordinator.Init(ctx, r)
	if !r.Local && !ts.b.cleaner.txnsLeft.Swap(true) {
		ts.b.cleaner.wake() // an external producer never leaves, so only expiry frees its id
	}
	return p, err
}

// AddToTxn adds partitions to a producer's transaction; see txn.Coordinator.AddPartitions.
func (ts *Transactions) AddToTxn(ctx context.Context, id string, producer txn.Producer, ps ...*Partition) error {
	if err := ts.b.beginWriteCall(); err != nil {
		return err
	}
	defer ts.b.endCall()
	return ts.coordinator.AddPartitions(ctx, id, producer, partitionIDs(ps)...)
}

// AddSyncedToTxn adds partitions to a transaction whose records are acknowledged only once they are durable; see
// txn.Coordinator.AddSyncedPartitions.
func (ts *Transactions) AddSyncedToTxn(ctx context.Context, id string, producer txn.Producer, ps ...*Partition) error {
	if err := ts.b.beginWriteCall(); err != nil {
		return err
	}
	defer ts.b.endCall()
	return ts.coordinator.AddSyncedPartitions(ctx, id, producer, partitionIDs(ps)...)
}

func partitionIDs(ps []*Partition) []meta.PartitionID {
	ids := make([]meta.PartitionID, len(ps))
	for i, p := range ps {
		ids[i] = p.id
	}
	return ids
}

// TxnSynced reports whether the producer has an open transaction that could commit after a crash.
func (ts *Transactions) TxnSynced(producer txn.Producer) bool { return ts.coordinator.Synced(producer) }

// abortCutTxns aborts the open transactions of Kafka clients that may have records below an offset. Their producers would otherwise not
// learn that these records have been given up.
func (p *Partition) abortCutTxns(below int64) error {
	return p.b.Transactions.coordinator.AbortCut(context.Background(), p.id, func(producer txn.Producer) bool {
		f := p.handle.Load()
		// Without an open log, it is unknown where the transaction began. So it counts as cut.
		return f == nil || slices.ContainsFunc(f.l.OpenTxns(), func(t log.OpenTxn) bool {
			return t.ProducerID == producer.ID && t.First < below
		})
	})
}

// CheckTxnOpen returns nil if producer is the id's current producer and has an open transaction; see txn.Coordinator.CheckOpen.
func (ts *Transactions) CheckTxnOpen(ctx context.Context, id string, producer txn.Producer) error {
	if err := ts.b.beginWriteCall(); err != nil {
		return err
	}
	defer ts.b.endCall()
	return ts.coordinator.CheckOpen(ctx, id, producer)
}

// InTxn reports whether p is part of the producer's open transaction.
func (p *Partition) InTxn(producer txn.Producer) bool {
	return p.b.Transactions.coordinator != nil && p.b.Transactions.coordinator.Verify(p.id, producer) == nil
}

// CommitOffsetsInTxn makes offsets part of a transaction, as CommitOffsets would commit them; see
// txn.Coordinator.CommitOffsets.
func (ts *Transactions) CommitOffsetsInTxn(
	ctx context.Context, id string, producer txn.Producer, member group.Identity, cs []Commit,
) error {
	if err := ts.b.Offsets.checkCommits(ctx, member, cs); err != nil {
		return err
	}
	// A Kafka client's offsets are stored at once, so their logs must be durable now. A local producer's offsets are stored with the
	// decision, so the syncs of their logs can wait until then.
	for _, c := range cs {
		if c.External && c.condition != nil {
			if err := c.Log.WaitDurable(ctx, c.neededEnd()); err != nil {
				return err
			}
		}
	}
	if err := ts.b.beginWriteCall(); err != nil {
		return err
	}
	defer ts.b.endCall()
	now := ts.b.clock.millis()
	offsets := map[meta.PartitionID]meta.Offset{}
	for _, c := range cs {
		if !c.Partition.t.Deleted() && c.Offset >= 0 {
			offsets[c.Partition.id] = c.toMeta(now)
		}
	}
	return ts.coordinator.CommitOffsets(ctx, id, producer, member.Group, offsets, func(remote bool, hold func() error) error {
		if remote {
			return ts.b.groups.WithContext(ctx).FenceRemoteTxn(member, partitionsOf(cs), hold)
		}
		return ts.b.groups.WithContext(ctx).Fence(member, partitionsOf(cs), hold)
	})
}

// EndTxn commits or aborts a transaction, and returns the producer for the next one; see txn.Coordinator.End.
func (ts *Transactions) EndTxn(ctx context.Context, r txn.EndRequest) (next txn.Producer, err error) {
	if !r.Commit {
		return ts.endTxn(ctx, r)
	}
	err = ts.b.Injection.commit(r.ID, func() (err error) {
		next, err = ts.endTxn(ctx, r)
		return err
	})
	return next, err
}

func (ts *Transactions) endTxn(ctx context.Context, r txn.EndRequest) (next txn.Producer, err error) {
	end := func() (txn.Producer, error) {
		if err := ts.b.beginWriteCall(); err != nil {
			return txn.Producer{}, err
		}
		defer ts.b.endCall()
		return ts.coordinator.End(ctx, r)
	}
	if r.AlsoWrite != nil { // it must not be called after the caller has left
		return end()
	}
	return diskwatch.Result(ctx, ts.b.disk, end, nil)
}

// LeaveTxn aborts the open transaction of a local producer that closes; see txn.Coordinator.Leave.
func (ts *Transactions) LeaveTxn(ctx context.Context, id string, producer txn.Producer) error {
	if err := ts.b.beginWriteCall(); err != nil {
		return err
	}
	return ts.b.disk.Detach(ctx, func() error {
		defer ts.b.endCall()
		return ts.coordinator.Leave(ctx, id, producer)
	})
}

// Txns describes all transactional ids, in order. A read-only broker returns kafka.ErrLocked if another engine holds
// the directory lock.
func (ts *Transactions) Txns() ([]txn.Description, error) {
	if err := ts.b.beginCall(); err != nil {
		return nil, err
	}
	defer ts.b.endCall()
	if ts.b.o.ReadOnly {
		return ts.txnsOnDisk()
	}
	return ts.coordinator.List()
}

// PartitionName returns the name of a partition, if it exists.
func (ct *Catalog) PartitionName(id meta.PartitionID) (tp kafka.TopicPartition, ok bool) {
	if p := ct.partition(id); p != nil {
		return p.tp, true
	}
	return tp, false
}

// PendingOffsetTxn is the id of a transaction that is about to commit an offset of a group in p, "" if there is none.
func (ts *Transactions) PendingOffsetTxn(group string, p *Partition) string {
	if ts.coordinator == nil {
		return ""
	}
	return ts.coordinator.Pending(txn.Offset{Group: group, Partition: p.id})
}

// WatchPendingOffset is PendingOffsetTxn for a reader. If there is such a transaction, w wakes when that is decided, or earlier.
func (ts *Transactions) WatchPendingOffset(group string, p *Partition, w *Waiter) string {
	if ts.PendingOffsetTxn(group, p) == "" {
		return ""
	}
	ts.unstable.Lock()
	if ts.unstable.waiters == nil {
		ts.unstable.waiters = map[*Waiter]struct{}{}
	}
	ts.unstable.waiters[w] = struct{}{}
	ts.unstable.Unlock()
	return ts.PendingOffsetTxn(group, p) // it may have been decided meanwhile
}

func (ts *Transactions) wakeUnstable() {
	ts.unstable.Lock()
	defer ts.unstable.Unlock()
	for w := range ts.unstable.waiters {
		w.Wake()
	}
	clear(ts.unstable.waiters)
}

// OldestTxn returns the oldest open transaction in p and its transactional id, "" if that is unknown.
func (ts *Transactions) OldestTxn(p *Partition) (t log.OpenTxn, id string, ok bool) {
	f, err := p.Log()
	if err != nil {
		return t, "", false
	}
	open := f.l.OpenTxns()
	if len(open) == 0 {
		return t, "", false
	}
	t = open[0]
	if ts.coordinator != nil {
		id = ts.coordinator.Owner(txn.Producer{ID: t.ProducerID, Epoch: t.Epoch})
	}
	return t, id, true
}

// AbortTxn aborts a producer's open transaction in p, even one that the coordinator does not know. Errors:
// kafka.ErrNoTxn, or kafka.ErrInvalidTxnState if it is already decided.
func (ts *Transactions) AbortTxn(ctx context.Context, p *Partition, producerID int64) error {
	if err := ts.b.beginWriteCall(); err != nil {
		return err
	}
	defer ts.b.endCall()
	f, err := p.ensureOpen()
	if err != nil {
		return err
	}
	for _, t := range f.l.OpenTxns() {
		if t.ProducerID != producerID {
			continue
		}
		producer := txn.Producer{ID: t.ProducerID, Epoch: t.Epoch}
		if known, err := ts.coordinator.Abort(ctx, producer); known || err != nil {
			return err
		}
		a, err := f.appendMarker(txn.Marker{
			ProducerID: t.ProducerID, Epoch: t.Epoch, MarkerEpoch: t.Epoch, CoordinatorEpoch: ts.b.epoch.Load(),
		})
		if err != nil {
			return err
		}
		return f.WaitDurable(ctx, a.Last+1)
	}
	return fmt.Errorf("%s: %w by producer %d", p.tp, kafka.ErrNoTxn, producerID)
}

// Producers returns the producer states of p's log, by id.
func (p *Partition) Producers() ([]log.ProducerState, error) {
	f, err := p.Log()
	if err != nil {
		return nil, err
	}
	if p.b.o.ReadOnly {
		f.refresh()
		known, err := f.l.ReadProducers()
		return known, f.ReadError(err)
	}
	return f.l.Producers(), nil
}

// expireTxns removes long-unused transactional ids. It reports whether a later round is needed.
func (c *cleaner) expireTxns() bool {
	now := time.Now()
	if (!c.txnsChecked.IsZero() && now.Sub(c.txnsChecked) < expiryInterval) || c.b.beginWriteCall() != nil {
		return c.txnsLeft.Load()
	}
	defer c.b.endCall()
	c.txnsChecked = now
	c.txnsLeft.Store(false) // before the scan, which may miss a new id
	left, err := c.b.Transactions.coordinator.Expire(c.ctx)
	if left {
		c.txnsLeft.Store(true)
	}
	if err != nil && c.ctx.Err() == nil {
		c.b.o.Logger.Warn("cannot expire transactional ids", "error", err)
	}
	return left
}
