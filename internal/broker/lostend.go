package broker

import (
	"context"
	"errors"
	"time"

	"github.com/runnelmq/runnel/group"
	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/storage/batch"
	"github.com/runnelmq/runnel/internal/storage/datadir"
	"github.com/runnelmq/runnel/internal/storage/meta"
	"github.com/runnelmq/runnel/log"
)

// After a restore, a power cut or a failed sync, a log may have lost its end while Kafka clients keep running. Their positions then
// refer to other records, and their sequence numbers are ahead of the log. This file keeps such clients from skipping records or
// getting stuck.

// openStore opens the metadata store. If the directory was restored from a backup, it moves epochs and ids ahead; see
// meta.Store.CatchUp.
func (b *Broker) openStore() (err error) {
	labelled := b.o.hasBackupLabel()
	if b.meta, err = b.openMeta(); err != nil {
		return err
	}
	promoted := labelled && !b.o.hasBackupLabel()
	if err := b.meta.CatchUp(promoted, b.clock.millis()); err != nil {
		return err
	}
	b.restored, err = b.meta.Restored()
	return err
}

// hasBackupLabel reports whether the directory has the file BACKUP, in its place or still staged.
func (o Options) hasBackupLabel() bool {
	_, err := o.FS.Stat(o.dataDir().WithStagedParts().Part(datadir.FileBackup))
	return err == nil
}

// noteLostEnds records a possible loss for each dirty log whose page cache has been lost since it was written. There is no way to tell
// whether that cache held unsynced records. Call it before recovery, whose appends replace the evidence.
func (b *Broker) noteLostEnds() error {
	dirty, err := b.meta.DirtyPartitions()
	if err != nil {
		return err
	}
	losses := b.meta.NewBatch()
	for _, id := range dirty {
		if p := b.Catalog.partition(id); p != nil && !p.cacheIntact() {
			losses.SetLoss(id, meta.Loss{Epoch: b.Epoch(), Time: b.clock.millis()})
		}
	}
	return losses.Commit(false) // it is durable with the next dirty mark
}

// noteShorterLog records a loss if the reopened log ends before the old one.
func (p *Partition) noteShorterLog(old, reopened *LogHandle) error {
	if reopened.EndOffset() >= old.EndOffset() {
		return nil
	}
	batch := p.b.meta.NewBatch()
	batch.SetLoss(p.id, meta.Loss{Epoch: reopened.epoch, Time: p.b.clock.millis()})
	return asDefiniteFailure(batch.Commit(true))
}

// lastLoss returns the last time that the log may have lost its end.
func (p *Partition) lastLoss() (meta.Loss, error) {
	if err := p.b.beginCall(); err != nil {
		return meta.Loss{}, err
	}
	defer p.b.endCall()
	loss, err := p.b.meta.Loss(p.id)
	if loss.Epoch < p.b.restored.Epoch {
		loss = p.b.restored.Loss
	}
	return loss, err
}

// expelIfAhead removes a member from its group if it commits an offset that it may have reached by reading records that are now lost.
// The commit then fails, and the member joins again and starts from the committed offsets. Clients that do not track leader epochs have
// no other way to notice the loss. Clients that do track them move back by themselves, and their commits show a later epoch.
func (of *Offsets) expelIfAhead(ctx context.Context, id group.Identity, cs []Commit) error {
	if id.MemberID == "" {
		return nil
	}
	groups := of.b.groups.WithContext(ctx)
	for _, c := range cs {
		if !c.External || max(c.LeaderEpoch, 0) >= c.Partition.leaderEpoch() {
			continue
		}
		loss, err := c.Partition.lastLoss()
		if err != nil {
			return err
		}
		if loss.Epoch <= max(c.LeaderEpoch, 0) {
			continue
		}
		joinedIn, err := groups.JoinedIn(id)
		if errors.Is(err, kafka.ErrUnknownMember) {
			return nil // the commit may not need a member
		}
		if err != nil {
			return err
		}
		if joinedIn >= loss.Epoch {
			// The member has joined since the loss, so it has started from the committed offsets.
			continue
		}
		f, err := c.Partition.Log()
		if err != nil {
			return err
		}
		kept, err := f.EpochEnd(max(joinedIn, c.LeaderEpoch))
		if err != nil {
			return err
		}
		if c.Offset > kept {
			of.b.o.Logger.Warn("removing consumer group member: it may have read records that are lost",
				"group", id.Group, "member", id.MemberID, "partition", c.Partition.tp)
			return groups.Leave(id.Group, id.MemberID, id.InstanceID)
		}
	}
	return nil
}

// lateCommitWindow is how long after a loss lowerIfLost suspects a commit of referring to lost records, without sure evidence.
const lateCommitWindow = 10 * time.Minute

// lowerIfLost lowers a Kafka client's offset that may lie in a lost end, to where the loss begins. Otherwise the group
// would skip the records that have those offsets now. c is bound to its log.
//
// An old leader epoch in the commit does not prove that the offset lies in the lost end. Some clients repeat the epoch that OffsetFetch
// gave them, and many leave it at 0. So an old epoch counts as evidence only for lateCommitWindow, and never for a member that has
// joined since the loss. For the same reason the offset is not lowered to the end of that epoch, which may be far below the loss.
func (of *Offsets) lowerIfLost(ctx context.Context, id group.Identity, c *Commit) error {
	pastEnd := c.Offset > c.Log.EndOffset()
	// An offset within the log is suspect only if it comes with an earlier leader epoch.
	if !pastEnd && (c.LeaderEpoch < 0 || c.LeaderEpoch >= c.Log.epoch) {
		return nil
	}
	loss, err := c.Partition.lastLoss()
	if err != nil || max(c.LeaderEpoch, 0) >= loss.Epoch {
		// The last loss cannot be read, or there has been none since the commit's epoch.
		return err
	}
	sure := pastEnd && c.LeaderEpoch > 0
	if !sure && kafka.Elapsed(loss.Time, of.b.clock.millis()) >= lateCommitWindow {
		return nil
	}
	if id.MemberID != "" {
		joinedIn, err := of.b.groups.WithContext(ctx).JoinedIn(id)
		if err == nil && joinedIn >= loss.Epoch {
			return nil
		}
	}
	lostFrom, err := c.Log.EpochEnd(loss.Epoch - 1)
	if err == nil && c.Offset > lostFrom {
		of.b.o.Logger.Warn("lowering a committed offset: it may lie in records that are lost",
			"group", id.Group, "partition", c.Partition.tp, "from", c.Offset, "to", lostFrom)
		c.Offset = lostFrom
	}
	return err
}

// safeEpoch returns the leader epoch to show to Kafka clients with a committed offset. Clients move back to the end of that epoch if
// the offset is beyond it, and some send the epoch again with later offsets. A committed offset is never in a lost end, so -1 is always
// safe. safeEpoch returns -1 if the epoch was not given, does not match the offset, or is older than a loss.
func (p *Partition) safeEpoch(o meta.Offset) int32 {
	f := p.handle.Load()
	if f == nil || o.LeaderEpoch < 0 || o.LeaderEpoch > f.epoch {
		return -1
	}
	if o.LeaderEpoch == f.epoch {
		return o.LeaderEpoch
	}
	loss, lossErr := p.lastLoss()
	end, endErr := f.EpochEnd(o.LeaderEpoch)
	if lossErr != nil || endErr != nil || o.LeaderEpoch < loss.Epoch || o.Offset > end {
		return -1
	}
	return o.LeaderEpoch
}

// AppendAfterRestore appends the batch of a Kafka client. After a restore, it lets an idempotent producer continue with the sequence
// number that it has reached, because some clients would treat the gap as a fatal error.
func (f *LogHandle) AppendAfterRestore(bt batch.Batch, o log.AppendOptions) (log.Appended, error) {
	a, err := f.AppendWith(bt, o)
	restored := f.p.b.restored
	if !errors.Is(err, kafka.ErrOutOfOrderSequence) || bt.Transactional() || bt.ProducerID() >= restored.FirstProducerID {
		return a, err
	}
	if o.LostFrom, err = f.EpochEnd(restored.Epoch - 1); err != nil {
		return a, err
	}
	return f.AppendWith(bt, o)
}
