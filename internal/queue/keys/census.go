package keys

import (
	"cmp"
	"maps"
	"slices"

	"github.com/runnelmq/runnel/internal/queue/ledger"
	"github.com/runnelmq/runnel/internal/queue/records"
	"github.com/runnelmq/runnel/internal/queue/rules"
	"github.com/runnelmq/runnel/internal/storage/jobtable"
)

// Census finds the keys with the most open jobs, under any settings. It goes through the jobs in steps, and reads the records of those
// whose keys the queue has not needed. Unread records count as open jobs.
//
// Its memory and its work are bounded, so its counts can be too low, but never too high. It has maxCounters counters, and when a key
// finds none, all of them lose one job (Misra and Gries). So a count lacks at most one in maxCounters of all jobs.
type Census struct {
	// Steps counts the calls of Step.
	Steps int
	// IsPartial says that the counts may be too low.
	IsPartial bool

	left     []*ledger.Partition
	at       int64 // in the first of them
	counters map[int64]Busy
}

// Busy is a key with its open jobs.
type Busy struct {
	Jobs int64
	// Newest is the last of them that the census has seen. Its record has the key.
	Newest ledger.Key
}

const (
	maxCounters = 4096
	// stepBudget takes some milliseconds. It is for 16 384 jobs or 8 MiB of records, whatever the queue's Limits say.
	stepBudget = 16384 * lookCost
	maxSteps   = 32
)

// NewCensus returns a census of some partitions.
func NewCensus(partitions []*ledger.Partition) *Census {
	return &Census{left: partitions, counters: map[int64]Busy{}}
}

// Step counts the next jobs, and reports whether another step is needed. It skips the rest of a partition that it cannot read.
func (c *Census) Step(q *ledger.Queue) (more bool) {
	c.Steps++
	q.SetBudget(stepBudget)
	for len(c.left) > 0 && q.HasBudget() {
		p := c.left[0]
		if !p.IsDeleted && p.IsUsable() {
			err := c.countNext(p)
			if err == nil && c.at < max(p.Limit, p.Table.Next()) {
				continue
			}
			c.IsPartial = c.IsPartial || err != nil
		}
		c.left = c.left[1:]
		c.at = 0
	}
	if len(c.left) > 0 && c.Steps == maxSteps {
		c.IsPartial = true
		return false
	}
	return len(c.left) > 0
}

// countNext counts the next spans of a partition, or after the last, its unread records.
func (c *Census) countNext(p *ledger.Partition) error {
	c.at = max(c.at, p.Bounds.Start)
	spans, err := p.Table.Scan(jobtable.ByOffset, jobtable.Entry{Offset: c.at}, p.Queue.Limits.Chunk)
	if err != nil {
		return err
	}
	if len(spans) == 0 {
		c.at = max(c.at, p.Table.Next())
		return c.countRecords(p, p.Limit)
	}
	for _, span := range spans {
		p.Queue.Spend(lookCost)
		c.at = max(c.at, span.Offset)
		switch {
		case !span.IsOpen() || span.Is(jobtable.Unreadable) || span.Offset >= jobtable.NoRecord:
		case span.Key == 0 || rules.IsUnread(&span):
			if err := c.countRecords(p, span.End()); err != nil || c.at < span.End() {
				return err
			}
		default:
			c.add(span.Key, span.End()-c.at, p.Key(span.End()-1))
		}
		c.at = span.End()
	}
	return nil
}

// countRecords counts the records below end, as far as the budget lasts.
func (c *Census) countRecords(p *ledger.Partition, end int64) (err error) {
	c.at, err = visitKeys(p, c.at, end, func(key, offset int64) { c.add(key, 1, p.Key(offset)) })
	return err
}

// visitKeys reads the keys of the records in [from, to), as far as the budget lasts. It returns where to continue.
func visitKeys(p *ledger.Partition, from, to int64, visit func(key, offset int64)) (int64, error) {
	var rec records.Record
	for from < to && p.Queue.HasBudget() {
		b, next, err := p.BatchAt(from)
		if err != nil {
			return from, err
		}
		if b != nil && next > to { // the next span needs it too
			p.Records.Keep(b)
		}
		for b != nil && b.Find(from, &rec.Record) && rec.Offset < to {
			p.Queue.Spend(lookCost)
			visit(Hash(rec.Key), rec.Offset)
			from = rec.Offset + 1
		}
		from = min(next, to)
	}
	return from, nil
}

func (c *Census) add(key, jobs int64, newest ledger.Key) {
	if key == 0 {
		return
	}
	c.counters[key] = Busy{c.counters[key].Jobs + jobs, newest}
	if len(c.counters) <= maxCounters {
		return
	}
	c.IsPartial = true
	least := jobs
	for _, busy := range c.counters {
		least = min(least, busy.Jobs)
	}
	for key, busy := range c.counters {
		busy.Jobs -= least
		c.counters[key] = busy
		if busy.Jobs == 0 {
			delete(c.counters, key)
		}
	}
}

// Busiest returns up to n keys that have several open jobs, the one with the most first.
func (c *Census) Busiest(n int) []Busy {
	all := slices.DeleteFunc(slices.Collect(maps.Values(c.counters)), func(b Busy) bool { return b.Jobs < 2 })
	slices.SortFunc(all, func(a, b Busy) int {
		return cmp.Or(cmp.Compare(b.Jobs, a.Jobs), a.Newest.Partition.TP.Compare(b.Newest.Partition.TP),
			cmp.Compare(a.Newest.Offset, b.Newest.Offset))
	})
	return all[:min(len(all), n)]
}
