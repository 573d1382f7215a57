package history

import (
	"cmp"
	"context"
	"math"
	"slices"

	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/queue/ledger"
	"github.com/runnelmq/runnel/internal/storage/jobtable"
	"github.com/runnelmq/runnel/internal/storage/meta"
)

// All is the histories of all queues of an engine, for a host that is short of room. Only one may be used at a time.
type All struct {
	store     *meta.Store
	histories []*History
	parts     []part // by age, the oldest first
	chunks    int64

	// StoreBytes is about what they take in the store.
	StoreBytes int64
}

// part is the history of one partition.
type part struct {
	history   *History
	partition *ledger.Partition
	oldest    int64 // when its first job has ended
}

// Survey returns the histories as far as they can be read now.
func Survey(store *meta.Store, histories []*History) *All {
	all := &All{store: store, histories: histories}
	for _, h := range histories {
		if h.queue.Lock() != nil {
			continue
		}
		for _, p := range h.partitions() {
			chunks := p.Table.Spans(jobtable.History)
			all.chunks += chunks + 1 // one may still be open
			all.StoreBytes += chunks * bytesPerEnd
			for _, keys := range p.Table.HistoryKeys(ledger.Never) {
				all.StoreBytes += store.DiskUsage(keys)
			}
			all.add(h, p)
		}
		h.queue.UnlockAndSave()
	}
	return all
}

// add inserts a partition into all.parts by the age of its history, unless the history is empty. The lock of its queue is held.
func (all *All) add(h *History, p *ledger.Partition) {
	oldest, ok, _ := p.Table.OldestInHistory()
	if !ok {
		return
	}
	i, _ := slices.BinarySearchFunc(all.parts, oldest, func(other part, at int64) int { return cmp.Compare(other.oldest, at) })
	all.parts = slices.Insert(all.parts, i, part{h, p, oldest})
}

// Partitions returns the partitions whose records the histories keep.
func (all *All) Partitions() map[kafka.TopicPartition]bool {
	partitions := map[kafka.TopicPartition]bool{}
	for _, part := range all.parts {
		partitions[part.partition.TP] = true
	}
	return partitions
}

const (
	// leastShare is the least part of the history that one step drops.
	leastShare = 0.01
	// stepGrowth makes up for a share that is too low, and for room that comes only by whole segments.
	stepGrowth = 1.25
)

// Shed drops the oldest jobs in steps, until there is enough room or no history. It calls reclaim before and after each step. reclaim
// frees what the queues no longer need, and estimates the share of the whole history that still has to be dropped. A share of 0 or less
// ends Shed.
func (all *All) Shed(ctx context.Context, reclaim func() (share float64, err error)) error {
	for factor := 1.0; ; factor *= stepGrowth {
		share, err := reclaim()
		if share <= 0 || err != nil || len(all.parts) == 0 {
			return err
		}
		share = min(max(share, leastShare)*factor, 1)
		if err := all.dropOldest(ctx, int64(math.Ceil(share*float64(all.chunks)))); err != nil {
			return err
		}
	}
}

// dropOldest durably drops the given number of chunks, the oldest first.
func (all *All) dropOldest(ctx context.Context, chunks int64) error {
	changed := map[*ledger.Partition]*History{}
	for chunks > 0 && len(all.parts) > 0 {
		h, p := all.parts[0].history, all.parts[0].partition
		all.parts = all.parts[1:]
		if h.queue.Lock() != nil {
			continue // the queue has been deleted
		}
		chunks -= all.dropFrom(h, p, chunks)
		changed[p] = h
		if err := cmp.Or(h.queue.UnlockAndFlushIfFull(ctx, p.Topic), kafka.ContextError(ctx)); err != nil {
			return err
		}
	}

	// Only a checkpoint deletes keys.
	queues := map[*ledger.Queue]bool{}
	for p, h := range changed {
		q := h.queue
		if q.Lock() != nil {
			continue
		}
		if !p.IsDeleted && p.Topic.Jobs != nil && p.Topic.Jobs.RequestCheckpoint() {
			q.MarkUnsaved(p.Topic)
		}
		h.reportShed(0)
		q.Unlock()
		queues[q] = true
	}
	for q := range queues {
		if err := q.Flush(ctx); err != nil {
			return kafka.Certain(err)
		}
	}
	return nil
}

// dropFrom drops up to limit chunks of a partition, as long as no other has older ones. The lock of its queue is held.
func (all *All) dropFrom(h *History, p *ledger.Partition, limit int64) (dropped int64) {
	q := p.Queue
	if p.IsDeleted || !p.IsUsable() {
		return 0
	}
	for dropped < limit && (dropped == 0 || q.HasBudget()) {
		oldest, ok, _ := p.Table.OldestInHistory()
		if !ok || (len(all.parts) > 0 && oldest > all.parts[0].oldest) {
			break
		}
		gone, err := forgetOldest(p)
		for hasTimeline := err == nil; hasTimeline; {
			if hasTimeline, err = ForgetTimeline(p); hasTimeline {
				gone.Bytes += bytesPerTimeline
			}
		}
		if err != nil {
			p.FailTable(err)
			return dropped
		}
		dropped++
		h.of(p).shedBytes += gone.Bytes
		h.of(p).shedUntil = oldest
		if q.IsInHistory(oldest) {
			h.unreported += gone.Jobs
		}
	}
	all.add(h, p)
	return dropped
}

// Compact compacts the store to free the space of the history that has been shed. It does nothing if fewer than least bytes have been
// shed.
func (all *All) Compact(least int64) error {
	var ranges []jobtable.KeyRange
	var bytes int64
	all.forEachShed(func(p *ledger.Partition, shed *Partition) {
		ranges = append(ranges, p.Table.HistoryKeys(shed.shedUntil)...)
		bytes += shed.shedBytes
	})
	if bytes < least {
		return nil
	}
	for _, keys := range ranges {
		if hadRoom, err := all.store.Compact(keys); !hadRoom || err != nil {
			return err
		}
	}
	all.forEachShed(func(_ *ledger.Partition, shed *Partition) { *shed = Partition{} })
	return nil
}

// forEachShed calls fn, with the queue locked, for each partition from which history has been shed.
func (all *All) forEachShed(fn func(*ledger.Partition, *Partition)) {
	for _, h := range all.histories {
		h.queue.Mu.Lock()
		for _, p := range h.queue.Partitions() {
			if shed := h.of(p); shed.shedBytes > 0 && p.Table != nil {
				fn(p, shed)
			}
		}
		h.queue.Mu.Unlock()
	}
}
