package ids

import (
	"slices"

	"github.com/runnelmq/runnel/internal/queue/ledger"
	"github.com/runnelmq/runnel/internal/queue/rules"
	"github.com/runnelmq/runnel/internal/storage/jobtable"
)

// FormerHolder is a job that has given up its id, by dying or by being cancelled.
type FormerHolder struct {
	ledger.Key
	ID   string
	Time int64 // at which it gave up the id; see EndTime
}

// precedes reports whether another job of the id, which has ended at a time, is a later one. An older job that was revived can be.
func (f *FormerHolder) precedes(other ledger.Key, ended int64) bool {
	if other.Partition != f.Partition {
		return ended >= f.Time
	}
	return other.Offset > f.Offset || (other.Offset < f.Offset && ended > f.Time)
}

// HasLaterJob reports whether the id has an open job, a later dead job, or a later success in the history. With onlyBegun, an open job
// counts only if it may have begun its work. It opens no log, so it may be called in the middle of any change.
func (f *FormerHolder) HasLaterJob(onlyBegun bool) (bool, error) {
	if f.ID == "" {
		return false, nil
	}
	f.Partition.Queue.LoadAllTables()
	if found, err := f.hasOpenJob(onlyBegun); found || err != nil {
		return found, err
	}
	if found, err := f.hasLaterDeadJob(); found || err != nil {
		return found, err
	}
	return f.hasLaterSuccess()
}

func (f *FormerHolder) hasOpenJob(onlyBegun bool) (bool, error) {
	for _, t := range f.Partition.Queue.Topics {
		if t.Jobs == nil {
			continue
		}
		owner, found, err := t.Jobs.Owner(f.ID)
		if err != nil {
			return false, err
		}
		if !found || !owner.IsOpen() || int(owner.Partition) >= len(t.Partitions) {
			continue
		}
		p := t.Partitions[owner.Partition]
		if err := p.Load(); err != nil {
			return false, err
		}
		job, err := p.Table.GetSingle(owner.Offset)
		if err != nil {
			return false, err
		}
		if job.IsOpen() && job.ID == f.ID {
			return !onlyBegun || job.Is(jobtable.Started|jobtable.HasNotes), nil // only its notes show that a revived job has run
		}
	}
	return false, nil
}

func (f *FormerHolder) hasLaterDeadJob() (bool, error) {
	versions, err := lastVersions(f.Partition.Queue, f.ID, recentVersions)
	return slices.ContainsFunc(versions, func(v version) bool { return !rules.IsOfOtherKind(&v.job) && f.precedes(v.key(), v.job.Time) }), err
}

// maxLaterEnds bounds the reads of hasLaterSuccess. An id with more ends since counts as having had a success, which is the safe answer.
const maxLaterEnds = 64

// hasLaterSuccess reads the history of the id in each partition, from the newest job back to the first that is not a later one.
func (f *FormerHolder) hasLaterSuccess() (bool, error) {
	if found, err := f.hasLaterSuccessByFacts(); found || err != nil {
		return found, err
	}
	reads := 0
	for _, p := range f.Partition.Queue.Partitions() {
		for before := (*jobtable.Ended)(nil); p.Table != nil; {
			ended, found, err := p.Table.HistoryOfID(f.ID, before)
			if err != nil {
				return false, err
			}
			isLater := f.precedes(p.Key(ended.Offset), ended.Time)
			if !found || (!isLater && ended.Time < f.Time) {
				break
			}
			if reads++; reads > maxLaterEnds || (isLater && ended.Outcome == jobtable.Succeeded) {
				return true, nil
			}
			before = &ended
		}
	}
	return false, nil
}

func (f *FormerHolder) hasLaterSuccessByFacts() (bool, error) {
	facts, err := f.Partition.Topic.Jobs.DeadFacts(f.ID)
	return facts.SucceededAt != 0 && facts.SucceededAt >= f.Time, err
}
