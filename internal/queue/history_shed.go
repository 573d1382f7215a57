package queue

import (
	"cmp"
	"context"
	"math"
	"slices"

	"github.com/runnelmq/runnel/internal/jobtable"
	"github.com/runnelmq/runnel/internal/kafka"
)

// History is the histories of all queues of an engine, for a host that is short of room. Only one may be used at a time.
type History struct {
	coordinator *Coordinator
	parts       []historyPart // by age, the oldest first
	chunks      int64

	// StoreBytes is about what they take in the store.
	StoreBytes int64
}

// historyPart is the history of one partition.
type historyPart struct {
	partition *partition
	oldest    int64 // when its first job has ended
}

// shedKeys is what has given way in one table since the store last compacted it.
type shedKeys struct {
	bytes int64
	until int64 // when the last of those jobs has ended
}

// History returns the histories that can be read now, also those of queues that are not open.
func (c *Coordinator) History() *History {
	h := &History{coordinator: c}
	for _, q := range c.Queues() {
		if q.lock() != nil {
			continue
		}
		for _, p := range q.partitionsWithHistory() {
			chunks := p.table.Spans(jobtable.History)
			h.chunks += chunks + 1 // one may still be open
			h.StoreBytes += chunks*bytesPerEnd + q.store.DiskUsage(p.table.HistoryKeys(never))
			h.add(p)
		}
		q.unlockAndSave()
	}
	return h
}

func (q *Queue) partitionsWithHistory() []*partition {
	if q.settings.KeepFinished > 0 {
		q.loadAllTables()
	}
	return slices.DeleteFunc(q.partitions(), func(p *partition) bool {
		if p.table == nil {
			return true
		}
		_, ok, _ := p.table.OldestInHistory()
		return !ok
	})
}

// add gives a partition its place, unless its history is empty. The lock of its queue is held.
func (h *History) add(p *partition) {
	oldest, ok, _ := p.table.OldestInHistory()
	if !ok {
		return
	}
	i, _ := slices.BinarySearchFunc(h.parts, oldest, func(part historyPart, at int64) int { return cmp.Compare(part.oldest, at) })
	h.parts = slices.Insert(h.parts, i, historyPart{p, oldest})
}

// Partitions returns those whose records the histories keep.
func (h *History) Partitions() map[kafka.TopicPartition]bool {
	all := map[kafka.TopicPartition]bool{}
	for _, part := range h.parts {
		all[part.partition.tp] = true
	}
	return all
}

const (
	// leastShare is the least part of the history that one step drops.
	leastShare = 0.01
	// stepGrowth makes up for a share that is too low, and for room that comes only by whole segments.
	stepGrowth = 1.25
)

// Shed drops the oldest jobs in steps, until there is enough room or no history. reclaim comes before and after each step. It
// frees what the queues do not need any more, and estimates which share of the whole history still has to go; 0 or less: none.
func (h *History) Shed(ctx context.Context, reclaim func() (share float64, err error)) error {
	for factor := 1.0; ; factor *= stepGrowth {
		share, err := reclaim()
		if share <= 0 || err != nil || len(h.parts) == 0 {
			return err
		}
		share = min(max(share, leastShare)*factor, 1)
		if err := h.dropOldest(ctx, int64(math.Ceil(share*float64(h.chunks)))); err != nil {
			return err
		}
	}
}

// dropOldest durably drops so many chunks.
func (h *History) dropOldest(ctx context.Context, chunks int64) error {
	changed := map[*partition]bool{}
	for chunks > 0 && len(h.parts) > 0 {
		p := h.parts[0].partition
		h.parts = h.parts[1:]
		if p.queue.lock() != nil {
			continue // the queue has been deleted
		}
		chunks -= h.dropFrom(p, chunks)
		changed[p] = true
		if err := cmp.Or(p.queue.unlockAndBound(ctx, p.topic), kafka.ContextError(ctx)); err != nil {
			return err
		}
	}

	// Only a checkpoint deletes keys.
	queues := map[*Queue]bool{}
	for p := range changed {
		q := p.queue
		if q.lock() != nil {
			continue
		}
		if !p.deleted && p.topic.jobs != nil && p.topic.jobs.RequestCheckpoint() {
			q.markUnsaved(p.topic)
		}
		q.reportShed(0)
		q.unlock()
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
func (h *History) dropFrom(p *partition, limit int64) (dropped int64) {
	q := p.queue
	if p.deleted || !p.isUsable() {
		return 0
	}
	for dropped < limit && (dropped == 0 || q.hasBudget()) {
		oldest, ok, _ := p.table.OldestInHistory()
		if !ok || len(h.parts) > 0 && oldest > h.parts[0].oldest {
			break
		}
		gone, err := p.forgetOldest()
		if err != nil {
			p.failTable(err)
			return dropped
		}
		dropped++
		p.shed = shedKeys{p.shed.bytes + gone.Bytes, oldest}
		if q.isInHistory(oldest) {
			q.historyRoom.unreported += gone.Jobs
		}
	}
	h.add(p)
	return dropped
}

// Compact has the store give back the room of the history that has been shed, if that is at least so many bytes.
func (h *History) Compact(least int64) error {
	var ranges []jobtable.KeyRange
	var bytes int64
	h.forEachShed(func(p *partition) {
		ranges = append(ranges, p.table.HistoryKeys(p.shed.until))
		bytes += p.shed.bytes
	})
	if bytes < least {
		return nil
	}
	for _, keys := range ranges {
		if hadRoom, err := h.coordinator.options.Store.Compact(keys); !hadRoom || err != nil {
			return err
		}
	}
	h.forEachShed(func(p *partition) { p.shed = shedKeys{} })
	return nil
}

// forEachShed calls fn, with the lock of its queue, for each partition that has shedKeys.
func (h *History) forEachShed(fn func(*partition)) {
	for _, q := range h.coordinator.Queues() {
		q.mu.Lock()
		for _, p := range q.partitions() {
			if p.shed.bytes > 0 && p.table != nil {
				fn(p)
			}
		}
		q.mu.Unlock()
	}
}
