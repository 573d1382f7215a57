package ids

import (
	"cmp"
	"slices"

	"github.com/runnelmq/runnel/internal/base/sabotage"
	"github.com/runnelmq/runnel/internal/queue/ledger"
	"github.com/runnelmq/runnel/internal/queue/rules"
	"github.com/runnelmq/runnel/internal/storage/jobtable"
)

// A dead job frees its id, so an id can have many dead jobs, which are called its versions. They stay until they are dismissed, but only
// the last version may be revived.

// version is a dead job with an id.
type version struct {
	partition *ledger.Partition
	job       jobtable.Job
}

// versionsOf returns the dead jobs of an id that are not known to be superseded, the oldest first.
func versionsOf(q *ledger.Queue, id string) (versions []version, err error) {
	q.LoadAllTables()
	for _, name := range q.Settings.Topics {
		if t := q.Topics[name]; t != nil && slices.ContainsFunc(t.Partitions, (*ledger.Partition).HasDead) {
			if versions, err = appendVersions(t, versions, id); err != nil {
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

// appendVersions appends the versions of an id in one topic. Within a partition, the newest comes first.
func appendVersions(t *ledger.Topic, versions []version, id string) ([]version, error) {
	locations, err := t.Jobs.DeadWithID(id)
	if err != nil {
		return nil, err
	}
	settled := int32(-1) // a replacement has superseded all earlier versions in this partition
	for _, at := range slices.Backward(locations) {
		if at.Partition == settled || int(at.Partition) >= len(t.Partitions) {
			continue
		}
		p := t.Partitions[at.Partition]
		if err := p.Attach(); err != nil {
			return nil, err
		}
		job, err := p.Table.GetSingle(at.Offset)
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
	_, err := v.partition.Apply(v.job, v.job, rules.Event{Kind: rules.Superseded})
	return err
}

// supersedeDead supersedes the dead jobs of an id, because the queue has just read a record that replaces them. It leaves out the dead
// jobs at later offsets of the same partition.
func supersedeDead(p *ledger.Partition, replacement *jobtable.Job) error {
	versions, err := versionsOf(p.Queue, replacement.ID)
	for _, v := range versions {
		if err == nil && (v.partition != p || v.job.Offset < replacement.Offset) {
			err = v.giveWay()
		}
	}
	return err
}

// giveWay marks a dead job as superseded. If the job has undos or descendants, giveWay finishes it as replaced instead, since its tree
// has to be cancelled and undone before the replacement, or never.
func (v *version) giveWay() error {
	if !v.job.Is(jobtable.HasNotes) {
		return v.supersede()
	}
	totals, err := v.partition.Table.NoteTotals(v.job.Offset)
	switch {
	case err != nil:
		return err
	case !totals.HasUndosOrDescendants():
		return v.supersede()
	}
	_, err = v.partition.Apply(v.job, v.job, rules.Event{Kind: rules.Replaced})
	return err
}

// SupersedeEarlierVersions marks the dead jobs of an id that must not be revived. Call it before reviving job. Of the versions that
// selects accepts, only the last may be revived. A version that is older than a dead replacement may not be revived either, and a stored
// one may lack its mark. The result lists the selected versions that give way to a later selected version, the newest first.
func SupersedeEarlierVersions(
	q *ledger.Queue, job *jobtable.Job, selects func(*ledger.Partition, jobtable.Job) bool,
) (earlier []ledger.Key, _ error) {
	if job.Is(jobtable.Superseded) {
		return nil, nil
	}
	versions, err := versionsOf(q, job.ID)
	if err != nil || len(versions) < 2 {
		return nil, err
	}

	hasLaterReplacement, hasLaterSelected := false, false
	for _, v := range slices.Backward(versions) {
		isSelected := selects(v.partition, v.job)
		if hasLaterReplacement || (hasLaterSelected && isSelected) {
			if err := v.supersede(); err != nil {
				return nil, err
			}
		}
		if hasLaterSelected && isSelected {
			earlier = append(earlier, v.partition.Key(v.job.Offset))
		}
		hasLaterReplacement = hasLaterReplacement || v.job.Is(jobtable.Replaces)
		hasLaterSelected = hasLaterSelected || isSelected
	}
	return earlier, nil
}

// DeadJobsOf returns where the dead jobs of an id are, with their tables loaded. It opens no log.
func DeadJobsOf(q *ledger.Queue, id string) (dead []ledger.Key, _ error) {
	for _, t := range q.Topics {
		if t.Jobs == nil {
			continue
		}
		locations, err := t.Jobs.DeadWithID(id)
		if err != nil {
			return nil, err
		}
		for _, at := range locations {
			if int(at.Partition) >= len(t.Partitions) {
				continue
			}
			p := t.Partitions[at.Partition]
			if err := p.Load(); err != nil {
				return nil, err
			}
			dead = append(dead, p.Key(at.Offset))
		}
	}
	return dead, nil
}
