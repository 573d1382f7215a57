package broker

import (
	"context"
	"errors"
	"fmt"
	"math"

	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/storage/meta"
	"github.com/runnelmq/runnel/log"
	"github.com/runnelmq/runnel/txn"
)

// storeRepair reopens a failed metadata store, and restores entries that damage has cost.
type storeRepair struct {
	b       *Broker
	retrier *retrier // runs recoverMeta

	// Only recoverMeta uses these.
	reported bool // the failure has been reported
	resync   bool // topics must be reloaded from meta
}

// MetadataLoss says what SkipCorruptMetadata has given up; see stream.MetadataLoss.
type MetadataLoss struct {
	Damage         []*kafka.CorruptError
	Offsets        []kafka.TopicPartition
	OlderOffsets   map[string][]kafka.TopicPartition
	Checkpoints    []kafka.TopicPartition
	Groups         bool
	NamedProducers bool
	Transactions   bool
	Queues         bool
}

// metaCorrupt reports damage of the metadata store.
func (o *Options) metaCorrupt(d *kafka.CorruptError) {
	o.Logger.Error("metadata store is damaged; see Engine.SkipCorruptMetadata", "error", d)
	if o.Events.Corrupt != nil {
		o.Events.Corrupt(d)
	}
}

// isMetaDamage reports whether err is about lost keys of the metadata store.
func isMetaDamage(err error) bool {
	var d *kafka.CorruptError
	return errors.As(err, &d) && d.Topic == ""
}

// restoreMeta rewrites the lost keys of the store whose values the engine still has in memory. The next Open would fail without them.
func (sr *storeRepair) restoreMeta() error {
	if !sr.b.meta.NeedsRestore() {
		return nil
	}
	sr.b.Catalog.admin.Lock()
	defer sr.b.Catalog.admin.Unlock()
	return sr.restoreMetaLocked(sr.b.meta.NewRepair())
}

// restoreMetaLocked restores the incarnation and the topics from memory. Catalog.admin is held.
func (sr *storeRepair) restoreMetaLocked(r *meta.Repair) error {
	var topics []meta.Topic
	for _, t := range sr.b.Catalog.sortedTopics() {
		topics = append(topics, t.toMeta())
	}
	sr.b.epochMu.Lock()
	defer sr.b.epochMu.Unlock()
	return r.Restore(sr.b.epoch.Load(), topics)
}

// SkipCorruptMetadata durably gives up the lost keys of the metadata store; see stream.Engine.SkipCorruptMetadata.
func (b *Broker) SkipCorruptMetadata(ctx context.Context) (MetadataLoss, error) {
	loss, err := b.repair.repairMeta(ctx)
	if len(loss.Damage) > 0 {
		err = errors.Join(err, b.queues.Repaired(context.WithoutCancel(ctx))) // the queues must not continue with lost keys
	}
	return loss, err
}

func (sr *storeRepair) repairMeta(ctx context.Context) (MetadataLoss, error) {
	if err := sr.b.beginWriteCall(); err != nil {
		return MetadataLoss{}, err
	}
	defer sr.b.endCall()
	sr.b.Catalog.admin.Lock()
	defer sr.b.Catalog.admin.Unlock()
	damage, err := sr.b.meta.Verify(ctx)
	if err != nil || len(damage) == 0 {
		return MetadataLoss{}, err
	}
	r := sr.b.meta.NewRepair()
	if err := sr.restoreMetaLocked(r); err != nil {
		return MetadataLoss{}, err
	}
	loss := MetadataLoss{Damage: damage, Groups: r.Groups()}
	var ps []*Partition
	for _, t := range sr.b.Catalog.sortedTopics() {
		ps = append(ps, t.Partitions()...)
	}
	for _, p := range ps {
		if err := p.repairKeys(ctx, r, &loss); err != nil {
			return MetadataLoss{}, fmt.Errorf("cannot give up the metadata of %s: %w", p.tp, err)
		}
	}
	names, err := r.Names(sr.b.Producers.openNamedProducers())
	if err != nil {
		return MetadataLoss{}, err
	}
	loss.NamedProducers = loss.NamedProducers || names
	if loss.Queues, err = r.Queues(); err != nil {
		return MetadataLoss{}, err
	}
	if err := sr.b.stopGCAfterLoss(r, &loss); err != nil {
		return MetadataLoss{}, err
	}
	if loss.Groups {
		if err := sr.b.groups.SaveAmended(); err != nil {
			return MetadataLoss{}, err
		}
	}
	// Transactions come last: checking them needs the logs, and opening those needs the other keys.
	if err := r.CommitExceptTxns(); err != nil {
		return MetadataLoss{}, err
	}
	sr.b.o.Logger.Warn("damaged metadata given up", "offsets", loss.Offsets, "checkpoints", loss.Checkpoints,
		"groups", loss.Groups, "namedProducers", loss.NamedProducers, "queues", loss.Queues)
	for _, p := range ps {
		p.clearMetaDamage()
	}
	txns := sr.b.meta.TxnsLost()
	if txns {
		for _, p := range ps {
			if err := p.checkTxnsEnded(ctx); err != nil {
				return loss, fmt.Errorf("cannot give up the state of transactions: %w", err)
			}
		}
	}
	if err := r.Commit(); err != nil {
		return loss, err
	}
	loss.Transactions = txns
	return loss, nil
}

// repairKeys proposes values for the partition's lost keys, and adds to loss.
func (p *Partition) repairKeys(ctx context.Context, r *meta.Repair, loss *MetadataLoss) error {
	if err := ctx.Err(); err != nil {
		return err
	}
	lost, err := r.Partition(p.id)
	if err != nil {
		return err
	}
	if lost.Offsets {
		loss.Offsets = append(loss.Offsets, p.tp)
	}
	for _, g := range lost.OlderOffsets {
		if loss.OlderOffsets == nil {
			loss.OlderOffsets = map[string][]kafka.TopicPartition{}
		}
		loss.OlderOffsets[g] = append(loss.OlderOffsets[g], p.tp)
	}
	loss.NamedProducers = loss.NamedProducers || lost.Sequences
	if !lost.RecoveryPoint && !lost.LogStart {
		return nil
	}
	if f := p.handle.Load(); f != nil {
		r.SetBounds(p.id, f.l.StartOffset(), f.l.EndOffset())
		return f.l.Flush(ctx)
	}
	if lost.RecoveryPoint && p.dirMissing() {
		// A leader epoch shows that the partition was written. Without its files it would pass for an empty one.
		if epochs, _ := p.b.meta.Epochs(p.id); len(epochs) > 0 {
			return fmt.Errorf("%w: the recovery point is lost and %s is missing; put it back, or delete the topic",
				kafka.ErrCorrupt, p.dir())
		}
	}
	loss.Checkpoints = append(loss.Checkpoints, p.tp)
	start, point, err := log.RebuildCheckpoints(ctx, log.Options{
		FS: p.b.o.FS, Dir: p.dir(), TopicID: p.id.Topic.String(),
		Dirty: lost.Known.Dirty, LogStart: lost.Known.LogStart, RecoveryPoint: lost.Known.RecoveryPoint,
		Epoch: p.b.epoch.Load(),
	}, lost.RecoveryPoint)
	if err == nil {
		r.SetBounds(p.id, start, point)
	}
	return err
}

// openNamedProducers returns the named producers that have been opened since the engine was.
func (ps *Producers) openNamedProducers() map[string]meta.ProducerIdentity {
	ps.names.Lock()
	defer ps.names.Unlock()
	open := map[string]meta.ProducerIdentity{}
	for name, n := range ps.names.byName {
		n.mu.Lock()
		last := meta.ProducerIdentity{ProducerID: n.mu.id, Epoch: n.mu.epoch}
		n.mu.Unlock()
		if last.Epoch == kafka.NoEpoch { // its epochs are used up
			last.Epoch = math.MaxInt16
		}
		open[name] = last
	}
	return open
}

// clearMetaDamage allows the partition to be opened again, if lost keys of the store have kept it closed.
func (p *Partition) clearMetaDamage() {
	p.mu.Lock()
	defer p.mu.Unlock()
	if isMetaDamage(p.mu.err) {
		p.mu.err = nil
		p.clearDamage()
	}
}

// checkTxnsEnded returns an error if an open transaction in the log depends on a decision that the store may have lost. Without its
// decision, the transaction would be aborted at the next Open, which would hide its records if it had been committed. If there is no
// such transaction, checkTxnsEnded makes the log durable.
func (p *Partition) checkTxnsEnded(ctx context.Context) error {
	f, err := p.ensureOpen()
	if err != nil {
		return err
	}
	for _, t := range f.l.OpenTxns() {
		producer := txn.Producer{ID: t.ProducerID, Epoch: t.Epoch}
		_, decided := p.b.Transactions.coordinator.Decided(p.id, producer)
		if (decided || p.b.Transactions.coordinator.Owner(producer) == "") && p.b.repair.decisionLost(t.ProducerID) {
			return fmt.Errorf("%w: %s has a transaction of producer %d from offset %d that may have been committed; "+
				"save its records with ReadUncommitted, end it with Admin.AbortTransaction, and try again",
				kafka.ErrCorrupt, p.tp, t.ProducerID, t.First)
		}
	}
	return f.WaitDurable(ctx, f.EndOffset())
}

// decisionLost reports whether the store may have lost a decision about a transaction of this producer.
func (sr *storeRepair) decisionLost(producerID int64) bool {
	if !sr.b.meta.TxnsLost() {
		return false
	}
	known := false
	err := sr.b.meta.Txns(func(_ string, t meta.Txn) error {
		known = known || t.ProducerID == producerID
		return nil
	})
	return err != nil || !known
}

// CheckOffsets returns kafka.ErrCorrupt if damage may have taken an offset of the group.
func (ga *GroupAdmin) CheckOffsets(group string) error {
	if err := ga.b.beginCall(); err != nil {
		return err
	}
	defer ga.b.endCall()
	return ga.checkOffsets(group)
}

func (ga *GroupAdmin) checkOffsets(group string) error {
	for _, p := range ga.lostOffsets(group) {
		if _, _, err := ga.b.meta.Offset(p.id, group); err != nil {
			return fmt.Errorf("offset of group %s in %s: %w", kafka.Printable(group), p.tp, err)
		}
	}
	return nil
}

// lostOffsets returns the partitions in which the group may have had an offset that cannot be read.
func (ga *GroupAdmin) lostOffsets(group string) (ps []*Partition) {
	if !ga.b.meta.Damaged() {
		return nil
	}
	for _, t := range ga.b.Catalog.sortedTopics() {
		for _, p := range t.Partitions() {
			if ga.b.meta.OffsetLost(p.id, group) {
				ps = append(ps, p)
			}
		}
	}
	return ps
}

// recoverMeta reopens the metadata store after a storage error, and restores the ballast after a full disk.
func (sr *storeRepair) recoverMeta() error {
	if err := sr.b.beginCall(); err != nil {
		return nil // the next Open opens it
	}
	defer sr.b.endCall()
	failed := sr.b.meta.Err()
	if failed != nil && !sr.reported {
		sr.reported, sr.resync = true, true
		sr.b.o.Logger.Error("metadata store failed", "error", failed)
		if sr.b.o.Events.MetaFailed != nil {
			sr.b.o.Events.MetaFailed(failed)
		}
	}
	err := sr.b.meta.Recover(failed)
	if sr.b.meta.Err() != nil {
		return err
	}
	if sr.reported {
		sr.reported = false
		sr.b.o.Logger.Info("metadata store recovered")
		if sr.b.o.Events.MetaRecovered != nil {
			sr.b.o.Events.MetaRecovered()
		}
	}
	if err := sr.restoreMeta(); err != nil {
		return err
	}
	if sr.resync {
		if err := sr.b.Catalog.resyncTopics(); err != nil {
			return err
		}
		sr.resync = false
	}
	return err
}

// resyncTopics resolves topic changes whose outcome was unknown when the store failed. It adds the topics that were
// created and finishes deletions.
func (ct *Catalog) resyncTopics() error {
	ct.admin.Lock()
	defer ct.admin.Unlock()
	if err := ct.b.cleanup.recordDeletions(ct.b.cleanup.pending()); err != nil {
		return err
	}
	infos, err := ct.b.meta.Topics()
	if err != nil {
		return err
	}
	for _, info := range infos {
		if err := ct.resyncTopic(info); err != nil {
			return err
		}
	}
	ct.b.cleanup.finishDeletions()
	ct.b.cleaner.wake()
	return nil
}

func (ct *Catalog) resyncTopic(info meta.Topic) error {
	t, err := ct.Topic(info.Name)
	switch {
	case err != nil:
		return ct.addTopic(info)
	case t.info.ID == info.ID && t.PartitionCount() < info.Partitions:
		ct.growTopic(t, info.Partitions)
	}
	t.inert.Store(&info.Inert)
	return t.configure(info.Config)
}
