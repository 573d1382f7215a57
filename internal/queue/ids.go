package queue

import (
	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/meta"
	"github.com/runnelmq/runnel/internal/sabotage"
)

// idOwner is a job that blocks an id.
type idOwner struct {
	meta.IDOwner
	partition *partition
}

// ownerOf returns the job that is open with an id, or was accepted with it within DedupWindow.
func (q *Queue) ownerOf(id string) (_ idOwner, found bool, err error) {
	for _, name := range q.settings.Topics {
		t := q.topics[name]
		if t == nil || len(t.partitions) == 0 {
			continue
		}
		stored, found, err := t.ids.Owner(id)
		if err != nil {
			return idOwner{}, false, err
		}
		if !found || int(stored.Partition) >= len(t.partitions) {
			continue
		}

		owner := idOwner{stored, t.partitions[stored.Partition]}
		blocks, err := q.stillBlocks(id, owner)
		if blocks || err != nil {
			return owner, blocks, err
		}
	}
	return idOwner{}, false, nil
}

// stillBlocks checks a stored owner. Its window may have passed, and its partition may have been restarted.
func (q *Queue) stillBlocks(id string, owner idOwner) (bool, error) {
	if owner.Accepted {
		return q.remembers(owner.Time), nil
	}
	p := owner.partition
	if (p.runs == nil || p.recovering) && !p.refresh() {
		return false, p.failure.err
	}
	job, err := p.book.Job(owner.Offset)
	return err == nil && job.IsOpen() && job.ID == id, err
}

// remembers reports whether an id that was accepted at that time is within DedupWindow.
func (q *Queue) remembers(accepted int64) bool {
	window := q.settings.DedupWindow
	return window > 0 && kafka.Elapsed(accepted, q.now.wall) < window
}

// isDuplicate reports whether another job blocks the id of this one. A record that is read again after a rewind is no
// duplicate of itself.
func (p *partition) isDuplicate(job *meta.Job) (bool, error) {
	if job.ID == "" {
		return false, nil
	}
	owner, found, err := p.queue.ownerOf(job.ID)
	return found && (owner.partition != p || owner.Offset != job.Offset), err
}

// rememberID keeps the id of a job that has just been accepted.
func (p *partition) rememberID(job meta.Job) {
	q := p.queue
	if job.ID != "" && q.settings.DedupWindow > 0 && !sabotage.On(sabotage.IDForgotten) {
		p.book.Remember(job, q.now.wall)
		p.needsTending()
	}
}

// forgetID removes one id whose window has passed.
func (p *partition) forgetID() (worked bool, err error) {
	first, ok, err := p.book.First(meta.Accepted)
	if !ok || p.queue.remembers(first.At) {
		return false, err
	}
	if err := p.book.Forget(first); err != nil {
		return false, err
	}
	p.markUnsaved()
	return true, nil
}
