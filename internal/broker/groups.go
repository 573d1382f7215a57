package broker

import (
	"context"
	"fmt"
	"sync"
	"sync/atomic"

	"github.com/runnelmq/runnel/group"
	"github.com/runnelmq/runnel/internal/base/diskwatch"
	"github.com/runnelmq/runnel/internal/base/sabotage"
	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/storage/meta"
)

// newCoordinator returns the coordinator of the groups that meta keeps.
func (b *Broker) newCoordinator() (*group.Coordinator, error) {
	return group.New(group.Options{
		Store: b.meta, Wheel: b.wheel, Disk: b.disk, Logger: b.o.Logger, Now: b.clock.millis, Topics: groupTopics{b.Catalog},
		CheckName: b.QueueAdmin.CheckNotQueue, LeaderEpoch: b.epoch.Load,
	})
}

// groupTopics implements group.Topics.
type groupTopics struct{ *Catalog }

func (g groupTopics) Topic(name string) (group.Topic, bool) {
	t, err := g.Catalog.Topic(name)
	if err != nil {
		return group.Topic{}, false
	}
	return group.Topic{ID: t.ID(), Partitions: int32(t.PartitionCount())}, true
}

func (g groupTopics) Names() (names []string) {
	for _, t := range g.sortedTopics() {
		names = append(names, t.Name())
	}
	return names
}

// Groups returns the coordinator, for the requests of members. They do not hold the broker open, because they may run
// an application's assignor. Close stops the coordinator before it closes the store.
func (b *Broker) Groups() *group.Coordinator { return b.groups }

// Offsets commits and reads the offsets of consumer groups.
type Offsets struct {
	b       *Broker
	clamped atomic.Int64 // calls of ReportClamped
	holds   offsetHolds
	syncs   diskwatch.Line // of commits
}

// Commit is an offset to be committed.
type Commit struct {
	Partition   *Partition
	Offset      int64 // of the next record to be read
	LeaderEpoch int32 // of the record before, -1 if it is not known
	EpochUnset  bool  // see meta.UnsetEpoch
	Metadata    string
	Log         *LogHandle // the handle that the offset was read through; nil: the current one
	// External marks the commit of a Kafka client. Any offset is accepted, as in Kafka, but see lowerIfLost. An offset past the log end
	// is kept until the log is next opened. A negative offset removes the committed offset, and has no effect in a transaction.
	External bool

	needsNoLog bool           // the offset is 0 in an unused partition: valid and durable whatever is appended
	condition  meta.Condition // set by PrepareLogs if the log is only staged up to the offset
}

// MaxMetadata is the greatest length of an offset's metadata in bytes (offset.metadata.max.bytes).
const MaxMetadata = 4096

// CommitOffsets commits a group's offsets durably and atomically. The logs become durable up to the offsets no later than the commit
// does, so a committed offset is never ahead of its log. An offset outside the log is kafka.ErrOffsetOutOfRange. CommitOffsets refuses
// a member that is not the owner, and a non-member if the group has members; see group.Coordinator.Fence. See Commit.External for the
// offsets of Kafka clients.
func (of *Offsets) CommitOffsets(ctx context.Context, id group.Identity, cs []Commit) error {
	return of.commitOffsets(ctx, id, cs, false)
}

// commitOffsets implements CommitOffsets and SetOffsets. isReset says that an operator sets the offsets, and not a consumer.
func (of *Offsets) commitOffsets(ctx context.Context, id group.Identity, cs []Commit, isReset bool) error {
	if err := of.checkCommits(ctx, id, cs); err != nil || len(cs) == 0 {
		return err
	}
	if err := of.b.beginWriteCall(); err != nil {
		return err
	}
	defer of.b.endCall()
	now := of.b.clock.millis()
	if isReset {
		if err := of.keepCommitTimes(id.Group, cs, now); err != nil {
			return kafka.Certain(err)
		}
		if err := of.notePlacement(id.Group, cs, now); err != nil {
			return kafka.Certain(err)
		}
	}
	batch := of.b.meta.NewBatch()
	for _, c := range cs {
		if c.Partition.t.Deleted() {
			// Written keys of a deleted topic would stay forever.
			continue
		}
		batch.After(c.condition)
		if c.Offset < 0 {
			batch.DeleteOffset(c.Partition.id, id.Group)
		} else {
			batch.SetOffset(c.Partition.id, id.Group, c.toMeta(now))
		}
	}
	err := of.b.Injection.commit("", func() error { return of.commitFenced(ctx, id, cs, batch) })
	for _, c := range cs {
		c.Partition.admitCommit(c.Offset)
	}
	return err
}

// partitionsOf returns the partitions of the commits, without those of deleted topics.
func partitionsOf(cs []Commit) []kafka.TopicPartition {
	tps := make([]kafka.TopicPartition, 0, len(cs))
	for _, c := range cs {
		if !c.Partition.t.Deleted() {
			tps = append(tps, c.Partition.tp)
		}
	}
	return tps
}

// toMeta returns the stored form of the offset.
func (c *Commit) toMeta(now int64) meta.Offset {
	epoch := max(c.LeaderEpoch, -1)
	if c.EpochUnset {
		epoch = meta.UnsetEpoch
	}
	return meta.Offset{Offset: c.Offset, LeaderEpoch: epoch, Time: now, Metadata: c.Metadata}
}

// checkCommits checks offsets that a group is to commit, and prepares their logs.
func (of *Offsets) checkCommits(ctx context.Context, id group.Identity, cs []Commit) error {
	if id.Group == "" {
		return fmt.Errorf("%w: the name is empty", kafka.ErrInvalidGroup)
	}
	if err := of.expelIfAhead(ctx, id, cs); err != nil {
		return err
	}
	for i := range cs {
		err := cs[i].check()
		if err == nil && cs[i].External {
			err = of.lowerIfLost(ctx, id, &cs[i])
		}
		if err != nil {
			return err
		}
	}
	if sabotage.On(sabotage.CommitAhead) {
		return nil
	}
	for _, err := range PrepareLogs(ctx, cs) {
		if err != nil {
			return err
		}
	}
	return nil
}

// commitFenced commits a batch unless the member is fenced. The batch is visible before the generation can change, and
// durable on return. The group is not locked during the sync.
func (of *Offsets) commitFenced(ctx context.Context, id group.Identity, cs []Commit, batch *meta.Batch) error {
	var wait func() error
	if err := of.b.groups.WithContext(ctx).Fence(id, partitionsOf(cs), func() (err error) {
		wait, err = batch.CommitNoWait()
		return err
	}); err != nil {
		return err
	}
	return of.syncs.Detach(ctx, of.b.disk, wait)
}

// PrepareLogs makes sure that each log will be durable up to its offset by the time the commit is durable. If a log has few unsynced
// bytes, it stages them in the journal. It waits for the syncs of the other logs in parallel. It returns one result per commit.
func PrepareLogs(ctx context.Context, cs []Commit) []error {
	errs := make([]error, len(cs))
	var unstaged []int
	for i := range cs {
		c := &cs[i]
		if c.needsNoLog {
			continue
		}
		if errs[i] = c.bindLog(); errs[i] != nil {
			continue
		}
		var staged bool
		if c.condition, staged = c.Log.Precede(c.neededEnd()); !staged {
			unstaged = append(unstaged, i)
		}
	}

	await := func(i int) { errs[i] = cs[i].Log.WaitDurable(ctx, cs[i].neededEnd()) }
	if len(unstaged) > 0 {
		var others sync.WaitGroup
		for _, i := range unstaged[1:] {
			others.Go(func() { await(i) })
		}
		await(unstaged[0])
		others.Wait()
	}
	return errs
}

// bindLog binds the commit to the partition's current LogHandle. It fails if the commit has a stale one.
func (c *Commit) bindLog() error {
	f, err := c.Partition.Log()
	if err != nil {
		return err
	}
	if c.Log == nil {
		c.Log = f
	}
	if c.Log != f {
		return fmt.Errorf("%s: %w, and has since been reopened", c.Partition.tp, kafka.ErrPartitionFailed)
	}
	return nil
}

// neededEnd is the offset up to which the log must be durable. c is bound to its log.
func (c *Commit) neededEnd() int64 {
	if c.External {
		return min(c.Offset, c.Log.EndOffset())
	}
	return c.Offset
}

func (c *Commit) check() error {
	if c.needsNoLog {
		return nil
	}
	bound := c.Log != nil
	if err := c.bindLog(); err != nil {
		return err
	}
	if len(c.Metadata) > MaxMetadata {
		return fmt.Errorf("%s: %w: metadata of %d bytes, the limit is %d",
			c.Partition.tp, kafka.ErrMetadataTooLarge, len(c.Metadata), MaxMetadata)
	}
	end := c.Log.EndOffset()
	if c.External {
		return nil
	}
	if c.Offset < 0 || c.Offset > end {
		return fmt.Errorf("%s: %w: offset %d, the log ends at %d", c.Partition.tp, kafka.ErrOffsetOutOfRange, c.Offset, end)
	}
	// Callers that do not know the epoch pass 0.
	if kept := c.Log.epochEndOffset(c.LeaderEpoch); !bound && c.LeaderEpoch > 0 && c.Offset > kept {
		return fmt.Errorf("%s: %w: offset %d of epoch %d, which ends at %d",
			c.Partition.tp, kafka.ErrOffsetOutOfRange, c.Offset, c.LeaderEpoch, kept)
	}
	return nil
}

// CommittedOffset returns the offset that a group has committed in p, if any.
func (of *Offsets) CommittedOffset(group string, p *Partition) (o meta.Offset, ok bool, err error) {
	o, ok, err = of.storedOffset(group, p)
	return o.AsGiven(), ok, err
}

// OffsetWithSafeEpoch returns a committed offset for a Kafka client, with the leader epoch that safeEpoch chooses.
func (of *Offsets) OffsetWithSafeEpoch(group string, p *Partition) (o meta.Offset, ok bool, err error) {
	o, ok, err = of.storedOffset(group, p)
	if ok && err == nil {
		o.LeaderEpoch = p.safeEpoch(o)
	}
	return o, ok, err
}

func (of *Offsets) storedOffset(group string, p *Partition) (o meta.Offset, ok bool, err error) {
	if err := of.b.beginCall(); err != nil {
		return o, false, err
	}
	defer of.b.endCall()
	if of.b.lockedByOther {
		return o, false, fmt.Errorf("committed offsets: %w", kafka.ErrLocked)
	}
	o, ok, err = of.b.meta.Offset(p.id, group)
	if !ok && err == nil {
		p.AdmitReader() // a group that is new to the partition asks this before it reads
	}
	if !ok || err != nil || p.handle.Load() != nil {
		return o, ok, err
	}
	if _, err := p.ensureOpen(); err != nil { // opening may change the offset; see clampOffsets
		return o, false, err
	}
	return of.b.meta.Offset(p.id, group)
}

// clampOffsets durably lowers committed offsets that are past the end of a log that is being opened. Otherwise the log
// would grow past them, and consumers would skip the records in between. Such offsets occur in a directory assembled
// from copies of different ages.
func (p *Partition) clampOffsets(end int64) error {
	pastEnd := map[string]int64{}
	batch := p.b.meta.NewBatch()
	if err := p.b.meta.OffsetsIn(p.id, func(group string, o meta.Offset) error {
		if o.Offset > end {
			pastEnd[group] = o.Offset
			o.Offset = end
			batch.SetOffset(p.id, group, o)
		}
		return nil
	}); err != nil || len(pastEnd) == 0 {
		return err
	}
	for group, offset := range pastEnd {
		p.b.Offsets.ReportClamped(group, p.tp, offset, end)
	}
	return asDefiniteFailure(batch.Commit(true))
}

// ReportClamped reports that an offset past the log end was replaced by the log end.
func (of *Offsets) ReportClamped(group string, tp kafka.TopicPartition, offset, end int64) {
	of.clamped.Add(1)
	of.b.o.Logger.Warn("offset is past the log end; using the log end", "group", group, "partition", tp, "offset", offset,
		"end", end)
	if of.b.o.Events.OffsetClamped != nil {
		of.b.o.Events.OffsetClamped(group, tp, offset, end)
	}
}
