package ids

import (
	"slices"

	"github.com/runnelmq/runnel/internal/queue/ledger"
	"github.com/runnelmq/runnel/internal/storage/jobtable"
)

// Holder is a job that has an id, and where it is.
type Holder struct {
	Partition *ledger.Partition // nil: there is none
	Job       jobtable.Job
}

// OpenHolder returns the open job with an id, as far as the queue has read.
func (r *Registry) OpenHolder(id string) (Holder, error) {
	for owner, err := range r.ownersOf(id) {
		if err != nil {
			return Holder{}, err
		}
		if !owner.IsOpen() {
			continue
		}
		if job, err := owner.partition.Table.GetSingle(owner.Offset); err != nil {
			return Holder{}, err
		} else if job.IsOpen() && job.ID == id {
			return Holder{owner.partition, job}, nil
		}
	}
	return Holder{}, nil
}

// DeadHolder returns the last dead job with an id that can still be revived.
func (r *Registry) DeadHolder(id string) (Holder, error) {
	versions, err := lastVersions(r.queue, id, recentVersions)
	if err == nil {
		versions, err = revivable(versions)
	}
	for _, v := range slices.Backward(versions) {
		if !r.queue.HasExpired(&v.job) {
			return Holder{v.partition, v.job}, nil
		}
	}
	return Holder{}, err
}

// HasSuccessor reports whether an unread record is known to take an id.
func (r *Registry) HasSuccessor(id string) bool {
	r.LoadSuccessors()
	return r.HasLoadedSuccessor(id)
}

// HasLoadedSuccessor is HasSuccessor without opening a log, so it may be called in the middle of any change.
func (r *Registry) HasLoadedSuccessor(id string) bool { return r.lines.Has(id) }

// HasNextHolder reports whether another job has, or is about to get, the id of a job that has just ended. With orDead, a dead job counts
// too. It opens no log, so it may be called in the middle of any change.
func (r *Registry) HasNextHolder(id string, orDead bool) (bool, error) {
	if r.lines.Has(id) {
		return true, nil
	}
	t, err := r.queue.FindTopic(func(t *jobtable.Topic) (bool, error) {
		if owner, found, err := t.Owner(id); (found && owner.IsOpen()) || !orDead || err != nil {
			return found && owner.IsOpen(), err
		}
		dead, err := t.DeadBefore(id, jobtable.AfterAll, 1)
		return len(dead) > 0, err
	})
	return t != nil, err
}
