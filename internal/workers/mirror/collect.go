package mirror

import (
	"context"
	"errors"
	"math"
	"sort"

	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/queue"
	"github.com/runnelmq/runnel/internal/queue/query"
	"github.com/runnelmq/runnel/internal/storage/batch"
	"github.com/runnelmq/runnel/internal/storage/meta"
)

const copiesPerStep = 256

// Collect removes the copies that the queue does not need any more. It calls pace after each step that has changed the store.
func (m *Mirror) Collect(ctx context.Context, q *queue.Queue, pace func(context.Context) error) error {
	for _, p := range m.All() {
		if err := p.collect(ctx, q, pace); err != nil && !errors.Is(err, kafka.ErrUnknownTopic) {
			return err
		}
	}
	return nil
}

func (p *Partition) collect(ctx context.Context, q *queue.Queue, pace func(context.Context) error) error {
	p.mu.Lock()
	restarts := p.mu.restarts
	p.mu.Unlock()
	needed, err := q.Reader.Unfinished(p.TopicPartition)
	if err == nil {
		err = q.Flush(ctx)
	}

	for from := int64(0); err == nil && from < needed.Next; {
		b := p.store.NewBatch()
		if from, err = p.addRemovals(b, &needed, from); err != nil {
			return err
		}
		if len(b.Changes()) == 0 {
			err = ctx.Err()
		} else if err = p.commitUnlessRestarted(b, restarts); err == nil {
			err = pace(ctx)
		}
	}
	return err
}

// addRemovals looks at the next copies from an offset on, and returns the offset after them.
func (p *Partition) addRemovals(b *meta.Batch, needed *query.Unfinished, from int64) (next int64, err error) {
	isNeeded := func(r *batch.Record) bool {
		return r.Offset >= needed.Next || covers(needed.Open, r.Offset) || covers(needed.Dead, r.Offset) ||
			covers(needed.Finished, r.Offset)
	}
	copies, err := p.store.Copies(p.id, from, copiesPerStep)
	if err != nil || len(copies) == 0 {
		return needed.Next, err
	}
	var filter batch.Filter
	for _, c := range copies {
		switch rest, kept, err := filter.Apply(c, isNeeded, -1); {
		case err != nil:
			return 0, err
		case kept == 0:
			b.DeleteCopy(p.id, c.LastOffset())
		case kept < int(c.Count()):
			b.SetCopy(p.id, rest)
		}
	}
	return copies[len(copies)-1].LastOffset() + 1, nil
}

func covers(sorted []meta.Range, offset int64) bool { return firstCovered(sorted, offset) == offset }

// firstCovered returns the first offset from a given one on that is in a range, or math.MaxInt64.
func firstCovered(sorted []meta.Range, from int64) int64 {
	i := sort.Search(len(sorted), func(i int) bool { return sorted[i].To > from })
	if i == len(sorted) {
		return math.MaxInt64
	}
	return max(sorted[i].From, from)
}

// Survey finds the records that the queue needs apart from its history. The store has the ends of all other jobs when it returns.
func (m *Mirror) Survey(ctx context.Context, q *queue.Queue) (meta.NeededRecords, error) {
	byID := map[meta.PartitionID]query.Unfinished{} // all records of a missing partition are needed
	for _, p := range m.All() {
		switch unfinished, err := q.Reader.Unfinished(p.TopicPartition); {
		case err == nil:
			byID[p.id] = unfinished
		case !errors.Is(err, kafka.ErrUnknownTopic):
			return nil, err
		}
	}
	needed := func(p meta.PartitionID, from int64) int64 {
		u := byID[p]
		return min(firstCovered(u.Open, from), firstCovered(u.Dead, from), max(u.Next, from))
	}
	return needed, q.Flush(ctx)
}

// commitUnlessRestarted commits a batch of removals, unless the partition has been removed or restarted since. That keeps the
// copies of jobs that SetOffsets has brought back meanwhile.
func (p *Partition) commitUnlessRestarted(b *meta.Batch, restarts int) error {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.mu.isRemoved || p.mu.restarts != restarts {
		return kafka.ErrUnknownTopic
	}
	return b.Commit(false)
}
