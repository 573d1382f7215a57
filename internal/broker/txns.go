package broker

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/runnelmq/runnel/group"
	"github.com/runnelmq/runnel/log"
	"github.com/runnelmq/runnel/txn"

	"github.com/runnelmq/runnel/internal/batch"
	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/meta"
)

// newTxnCoordinator returns the coordinator of the transactions that meta knows.
func (b *Broker) newTxnCoordinator(unclean bool) (*txn.Coordinator, error) {
	return txn.New(txn.Options{
		Store: b.meta, Wheel: b.wheel, Logger: b.o.Logger, Logs: txnLogs{b}, Now: b.clock.millis, NewProducerID: b.ids.Next,
		Epoch: b.epoch.Load, Unclean: unclean, Decided: b.topics.watchers.wake,
	})
}

// txnLogs are the partitions as the coordinator sees them. Whoever calls it has entered the broker, or is waited for by
// Close.
type txnLogs struct{ b *Broker }

// Log implements txn.Logs.
func (l txnLogs) Log(id meta.PartitionID) (txn.Log, error) {
	p := l.b.partition(id)
	if p == nil {
		return nil, fmt.Errorf("%w: it was deleted", kafka.ErrUnknownTopic)
	}
	return p.opened()
}

// AppendMarker implements txn.Logs.
func (l txnLogs) AppendMarker(id meta.PartitionID, e txn.Marker) (wait func(ctx context.Context) error, err error) {
	p := l.b.partition(id)
	if p == nil {
		return nil, nil
	}
	f, err := p.opened()
	if errors.Is(err, kafka.ErrUnknownTopic) {
		return nil, nil
	}
	if err != nil {
		return nil, err
	}
	a, err := f.mark(e)
	if err != nil {
		return nil, err
	}
	return func(ctx context.Context) error { return f.WaitDurable(ctx, a.Last+1) }, nil
}

// mark appends the end of a transaction.
func (f *LogHandle) mark(e txn.Marker) (log.Appended, error) {
	a, err := f.l.AppendMarker(log.TxnEnd{
		ProducerID: e.ProducerID, Epoch: e.Epoch, MarkerEpoch: e.MarkerEpoch,
		Marker: batch.Marker{Commit: e.Commit, CoordinatorEpoch: e.CoordinatorEpoch},
	})
	if err != nil {
		return a, f.explain(err)
	}
	f.appended(a, markerBytes)
	return a, nil
}

// markerBytes is about the size of a marker.
const markerBytes = 80

// mayBegin reports whether a producer may begin a transaction in the log: the coordinator has to know that it is part
// of one. What comes after the end of a transaction would hold readers for ever.
func (p *Partition) mayBegin(producerID int64, epoch int16) error {
	return p.b.txns.Verify(p.id, txn.Producer{ID: producerID, Epoch: epoch})
}

// endStrays ends what is open in a log that has just been opened, before anybody reads or appends: what was decided,
// and has lost its marker with the end of the log, as it was decided; what nobody can decide any more is aborted.
func (p *Partition) endStrays(f *LogHandle) {
	if p.b.txns == nil {
		return
	}
	for _, t := range f.l.OpenTxns() {
		who := txn.Producer{ID: t.ProducerID, Epoch: t.Epoch}
		if p.b.txns.Owner(who) != "" {
			if e, ok := p.b.txns.Decided(p.id, who); ok {
				_, _ = f.mark(e) // else the coordinator does it later
			}
			continue
		}
		if p.b.decisionLost(t.ProducerID) {
			p.b.o.Logger.Error("transaction stays open: its decision may be in damaged metadata",
				"partition", p.tp, "producer", who, "offset", t.First)
			continue
		}
		p.b.o.Logger.Info("aborting transaction: its producer is gone", "partition", p.tp, "producer", who, "offset", t.First)
		if _, err := f.mark(txn.Marker{
			ProducerID: t.ProducerID, Epoch: t.Epoch, MarkerEpoch: t.Epoch, CoordinatorEpoch: p.b.epoch.Load(),
		}); err != nil {
			p.b.txns.AbortOrphan(p.id, who)
		}
	}
}

// InitTxn is txn.Coordinator.Init.
func (b *Broker) InitTxn(ctx context.Context, r txn.InitRequest) (txn.Producer, error) {
	if err := b.enterToChange(); err != nil {
		return txn.Producer{}, err
	}
	defer b.leave()
	return b.txns.Init(ctx, r)
}

// AddToTxn is txn.Coordinator.AddPartitions.
func (b *Broker) AddToTxn(ctx context.Context, id string, who txn.Producer, ps ...*Partition) error {
	if err := b.enterToChange(); err != nil {
		return err
	}
	defer b.leave()
	ids := make([]meta.PartitionID, len(ps))
	for i, p := range ps {
		ids[i] = p.id
	}
	return b.txns.AddPartitions(ctx, id, who, ids...)
}

// CommitOffsetsInTxn makes offsets part of a transaction, as CommitOffsets would commit them; see
// txn.Coordinator.CommitOffsets.
func (b *Broker) CommitOffsetsInTxn(
	ctx context.Context, id string, who txn.Producer, member group.Identity, cs []Commit,
) error {
	if err := checkCommits(ctx, member, cs); err != nil {
		return err
	}
	if err := b.enterToChange(); err != nil {
		return err
	}
	defer b.leave()
	now := b.clock.millis()
	offsets := map[meta.PartitionID]meta.Offset{}
	for _, c := range cs {
		if !c.Partition.t.Deleted() {
			offsets[c.Partition.id] = c.at(now)
		}
	}
	return b.txns.CommitOffsets(ctx, id, who, member.Group, offsets, func(foreign bool, hold func() error) error {
		if foreign {
			return b.groups.FenceRemoteTxn(member, hold)
		}
		return b.groups.Fence(member, hold)
	})
}

// EndTxn is txn.Coordinator.End.
func (b *Broker) EndTxn(ctx context.Context, r txn.EndRequest) (next txn.Producer, err error) {
	if err := b.enterToChange(); err != nil {
		return txn.Producer{}, err
	}
	defer b.leave()
	return b.txns.End(ctx, r)
}

// LeaveTxn is txn.Coordinator.Leave.
func (b *Broker) LeaveTxn(ctx context.Context, id string, who txn.Producer) error {
	if err := b.enterToChange(); err != nil {
		return err
	}
	defer b.leave()
	return b.txns.Leave(ctx, id, who)
}

// Txns describes all transactional ids, in order. Errors: kafka.ErrLocked of a broker that is read only, beside an
// engine that has the directory locked.
func (b *Broker) Txns() ([]txn.Description, error) {
	if err := b.enter(); err != nil {
		return nil, err
	}
	defer b.leave()
	if b.o.ReadOnly {
		return b.txnsOnDisk()
	}
	return b.txns.List()
}

// PartitionName is the name of a partition, if it is there.
func (b *Broker) PartitionName(id meta.PartitionID) (tp kafka.TopicPartition, ok bool) {
	if p := b.partition(id); p != nil {
		return p.tp, true
	}
	return tp, false
}

// PendingOffsetTxn is the id of a transaction that is about to commit an offset of a group in p, "" if there is none.
func (b *Broker) PendingOffsetTxn(group string, p *Partition) string {
	if b.txns == nil {
		return ""
	}
	return b.txns.Pending(txn.Offset{Group: group, Partition: p.id})
}

// OldestTxn is the open transaction in p that began first, and its transactional id, "" if nobody knows it.
func (b *Broker) OldestTxn(p *Partition) (t log.OpenTxn, id string, ok bool) {
	f, err := p.Log()
	if err != nil {
		return t, "", false
	}
	open := f.l.OpenTxns()
	if len(open) == 0 {
		return t, "", false
	}
	if t = open[0]; b.txns != nil {
		id = b.txns.Owner(txn.Producer{ID: t.ProducerID, Epoch: t.Epoch})
	}
	return t, id, true
}

// AbortTxn aborts the transaction that a producer has open in p, whoever has begun it. Errors: kafka.ErrNoTxn;
// ErrInvalidTxnState, it has been decided.
func (b *Broker) AbortTxn(ctx context.Context, p *Partition, producerID int64) error {
	if err := b.enterToChange(); err != nil {
		return err
	}
	defer b.leave()
	f, err := p.opened()
	if err != nil {
		return err
	}
	for _, t := range f.l.OpenTxns() {
		if t.ProducerID != producerID {
			continue
		}
		who := txn.Producer{ID: t.ProducerID, Epoch: t.Epoch}
		if known, err := b.txns.Abort(ctx, who); known || err != nil {
			return err
		}
		a, err := f.mark(txn.Marker{
			ProducerID: t.ProducerID, Epoch: t.Epoch, MarkerEpoch: t.Epoch, CoordinatorEpoch: b.epoch.Load(),
		})
		if err != nil {
			return err
		}
		return f.WaitDurable(ctx, a.Last+1)
	}
	return fmt.Errorf("%s: %w by producer %d", p.tp, kafka.ErrNoTxn, producerID)
}

// Producers says what p's log knows of producers, by id.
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

// expireTxns forgets transactional ids that nobody has used for long. It reports whether there will be something to do
// later.
func (c *cleaner) expireTxns() bool {
	now := time.Now()
	if !c.txns.IsZero() && now.Sub(c.txns) < offsetsLook || c.b.enterToChange() != nil {
		return c.txnsLeft
	}
	defer c.b.leave()
	c.txns = now
	var err error
	if c.txnsLeft, err = c.b.txns.Expire(c.ctx); err != nil && c.ctx.Err() == nil {
		c.b.o.Logger.Warn("cannot expire transactional ids", "error", err)
	}
	return c.txnsLeft
}
