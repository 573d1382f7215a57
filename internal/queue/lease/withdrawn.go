package lease

import (
	"slices"

	"github.com/runnelmq/runnel/internal/queue/rules"
	"github.com/runnelmq/runnel/internal/storage/jobtable"
)

// A job that is cancelled or replaced gives up its id at once, and keeps its lease until its handler returns. The id no longer leads to
// it, so the set finds such jobs by their ids itself.

// trackWithdrawal keeps Set.withdrawn in step with the lease and its job.
func (l *Lease) trackWithdrawal() {
	if l.id == "" || !l.job.Is(jobtable.Cancelled) {
		return
	}
	leases := slices.DeleteFunc(l.set.withdrawn[l.id], func(other *Lease) bool { return other == l })
	if !l.ended {
		leases = append(leases, l)
	}
	l.set.withdrawn[l.id] = leases
	if len(leases) == 0 {
		delete(l.set.withdrawn, l.id)
	}
}

// HasReplaced reports whether a job with this id has been replaced, and is still in work.
func (s *Set) HasReplaced(id string) bool {
	if !s.hasResumedAll { // the lease may be one of the last process, in a partition that no round has reached yet
		s.hasResumedAll = true
		for _, t := range s.queue.Topics {
			s.resumeLeasesOf(t)
		}
	}
	return slices.ContainsFunc(s.withdrawn[id], func(l *Lease) bool { return l.job.Is(jobtable.Replaced) })
}

// WithdrawnAt returns when the last job of an id was cancelled or replaced that is still in work.
func (s *Set) WithdrawnAt(id string) (at int64, found bool) {
	for _, l := range s.withdrawn[id] {
		if !found || l.job.Time > at {
			at = l.job.Time
		}
		found = true
	}
	return at, found
}

// wakeReplacement ends the pause of the job that waits for a replaced job of its id. After an error, the pause ends by its timer.
func (s *Set) wakeReplacement(id string) {
	next, _ := s.ids.OpenHolder(id)
	if next.Job.State == jobtable.Retrying && !next.Job.Is(jobtable.Started|jobtable.Unreadable) {
		_, _ = next.Partition.Apply(next.Job, next.Job, rules.Event{Kind: rules.Unpostponed})
	}
}
