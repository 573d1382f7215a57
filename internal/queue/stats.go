package queue

import (
	"cmp"
	"context"
	"slices"

	"github.com/runnelmq/runnel/internal/queue/ledger"
	"github.com/runnelmq/runnel/internal/queue/member"
	"github.com/runnelmq/runnel/internal/queue/stats"
	"github.com/runnelmq/runnel/internal/storage/meta"
)

// Stats is a queue at one moment.
type Stats struct {
	Settings   meta.Queue
	Counts     stats.Counts
	Times      stats.Times
	Kinds      map[string]stats.KindCounts // nil: no job has had one
	Members    []member.Description
	Alone      bool     // a job runs alone, or waits to
	Missing    []string // topics of members that do not exist
	Partitions []stats.Partition
}

// Stats counts the queue's jobs. If the queue has stopped, only its totals are valid. With stats.FromStore, an error may also
// say that some partitions are missing.
func (q *Queue) Stats(source stats.Source) (Stats, error) {
	if source == stats.FromLogs {
		_, _ = q.Reader.CatchUpBriefly() // a partition's error is in its figures, and count returns the queue's error
	}
	return q.count(source)
}

// StatsAfterBacklog is like Stats with stats.FromLogs, but first reads more of the backlog, so it suits counts that a user sees. It may
// take seconds; see query.Reader.CatchUp.
func (q *Queue) StatsAfterBacklog(ctx context.Context) (Stats, error) {
	_ = q.Reader.CatchUp(ctx) // what it has not read counts as ready
	return q.count(stats.FromLogs)
}

// count counts the jobs for Stats, without first reading the backlog.
func (q *Queue) count(source stats.Source) (s Stats, err error) {
	s, err = q.statsOfTables(source)
	for i := range s.Partitions {
		err = cmp.Or(err, s.Partitions[i].AddFromLog(source))
	}
	if source == stats.FromLogs {
		q.ledger.Mu.Lock()
		defer q.ledger.Mu.Unlock()
		err = cmp.Or(err, q.ledger.Stopped) // the logs may have been closed before they were counted
	}
	return s, err
}

// statsOfTables is the part of Stats that holds the lock.
func (q *Queue) statsOfTables(source stats.Source) (s Stats, first error) {
	if err := q.ledger.Lock(); err != nil {
		q.ledger.Mu.Lock()
		defer q.ledger.Mu.Unlock()
		return Stats{Counts: q.totals.Counts, Times: q.totals.Times, Kinds: q.totals.Kinds()}, err
	}
	defer q.ledger.Unlock()
	if !q.ledger.IsOpen {
		q.endDueWaits()
	}
	s = Stats{
		Settings: q.ledger.Settings, Counts: q.totals.Counts, Times: q.totals.Times, Kinds: q.totals.Kinds(),
		Members: q.members.Describe(), Alone: q.poison.IsExclusive(),
	}

	overruns := q.leases.Overruns()
	for _, name := range q.ledger.Settings.Topics {
		t := q.ledger.Topics[name]
		demand := q.members.DemandFor(t)
		if demand.Members > 0 && len(t.Partitions) == 0 {
			s.Missing = append(s.Missing, name)
		}
		partitions := t.Partitions
		if source == stats.FromStore {
			partitions = q.ledger.UsedPartitions(t)
		}
		s.Partitions = slices.Grow(s.Partitions, len(partitions))
		for _, p := range partitions {
			d, err := own(p).stats(source)
			if err != nil && source == stats.FromStore {
				first = cmp.Or(first, err)
				continue
			}
			d.Members = demand.Members
			d.Requests = demand.Requests
			d.Paced = demand.Paced
			d.Overruns = overruns[p]
			s.Partitions = append(s.Partitions, d)
		}
	}
	return s, first
}

// stats returns the figures of stats.Read, completed with what the other parts know.
func (p *partition) stats(source stats.Source) (stats.Partition, error) {
	d, err := stats.Read(p.Partition, source, p.parts.holdEnds)
	d.Regrouping = d.HasTable() && !p.parts.grouping.IsCurrent()
	if d.HasTable() && source == stats.FromLogs {
		d.BusyKinds, d.MissingKinds = p.queue.kinds.Awaited(p.Partition)
	}
	d.Err = cmp.Or(p.blockingError(), err, p.Queue.StoreFailure.Err)
	if d.CopiesOwed > 0 {
		d.CopyErr = p.queue.copier.Err(p.Partition)
	}
	return d, err
}

// endDueWaits releases the jobs that are due and removes the expired dead jobs, as timers would in an open queue. It covers only the
// partitions that are in memory, and reads no log. If the budget runs out, later rounds do the rest.
func (q *Queue) endDueWaits() {
	waits := [...]task{q.releaseScheduled, q.releaseRetry, expireDead}
	for _, p := range q.ledger.Partitions() {
		before := p.Changes
		for _, endWait := range waits {
			for worked := p.IsRecovered; worked && q.ledger.HasBudget(); {
				worked, _ = endWait(p) // the figures get the same error
			}
		}
		if p.Changes != before && !q.ledger.IsReadOnly {
			own(p).needsMaintenance()
			q.ledger.CommitWithin(ledger.CommitDelay)
		}
	}
}
