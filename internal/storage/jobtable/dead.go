package jobtable

import (
	"cmp"
	"math"
	"slices"
)

// An id can have any number of dead jobs. So they are read in parts, from the highest offset down, where the recent ones are.

// AfterAll is the location after those of all jobs.
var AfterAll = Location{math.MaxInt32, math.MaxInt64}

func compareLocations(a, b Location) int {
	return cmp.Or(cmp.Compare(a.Partition, b.Partition), cmp.Compare(a.Offset, b.Offset))
}

// youngDead says whether a location has a dead job with some id, which has changed since the last checkpoint.
type youngDead struct {
	Location
	isDead bool
}

func findYoungDead(young []youngDead, at Location) (i int, found bool) {
	return slices.BinarySearchFunc(young, at, func(d youngDead, at Location) int { return compareLocations(d.Location, at) })
}

func (ids *ids) setDead(id string, change youngDead) {
	if ids.dead == nil {
		ids.dead = map[string][]youngDead{}
	}
	if i, found := findYoungDead(ids.dead[id], change.Location); found {
		ids.dead[id][i] = change
	} else {
		ids.dead[id] = slices.Insert(ids.dead[id], i, change)
	}
}

// DeadBefore returns the locations of up to limit dead jobs with an id that lie before a location, the highest first.
func (t *Topic) DeadBefore(id string, before Location, limit int) (dead []Location, err error) {
	young := t.ids.dead[id]
	prefix := deadIDPrefix(id)
	scanErr := t.ids.draft.scanBack(prefix, deadIDKey(id, before), func(key, _ []byte) (more bool) {
		var at Location
		at, err = decodeLocation(key[len(prefix):])
		if _, isYoung := findYoungDead(young, at); !isYoung {
			dead = append(dead, at)
		}
		return err == nil && len(dead) < limit
	})
	if err := cmp.Or(scanErr, err); err != nil {
		return nil, err
	}

	stored := len(dead)
	end, _ := findYoungDead(young, before)
	for i := end - 1; i >= 0 && len(dead)-stored < limit; i-- {
		if young[i].isDead {
			dead = append(dead, young[i].Location)
		}
	}
	slices.SortFunc(dead, func(a, b Location) int { return compareLocations(b, a) })
	return dead[:min(len(dead), limit)], nil
}

// DeadFacts is what the few dead jobs of an id with the highest offsets do not show. Most ids have none.
type DeadFacts struct {
	// LastDeath is the last job that has died while its id had a dead job at a higher offset. It may have left that state since.
	LastDeath    Location
	HasLastDeath bool
	// SucceededAt is the time of a success of the id that not all of its dead jobs have a note of; 0: there is none.
	SucceededAt int64
}

// DeadFacts returns the facts of an id, or the zero value.
func (t *Topic) DeadFacts(id string) (facts DeadFacts, _ error) {
	err := t.getListed(deadFactsList, id, func(value []byte) (err error) {
		facts, err = decodeDeadFacts(value)
		return err
	})
	return facts, err
}

// SetDeadFacts stores the facts of an id that has a dead job.
func (t *Topic) SetDeadFacts(id string, f DeadFacts) {
	value := appendVarints(nil, f.SucceededAt)
	if f.HasLastDeath {
		value = appendVarints(value, int64(f.LastDeath.Partition), f.LastDeath.Offset)
	}
	t.addToList(deadFactsList, id, value)
}

// TidyDeadFacts removes the facts of an id if it has no dead job left. After an error they stay, and do no harm.
func (t *Topic) TidyDeadFacts(id string) {
	if facts, _ := t.DeadFacts(id); facts == (DeadFacts{}) {
		return
	}
	if dead, err := t.DeadBefore(id, AfterAll, 1); len(dead) == 0 && err == nil {
		t.removeFromList(deadFactsList, id)
	}
}

func decodeDeadFacts(v []byte) (DeadFacts, error) {
	r := reader{rest: v}
	f := DeadFacts{SucceededAt: r.number()}
	if len(r.rest) > 0 {
		f.HasLastDeath = true
		f.LastDeath = Location{int32(r.upTo(math.MaxInt32)), r.upTo(maxOffset)}
	}
	if r.failed {
		return DeadFacts{}, corrupt("dead jobs of an id", v)
	}
	return f, nil
}
