package queue

import (
	"cmp"
	"slices"

	"github.com/runnelmq/runnel/internal/jobtable"
	"github.com/runnelmq/runnel/internal/sabotage"
)

// A dead job frees its id, so an id can have many dead jobs: its versions. They stay until they are dismissed, but only the last
// may come back.

// version is a dead job with an id.
type version struct {
	partition *partition
	job       jobtable.Job
}

// versionsOf returns the dead jobs of an id that are not known to be superseded, the oldest first.
func (q *Queue) versionsOf(id string) (versions []version, err error) {
	q.loadAllTables()
	for _, name := range q.settings.Topics {
		if t := q.topics[name]; t != nil && slices.ContainsFunc(t.partitions, (*partition).hasDead) {
			if versions, err = t.appendVersions(versions, id); err != nil {
				return nil, err
			}
		}
	}

	slices.Reverse(versions)
	if slices.ContainsFunc(versions, func(v version) bool { return v.partition != versions[0].partition }) {
		slices.SortStableFunc(versions, func(a, b version) int { return cmp.Compare(a.job.Time, b.job.Time) })
	}
	return versions, nil
}

func (p *partition) hasDead() bool {
	return p.table != nil && p.copiesOwed()+p.table.Spans(jobtable.Dead.Index()) > 0
}

// appendVersions appends those of a topic, the newest of a partition first.
func (t *topic) appendVersions(versions []version, id string) ([]version, error) {
	locations, err := t.jobs.DeadWithID(id)
	if err != nil {
		return nil, err
	}
	settled := int32(-1) // a replacement has superseded all earlier versions in this partition
	for _, at := range slices.Backward(locations) {
		if at.Partition == settled || int(at.Partition) >= len(t.partitions) {
			continue
		}
		p := t.partitions[at.Partition]
		if err := p.attach(); err != nil {
			return nil, err
		}
		job, err := p.table.GetSingle(at.Offset)
		switch {
		case err != nil:
			return nil, err
		case !job.State.IsDead() || job.ID != id:
		case !job.Is(jobtable.Superseded):
			versions = append(versions, version{p, job})
		case job.Is(jobtable.Replaces):
			settled = at.Partition
		}
	}
	return versions, nil
}

func (v *version) supersede() error {
	if sabotage.On(sabotage.OldVersionWins) {
		return nil
	}
	_, err := v.partition.apply(v.job, v.job, event{kind: superseded})
	return err
}

// supersedeDead follows the reading of a record that replaces the jobs of its id.
func (p *partition) supersedeDead(replacement *jobtable.Job) error {
	versions, err := p.queue.versionsOf(replacement.ID)
	for _, v := range versions {
		if err == nil && (v.partition != p || v.job.Offset < replacement.Offset) {
			err = v.supersede()
		}
	}
	return err
}

// supersedeEarlierVersions precedes the return of a dead job with an id. Of the versions that the call selects, only the last may
// come back. Nor may one that a dead replacement follows, which 9c9eeab6 has not marked.
func (r *revival) supersedeEarlierVersions(job *jobtable.Job) error {
	if job.Is(jobtable.Superseded) {
		return nil
	}
	versions, err := r.queue.versionsOf(job.ID)
	if err != nil || len(versions) < 2 {
		return err
	}

	hasLaterReplacement, hasLaterSelected := false, false
	for _, v := range slices.Backward(versions) {
		isSelected := r.selects(v.partition, v.job)
		if hasLaterReplacement || hasLaterSelected && isSelected {
			if err := v.supersede(); err != nil {
				return err
			}
		}
		hasLaterReplacement = hasLaterReplacement || v.job.Is(jobtable.Replaces)
		hasLaterSelected = hasLaterSelected || isSelected
	}
	return nil
}
