package query

import (
	"context"

	"github.com/runnelmq/runnel/internal/queue/keys"
	"github.com/runnelmq/runnel/internal/queue/ledger"
	"github.com/runnelmq/runnel/internal/queue/records"
)

// BusyKey is a key with several open jobs.
type BusyKey struct {
	Jobs      int64
	IsAtLeast bool           // it may have more; see keys.Census
	Record    records.Record // of one of them
}

// BusiestKeys returns up to n keys with the most open jobs, in that order. steps says how often it has held the lock for some
// milliseconds.
func (r *Reader) BusiestKeys(ctx context.Context, n int) (busiest []BusyKey, steps int, _ error) {
	q := r.queue
	if err := q.LockWithin(ctx); err != nil {
		return nil, 0, err
	}
	var used []*ledger.Partition
	for _, t := range q.Topics {
		used = append(used, q.UsedPartitions(t)...)
	}
	census := keys.NewCensus(used)
	for census.Step(q) {
		q.UnlockAndSave()
		if err := q.LockWithin(ctx); err != nil {
			return nil, 0, err
		}
	}
	defer q.UnlockAndSave()

	for _, busy := range census.Busiest(n) {
		p := busy.Newest.Partition
		if p.IsDeleted || !p.IsUsable() {
			continue
		}
		if rec, ok, _, _ := p.RecordAt(busy.Newest.Offset); ok { // or the job has ended, and its record is gone
			busiest = append(busiest, BusyKey{busy.Jobs, census.IsPartial, rec})
		}
	}
	return busiest, census.Steps, nil
}
