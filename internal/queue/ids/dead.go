package ids

import (
	"cmp"
	"math"
	"slices"

	"github.com/runnelmq/runnel/internal/queue/ledger"
	"github.com/runnelmq/runnel/internal/storage/jobtable"
)

// A dead job frees its id, so an id can have any number of dead jobs, which are called its versions. An event of one job must not read
// them all. It reads the recent ones, or walks back until it meets one that an earlier event has dealt with.

// recentVersions is how many versions in a partition count as recent. The highest offset and jobtable.DeadFacts would do, but a stored
// table may lack those facts.
const recentVersions = 4

// version is a dead job with an id.
type version struct {
	partition *ledger.Partition
	job       jobtable.Job
}

func (v *version) key() ledger.Key { return v.partition.Key(v.job.Offset) }

// versionAt returns the job at a place, if that is dead and has the id. It opens no log.
func versionAt(at ledger.Key, id string) (_ version, ok bool, _ error) {
	if err := at.Partition.Load(); err != nil {
		return version{}, false, err
	}
	job, err := at.Partition.Table.GetSingle(at.Offset)
	return version{at.Partition, job}, err == nil && job.State.IsDead() && job.ID == id, err
}

// sortVersions puts versions into their order: by offset if they are in one partition, and otherwise by their deaths.
func sortVersions(versions []version) {
	isSpread := slices.ContainsFunc(versions, func(v version) bool { return v.partition != versions[0].partition })
	slices.SortStableFunc(versions, func(a, b version) int {
		if isSpread && a.job.Time != b.job.Time {
			return cmp.Compare(a.job.Time, b.job.Time)
		}
		return cmp.Compare(a.job.Offset, b.job.Offset)
	})
}

// walk visits the versions of an id, in each partition from the highest offset down. It may be continued in a later turn, and opens no
// log.
type walk struct {
	queue  *ledger.Queue
	id     string
	topic  int // an index into Settings.Topics
	before jobtable.Location
	ahead  []jobtable.Location // that have been read, but not visited
}

func newWalk(q *ledger.Queue, id string) walk {
	q.LoadAllTables()
	return walk{queue: q, id: id, before: jobtable.AfterAll}
}

// next returns the next version. ok is false at the end, and after an error.
func (w *walk) next() (_ version, ok bool, err error) {
	for topics := w.queue.Settings.Topics; w.topic < len(topics); {
		t := w.queue.Topics[topics[w.topic]]
		if len(w.ahead) == 0 && t != nil && slices.ContainsFunc(t.Partitions, (*ledger.Partition).HasDead) {
			if w.ahead, err = t.Jobs.DeadBefore(w.id, w.before, recentVersions); err != nil {
				return version{}, false, err
			}
		}
		if len(w.ahead) == 0 || t == nil {
			*w = walk{queue: w.queue, id: w.id, topic: w.topic + 1, before: jobtable.AfterAll}
			continue
		}
		at := w.ahead[0]
		w.ahead = w.ahead[1:]
		w.before = at
		if int(at.Partition) >= len(t.Partitions) {
			w.skipPartition()
		} else if v, ok, err := versionAt(t.Partitions[at.Partition].Key(at.Offset), w.id); ok || err != nil {
			return v, ok, err
		}
	}
	return version{}, false, nil
}

// skipPartition leaves out the other versions in the partition of the last one.
func (w *walk) skipPartition() {
	w.before.Offset = 0
	w.ahead = nil
}

// lastVersions returns up to limit versions of an id in each partition, those with the highest offsets, and the version that has died
// last. They are in their order. It opens no log.
func lastVersions(q *ledger.Queue, id string, limit int) (versions []version, _ error) {
	inPartition := 0
	for w := newWalk(q, id); ; {
		v, ok, err := w.next()
		if err != nil {
			return nil, err
		}
		if !ok {
			break
		}
		if len(versions) > 0 && versions[len(versions)-1].partition != v.partition {
			inPartition = 0
		}
		versions = append(versions, v)
		if inPartition++; inPartition == limit {
			w.skipPartition()
		}
	}
	for _, t := range q.Topics {
		if !slices.ContainsFunc(t.Partitions, (*ledger.Partition).HasDead) {
			continue
		}
		facts, err := t.Jobs.DeadFacts(id)
		if facts.HasLastDeath && int(facts.LastDeath.Partition) < len(t.Partitions) {
			versions, err = withVersion(versions, t.Partitions[facts.LastDeath.Partition].Key(facts.LastDeath.Offset), id)
		}
		if err != nil {
			return nil, err
		}
	}
	sortVersions(versions)
	return versions, nil
}

// withVersion appends the job at a place to the versions of an id, if it is one of them and is not in the list.
func withVersion(versions []version, at ledger.Key, id string) ([]version, error) {
	if slices.ContainsFunc(versions, func(v version) bool { return v.key() == at }) {
		return versions, nil
	}
	v, ok, err := versionAt(at, id)
	if ok {
		versions = append(versions, v)
	}
	return versions, err
}

// RecentDead returns where a few dead jobs of an id are, with their tables loaded. They include the last of each partition, and the one
// that has died last. It opens no log.
func RecentDead(q *ledger.Queue, id string) (dead []ledger.Key, _ error) {
	versions, err := lastVersions(q, id, recentVersions)
	for _, v := range versions {
		dead = append(dead, v.key())
	}
	return dead, err
}

// DeadIn returns the offsets of an id's dead jobs in a partition, in no order. With onlyRecent, they are those of RecentDead, and may
// include a job that is not dead any more.
func DeadIn(p *ledger.Partition, id string, onlyRecent bool) (offsets []int64, _ error) {
	const readAtOnce = 256
	limit := readAtOnce
	if onlyRecent {
		limit = recentVersions
	}
	for before := (jobtable.Location{Partition: p.TP.Partition, Offset: math.MaxInt64}); ; {
		locations, err := p.Topic.Jobs.DeadBefore(id, before, limit)
		if err != nil {
			return nil, err
		}
		locations = slices.DeleteFunc(locations, func(at jobtable.Location) bool { return at.Partition != p.TP.Partition })
		for _, before = range locations {
			offsets = append(offsets, before.Offset)
		}
		if len(locations) < limit {
			return offsets, nil
		}
		if onlyRecent {
			break
		}
	}
	facts, err := p.Topic.Jobs.DeadFacts(id)
	if facts.HasLastDeath && facts.LastDeath.Partition == p.TP.Partition && !slices.Contains(offsets, facts.LastDeath.Offset) {
		offsets = append(offsets, facts.LastDeath.Offset)
	}
	return offsets, err
}

// AfterChange keeps the jobtable.DeadFacts of a job's id in step with a change of the job. The change cannot fail any more, so errors are
// ignored.
func AfterChange(p *ledger.Partition, old, job *jobtable.Job) {
	jobs := p.Topic.Jobs
	switch {
	case old.ID == "" || old.State.IsDead() == job.State.IsDead():
	case old.State.IsDead():
		jobs.TidyDeadFacts(old.ID)
	default:
		at := jobtable.Location{Partition: p.TP.Partition, Offset: job.Offset}
		last, _ := jobs.DeadBefore(old.ID, jobtable.Location{Partition: at.Partition, Offset: math.MaxInt64}, 1)
		if facts, err := jobs.DeadFacts(old.ID); len(last) > 0 && last[0] != at && err == nil {
			facts.LastDeath = at
			facts.HasLastDeath = true
			jobs.SetDeadFacts(old.ID, facts)
		}
	}
}
