package keys

import (
	"maps"
	"slices"

	"github.com/runnelmq/runnel/internal/queue/ledger"
	"github.com/runnelmq/runnel/internal/queue/rules"
	"github.com/runnelmq/runnel/internal/storage/jobtable"
)

// Tally counts the open jobs of each key in all partitions of a queue, for MaxOpenJobsPerKey. It stores nothing: it goes once through
// the tables when a producer first needs it, and then follows their changes. Only a key with open jobs takes memory. The zero value
// has counted nothing.
type Tally struct {
	limit   int64
	counted map[*ledger.Partition]int64 // the offset below which a partition's jobs are in the counts

	// The counts by the hash of the key. A key is in one of the maps, so that the few that are near the limit are quick to list.
	crowded map[int64]int64 // above AmpleUpTo
	others  map[int64]int64
	peak    int // of the number of keys, since the maps were made

	// The last result of CountUncommitted, and its records.
	uncommitted   map[int64]int64
	uncommittedIn []recordRange
}

// Reset forgets all counts. Call it when jobs have left a table without an event.
func (t *Tally) Reset() { *t = Tally{limit: t.limit} }

// SetLimit says what MaxOpenJobsPerKey is now.
func (t *Tally) SetLimit(limit int64) {
	if limit != t.limit {
		*t = Tally{limit: limit}
	}
}

// AmpleUpTo returns the number of open jobs up to which a key is not crowded.
func (t *Tally) AmpleUpTo() int64 { return t.limit / 2 }

// Crowded returns the open jobs of the keys that have more than AmpleUpTo. The map must not be changed or kept.
func (t *Tally) Crowded() map[int64]int64 { return t.crowded }

// Open returns the number of a key's open jobs.
func (t *Tally) Open(key int64) int64 { return t.crowded[key] + t.others[key] }

// Complete counts the jobs of a usable partition that are not counted yet, and reports whether the budget ran out first.
func (t *Tally) Complete(p *ledger.Partition) (more bool, _ error) {
	if t.counted == nil {
		t.counted = map[*ledger.Partition]int64{}
		t.crowded = map[int64]int64{}
		t.others = map[int64]int64{}
	}
	for t.counted[p] != ledger.Never {
		if !p.Queue.HasBudget() {
			return true, nil
		}
		from := t.counted[p]
		spans, err := p.Table.Scan(jobtable.ByOffset, jobtable.Entry{Offset: from}, p.Queue.Limits.Chunk)
		if err != nil {
			return false, err
		}
		t.counted[p] = ledger.Never
		for _, span := range spans {
			t.add(countedKey(&span), span.End()-max(span.Offset, from))
			t.counted[p] = span.End()
		}
		p.Queue.Spend(len(spans) * lookCost)
	}
	return false, nil
}

// CountUncommitted counts the records of open transactions by their keys, which no table has. Transactions would otherwise all take the
// same room of a key. It reads no more than one step of a census, and skips what it cannot read.
//
// Each key that waits is measured by itself, so the counts are kept until the records differ. The map must not be changed or kept.
func (t *Tally) CountUncommitted(q *ledger.Queue, partitions []*ledger.Partition) map[int64]int64 {
	var ranges []recordRange
	for _, p := range partitions {
		spans, _ := p.Table.Scan(jobtable.Uncommitted.Index(), jobtable.Start, stepBudget/lookCost)
		for _, span := range spans {
			ranges = append(ranges, recordRange{p, span.Offset, span.End()})
		}
	}
	if slices.Equal(ranges, t.uncommittedIn) {
		return t.uncommitted
	}

	counts := map[int64]int64{}
	q.SetBudget(stepBudget)
	for _, r := range ranges {
		_, _ = visitKeys(r.partition, r.from, r.to, func(key, _ int64) { counts[key]++ })
	}
	delete(counts, 0)
	t.uncommitted = counts
	t.uncommittedIn = ranges
	return counts
}

// recordRange is the offsets [from, to) of a partition.
type recordRange struct {
	partition *ledger.Partition
	from, to  int64
}

// lookCost is what it costs of a budget to read the key of a span or a record.
const lookCost = ledger.JobCost / 16

// AfterChange follows a change of jobs that had the status of old. It returns the key that has fewer open jobs now, or 0.
func (t *Tally) AfterChange(p *ledger.Partition, old, job *jobtable.Job) (relieved int64) {
	if t.counted == nil {
		return 0
	}
	before, after := countedKey(old), countedKey(job)
	if before == after {
		return 0
	}
	jobs := max(min(job.End(), t.counted[p])-job.Offset, 0)
	t.add(before, -jobs)
	t.add(after, jobs)
	return before
}

// countedKey returns the key for which the jobs of a span count, or 0.
func countedKey(span *jobtable.Job) int64 {
	if !span.IsOpen() || rules.IsUnread(span) {
		return 0
	}
	return span.Key
}

func (t *Tally) add(key, jobs int64) {
	if key == 0 {
		return
	}
	switch open := t.Open(key) + jobs; {
	case open > t.AmpleUpTo():
		t.crowded[key] = open
		delete(t.others, key)
	case open > 0:
		t.others[key] = open
		delete(t.crowded, key)
	default:
		delete(t.crowded, key)
		delete(t.others, key)
	}

	// A map keeps the memory of its deleted entries.
	const smallPeak = 256
	keys := len(t.crowded) + len(t.others)
	t.peak = max(t.peak, keys)
	if t.peak > smallPeak && keys < t.peak/4 {
		t.crowded = maps.Collect(maps.All(t.crowded))
		t.others = maps.Collect(maps.All(t.others))
		t.peak = keys
	}
}
