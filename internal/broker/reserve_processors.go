package broker

import (
	"slices"
	"strings"

	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/storage/batch"
	"github.com/runnelmq/runnel/internal/storage/vfs"
	"github.com/runnelmq/runnel/log"
	"github.com/runnelmq/runnel/txn"
)

// A processor must write to finish its input, so an input with DeleteFinished that has filled the disk can be worked off only in the
// reserve. The transactions of such a processor may use half of Options.MinFree. Caches may use a little more, so that they can follow.
// The last quarter stays for markers, the store and GC. A state that has filled the disk must write to delete its keys, so such a
// transaction may use that half too.

// These are enough for the engine however large Options.MinFree is. Others on a shared disk may have used most of that.
const (
	mostKeptFromDeletions = 512 << 20
	mostKeptFromCaches    = 256 << 20
)

// keptFrom returns the bytes that a batch must leave free, if it may use the reserve at all.
func (p *Partition) keptFrom(bt batch.Batch) (bytes int64, mayUseReserve bool) {
	half := p.b.o.MinFree / 2
	if p.deletesState(bt) {
		return min(half, mostKeptFromDeletions), true
	}
	return half, p.t.mayUseReserve.Load() || p.b.freesInput(bt)
}

// KeptFromCaches returns the bytes that a processor's cache must leave free on the engine's disk.
func (b *Broker) KeptFromCaches() int64 { return min(b.o.MinFree*3/8, mostKeptFromCaches) }

// SharesDisk reports whether a directory seems to be on the engine's file system. It compares their sizes.
func (b *Broker) SharesDisk(fsys vfs.FS, dir string) bool {
	_, own, ownErr := b.o.FS.Free(b.o.Dir)
	_, other, err := fsys.Free(dir)
	return ownErr == nil && err == nil && own == other
}

// AddToReserve makes appends leave more bytes free, until a negative call takes them back.
func (b *Broker) AddToReserve(bytes int64) { b.jobReserve.added.Add(bytes) }

// AllowReserve gives appends to the topic the same share of the reserve as processors have, until the broker closes. It is for the dead
// letters of a forwarder, which must also write to finish its input.
func (t *Topic) AllowReserve() { t.mayUseReserve.Store(true) }

// freesInput reports whether a batch is in the transaction of a processor that reads a topic with DeleteFinished, which is not empty.
func (b *Broker) freesInput(bt batch.Batch) bool {
	if !b.makesRoom() || !bt.Transactional() {
		return false
	}
	id := b.Transactions.coordinator.Owner(txn.Producer{ID: bt.ProducerID(), Epoch: bt.ProducerEpoch()})
	name, isProcessor := strings.CutPrefix(id, kafka.StateTopicPrefix)
	if !isProcessor {
		return false
	}
	name, _, _ = strings.Cut(name, kafka.ShardMark)
	group, err := b.groups.Describe(name)
	if err != nil {
		return false
	}
	for topic := range subscribedTopics(group) {
		if t, err := b.Catalog.Topic(topic); err == nil && t.DeletesFinished() && slices.ContainsFunc(t.UsedPartitions(), mayHaveRecords) {
			return true
		}
	}
	return false
}

// isState reports whether a partition holds the state of a processor, for which the broker makes room.
func (p *Partition) isState() bool {
	return p.b.makesRoom() && strings.HasPrefix(p.tp.Topic, kafka.StateTopicPrefix)
}

// deletesState reports whether a batch is in a processor's transaction that mostly deletes keys. Tombstones alone do not show that,
// since the transaction may also have output, for which there is no room.
func (p *Partition) deletesState(bt batch.Batch) bool {
	if !p.isState() {
		return false
	}
	plain, err := new(batch.Decompressor).Decompress(bt, new([]byte), log.MaxDecompressed)
	if err != nil {
		return false
	}
	isMark := func(h kafka.Header) bool { return h.Key == kafka.HeaderDeletes }
	var first batch.Record
	records := plain.Iter()
	return records.Next(&first) && slices.ContainsFunc(first.AppendHeaders(nil), isMark)
}

func (p *Partition) isStateOnFullDisk() bool {
	return p.isState() && !p.b.hasSpace(p.refusedBytes.Load())
}

// noteDeletion notes an appended batch if it deletes state on a full disk. A small one may have fitted without the reserve.
func (p *Partition) noteDeletion(bt batch.Batch, a log.Appended) {
	if p.isStateOnFullDisk() && p.deletesState(bt) {
		p.clean.deletedTo.Store(a.Last + 1)
	}
}

// mustFreeDeletions reports whether a state should be compacted however little is dirty, so that deleted keys free a full disk.
func (f *LogHandle) mustFreeDeletions() bool {
	p := f.p
	p.clean.deletedTo.CompareAndSwap(0, f.EndOffset()) // the last engine may have left a deletion
	if !p.isStateOnFullDisk() {
		return false
	}
	cleaned, err := p.CleanerPoint()
	return err == nil && cleaned < p.clean.deletedTo.Load()
}

// mayHaveRecords opens no log.
func mayHaveRecords(p *Partition) bool {
	f := p.handle.Load()
	return f == nil || f.l.StartOffset() < f.l.EndOffset()
}

// On a small disk, the newest segments of a state topic together have at most a quarter of the default reserve, but none is
// lowered below leastStateSegment.
const (
	stateSegmentsPerDisk = 80
	leastStateSegment    = 256 << 10
)

// fitStateSegment lowers the segment size of a processor's state topic on a small disk. Compaction leaves out the newest segment, whose
// old values must not use up the reserve.
func (b *Broker) fitStateSegment(t *Topic, bytes int64) int64 {
	if b.o.MinFree <= 0 || !strings.HasPrefix(t.Name(), kafka.StateTopicPrefix) {
		return bytes
	}
	_, total, err := b.o.FS.Free(b.o.Dir)
	if err != nil {
		return bytes
	}
	shards := int64(max(t.PartitionCount(), 1))
	return min(bytes, max(total/stateSegmentsPerDisk/shards, leastStateSegment))
}
