package ids

import (
	"errors"
	"math"
	"slices"

	"github.com/runnelmq/runnel/internal/base/sabotage"
	"github.com/runnelmq/runnel/internal/queue/identity"
	"github.com/runnelmq/runnel/internal/queue/ledger"
	"github.com/runnelmq/runnel/internal/queue/rules"
	"github.com/runnelmq/runnel/internal/storage/jobtable"
)

// The versions of an id stay until they are dismissed, but only the last version of a kind may be revived.

// ErrUnfinished says that a record cannot be classified in one step. The caller has to try again, which continues the work.
var ErrUnfinished = errors.New("the dead jobs of the id are not all superseded yet")

// superseding is the work of superseding the versions of an id for one record.
type superseding struct {
	walk
	offset int64 // of the record
	// newest has the highest version of each partition that has been superseded. At the end it is marked, so that the next walk stops
	// there.
	newest []ledger.Key
}

// coversEarlier reports whether a replacement has superseded a version, and all earlier ones of its kind in the partition.
func (v *version) coversEarlier() bool {
	return v.job.Is(jobtable.Superseded) && v.job.Is(jobtable.Replaces)
}

func (v *version) supersede(coversEarlier bool) error {
	if sabotage.On(sabotage.OldVersionWins) {
		return nil
	}
	_, err := v.partition.Apply(v.job, v.job, rules.Event{Kind: rules.Superseded, CoversEarlier: coversEarlier})
	return err
}

// supersedeDead supersedes the dead jobs of an id and its kinds, because the queue has just read a record that replaces them. It leaves
// out the dead jobs at later offsets of the same partition. Errors: also ErrUnfinished.
func (r *Registry) supersedeDead(p *ledger.Partition, replacement *jobtable.Job, kinds identity.Kinds) error {
	own := r.of(p)
	s := own.superseding
	own.superseding = nil
	isContinued := s != nil && s.offset == replacement.Offset && s.id == replacement.ID
	if !isContinued {
		s = &superseding{walk: newWalk(p.Queue, replacement.ID), offset: replacement.Offset}
	}
	for range p.Queue.Limits.Chunk {
		v, ok, err := s.next()
		if err == nil && ok {
			err = s.visit(p, v.key(), kinds)
		}
		if err != nil {
			return err
		}
		if !ok {
			return s.finish(p, kinds, isContinued)
		}
	}
	own.superseding = s
	return ErrUnfinished
}

// visit supersedes the job at a place, if the record in p replaces it.
func (s *superseding) visit(p *ledger.Partition, at ledger.Key, kinds identity.Kinds) error {
	p.Queue.Spend(ledger.RecordCost)
	if err := at.Partition.Attach(); err != nil {
		return err
	}
	v, ok, err := versionAt(at, s.id) // attaching may have ended the job
	switch {
	case !ok || (at.Partition == p && at.Offset > s.offset) || (len(kinds) > 0 && kinds.Differs(KindsAt(at))):
		return err
	case v.coversEarlier():
		s.skipPartition()
		return nil
	}
	isDead, err := v.giveWay()
	if isDead && !slices.ContainsFunc(s.newest, func(other ledger.Key) bool { return other.Partition == at.Partition }) {
		s.newest = append(s.newest, at)
	}
	return err
}

// finish marks the newest versions. If the walk has taken several steps, a job may have died behind it.
func (s *superseding) finish(p *ledger.Partition, kinds identity.Kinds, isContinued bool) (err error) {
	var recent []ledger.Key
	if isContinued {
		recent, err = RecentDead(p.Queue, s.id)
	}
	for _, at := range recent {
		if err == nil {
			err = s.visit(p, at, kinds)
		}
	}
	for _, at := range s.newest {
		if err != nil || at.Partition.IsDeleted {
			continue
		}
		var v version
		var ok bool
		if v, ok, err = versionAt(at, s.id); ok {
			err = v.supersede(true)
		}
	}
	return err
}

// giveWay marks a dead job as superseded, and reports whether it is still dead. If the job has undos or descendants, giveWay finishes it
// as replaced instead, since its tree has to be cancelled and undone before the replacement, or never.
func (v *version) giveWay() (isDead bool, _ error) {
	if v.job.Is(jobtable.Superseded) {
		return true, nil
	}
	if v.job.Is(jobtable.HasNotes) {
		totals, err := v.partition.Table.NoteTotals(v.job.Offset)
		if err == nil && totals.HasUndosOrDescendants() {
			_, err = v.partition.Apply(v.job, v.job, rules.Event{Kind: rules.Replaced})
			return false, err
		}
		if err != nil {
			return false, err
		}
	}
	return true, v.supersede(false)
}

// revivable returns the versions that are not superseded, in their order, with their partitions attached. It keeps its argument.
func revivable(versions []version) ([]version, error) {
	for _, v := range versions {
		if !v.partition.IsAttached {
			if err := v.partition.Attach(); err != nil {
				return nil, err
			}
			return revivable(reread(versions))
		}
	}
	return slices.DeleteFunc(versions, func(v version) bool { return v.job.Is(jobtable.Superseded) }), nil
}

// reread leaves out the versions that are not dead any more, or cannot be read.
func reread(versions []version) []version {
	return slices.DeleteFunc(versions, func(v version) bool {
		_, ok, _ := versionAt(v.key(), v.job.ID)
		return !ok
	})
}

// SupersedeEarlierVersions marks the dead jobs of an id and a kind that must not be revived. Call it before reviving the job at a place.
// Of the versions that selects accepts, only the last may be revived. selects is nil if the call is for this job alone. A version that
// is older than a dead replacement may not be revived either, and a stored one may lack its mark. The result lists the selected versions
// that give way to a later selected version, the newest first.
func SupersedeEarlierVersions(
	p *ledger.Partition, job *jobtable.Job, selects func(*ledger.Partition, jobtable.Job) bool,
) (earlier []ledger.Key, _ error) {
	if job.Is(jobtable.Superseded) {
		return nil, nil
	}
	limit := math.MaxInt
	if selects == nil {
		limit = recentVersions
	}
	versions, err := lastVersions(p.Queue, job.ID, limit)
	if err == nil {
		versions, err = withVersion(versions, p.Key(job.Offset), job.ID)
	}
	if err == nil {
		versions, err = revivable(versions)
	}
	if err != nil || len(versions) < 2 {
		return nil, err
	}
	if kinds := KindsAt(p.Key(job.Offset)); kinds != nil {
		versions = slices.DeleteFunc(versions, func(v version) bool { return kinds.Differs(KindsAt(v.key())) })
	}
	sortVersions(versions)

	hasLaterReplacement, hasLaterSelected := false, false
	for _, v := range slices.Backward(versions) {
		isSelected := selects != nil && selects(v.partition, v.job)
		if hasLaterReplacement || (hasLaterSelected && isSelected) {
			if err := v.supersede(false); err != nil {
				return nil, err
			}
		}
		if hasLaterSelected && isSelected {
			earlier = append(earlier, v.key())
		}
		hasLaterReplacement = hasLaterReplacement || v.job.Is(jobtable.Replaces)
		hasLaterSelected = hasLaterSelected || isSelected
	}
	return earlier, nil
}
