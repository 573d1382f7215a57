package jobtable

import (
	"cmp"
	"math"
	"slices"
)

// Location is where a job is in its topic.
type Location struct {
	Partition int32
	Offset    int64
}

// Owner is the job that has an id, or has had it last.
type Owner struct {
	Location
	// List is AcceptedIDs or FreedIDs if the job has ended, and 0 while it is open.
	List Index

	// These fields describe the job's end.
	Event    int64 // see Arrival
	Time     int64 // wall clock in ms
	Attempts int32
}

// IsOpen reports whether the job was open when it last changed.
func (o *Owner) IsOpen() bool { return o.List == noIndex }

// entry returns the owner's position in its list.
func (o *Owner) entry() Entry {
	if o.List == AcceptedIDs {
		return Entry{o.Time, o.Offset}
	}
	return Entry{o.Event, o.Offset}
}

// ids finds the jobs of a topic by their ids.
type ids struct {
	draft  draft
	filter idFilter
	owners map[string]youngOwner
	dead   map[string][]youngDead // by location
}

type youngOwner struct {
	Owner
	isFree      bool
	mayBeStored bool
}

// set gives an id an owner. If the id is not young, the store must not have it.
func (ids *ids) set(id string, owner Owner) {
	if ids.owners == nil {
		ids.owners = map[string]youngOwner{}
	}
	ids.owners[id] = youngOwner{Owner: owner, mayBeStored: ids.owners[id].mayBeStored}
}

func (ids *ids) free(id string) {
	young, isYoung := ids.owners[id]
	switch {
	case isYoung && !young.mayBeStored:
		delete(ids.owners, id)
	case ids.owners == nil:
		ids.owners = map[string]youngOwner{id: {isFree: true, mayBeStored: true}}
	default:
		ids.owners[id] = youngOwner{isFree: true, mayBeStored: true}
	}
}

// update updates the owners and the dead ids for a job that changes from old to job.
func (ids *ids) update(partition int32, old, job *Job) {
	id := cmp.Or(job.ID, old.ID)
	if id == "" {
		return
	}
	at := Location{partition, job.Offset}
	hadID := old.ID != "" && old.IsOpen() // a record has none until it is classified
	switch {
	case job.IsOpen() && !hadID:
		ids.set(id, Owner{Location: at})
	case hadID && !job.IsOpen():
		ids.free(id)
	}

	if old.State.IsDead() != job.State.IsDead() {
		ids.setDead(id, youngDead{at, job.State.IsDead()})
	}
}

// checkpoint moves the young changes to the draft.
func (ids *ids) checkpoint() {
	ids.draft.changes = slices.Grow(ids.draft.changes, len(ids.owners))
	for id, young := range ids.owners {
		if young.isFree {
			ids.draft.delete(ownerKey(id))
		} else {
			ids.draft.set(ownerKey(id), young.encode())
			ids.filter.add(id)
		}
	}
	for id, changes := range ids.dead {
		for _, young := range changes {
			if young.isDead {
				ids.draft.set(deadIDKey(id, young.Location), nil)
			} else {
				ids.draft.delete(deadIDKey(id, young.Location))
			}
		}
	}
	ids.draft.sort()
	ids.owners = nil
	ids.dead = nil
}

// Owner returns the owner of an id. If an id has an owner, Table.Forget must remove the owner before another job takes the id.
func (t *Topic) Owner(id string) (owner Owner, found bool, err error) {
	if young, isYoung := t.ids.owners[id]; isYoung {
		return young.Owner, !young.isFree, nil
	}
	if !t.ids.filter.mayHave(id) {
		return Owner{}, false, nil
	}
	t.noteRead()
	found, err = t.ids.draft.get(ownerKey(id), func(value []byte) (err error) {
		owner, err = decodeOwner(value)
		return err
	})
	return owner, found && err == nil, err
}

// ClearIDs forgets all ids of the topic, with their mail. Clear all of the topic's tables first.
func (t *Topic) ClearIDs() {
	t.buffered.drop(func(change) bool { return true })
	t.lists = [topicLists]list{}
	t.ids.draft.clear(false)
	t.ids.owners = nil
	t.ids.dead = nil
	t.mustCheckpoint = true
}

// Remember keeps the id of a job of this table that has just ended.
func (t *Table) Remember(id string, owner Owner) {
	owner.Partition = t.partition
	t.topic.delta.setOwner(t.partition, id, &owner)
	t.topic.ids.set(id, owner)
	t.addEntry(owner.List, owner.entry(), []byte(id))
}

// Has reports whether the table still lists an owner that has ended. Clearing the table removes such entries.
func (t *Table) Has(owner Owner) (bool, error) {
	_, found, err := t.valueOf(owner.List, owner.entry())
	return found, err
}

// Forget frees an id whose owner is in this table's partition, and is not an open job.
func (t *Table) Forget(id string, owner Owner) error {
	if !owner.IsOpen() {
		isListed, err := t.Has(owner)
		if err == nil {
			err = t.topic.forgetKinds(id, owner.List)
		}
		if err != nil {
			return err
		}
		if isListed {
			t.removeEntry(owner.List, owner.entry())
		}
	}
	t.freeID(id)
	return nil
}

func (t *Table) freeID(id string) {
	t.touchYoung()
	t.topic.delta.freeID(t.partition, id)
	t.topic.ids.free(id)
}

// ForgetEntry removes an entry of AcceptedIDs or FreedIDs, and frees its id.
func (t *Table) ForgetEntry(list Index, e Entry) error {
	id, isOwner, err := t.idAt(list, e)
	if err == nil && list == AcceptedIDs && e.At <= t.sharedIDsUntil {
		id, _, isOwner, err = t.ownerAt(list, e)
	}
	if err == nil && isOwner {
		err = t.topic.forgetKinds(id, list)
	}
	if err != nil {
		return err
	}
	if isOwner {
		t.freeID(id)
	}
	t.removeEntry(list, e)
	return nil
}

// idAt returns the id of an entry of AcceptedIDs or FreedIDs. Entries are forgotten in order, so it prefetches the next ids too.
func (t *Table) idAt(list Index, e Entry) (id string, found bool, err error) {
	x := t.indexes[list]
	if young, ok := x.values[e]; ok {
		return string(young), true, nil
	}
	if _, ok := x.prefetched[e]; !ok {
		x.prefetched = map[Entry]string{}
		err = t.scanStored(list, e, end, t.topic.headLength(), func(e Entry, value []byte) error {
			x.prefetched[e] = string(value)
			return nil
		})
	}
	id, found = x.prefetched[e]
	return id, found, err
}

// ownerAt returns the id of an entry, and the id's owner. ok is false if a later job has taken the id: a table can have such
// entries from before its sharedIDsUntil.
func (t *Table) ownerAt(list Index, e Entry) (id string, owner Owner, ok bool, err error) {
	value, found, err := t.valueOf(list, e)
	if !found {
		return "", owner, false, err
	}
	id = string(value)
	owner, found, err = t.topic.Owner(id)
	return id, owner, found && owner.Partition == t.partition && owner.List == list && owner.entry() == e, err
}

// AcceptedAt returns the job of an entry of AcceptedIDs. ok is false if the job no longer owns its id.
func (t *Table) AcceptedAt(e Entry) (_ Job, ok bool, err error) {
	id, owner, ok, err := t.ownerAt(AcceptedIDs, e)
	return owner.AcceptedJob(id), ok, err
}

// AcceptedJob returns an owner in AcceptedIDs as a job.
func (o *Owner) AcceptedJob(id string) Job {
	return Job{Offset: o.Offset, State: Accepted, ID: id, Attempts: o.Attempts, Time: o.Time}
}

// SetAcceptedKinds stores the names of the kind of a job that was accepted at a time, for as long as its id is remembered.
func (t *Topic) SetAcceptedKinds(id string, accepted int64, names []string) {
	value := appendVarints(nil, accepted)
	for _, name := range names {
		value = appendText(value, name)
	}
	t.addToList(acceptedKindsList, id, value)
}

// AcceptedKinds returns what SetAcceptedKinds has stored for this accept, or nil.
func (t *Topic) AcceptedKinds(id string, accepted int64) (names []string, _ error) {
	err := t.getListed(acceptedKindsList, id, func(value []byte) error {
		at, stored, err := decodeAcceptedKinds(value)
		if at == accepted {
			names = stored
		}
		return err
	})
	return names, err
}

// forgetKinds undoes SetAcceptedKinds for an id that leaves a list. It writes nothing in a topic without such keys.
func (t *Topic) forgetKinds(id string, list Index) error {
	if list != AcceptedIDs {
		return nil
	}
	hasAny, err := t.hasListed(acceptedKindsList)
	if hasAny {
		t.removeFromList(acceptedKindsList, id)
	}
	return err
}

func decodeAcceptedKinds(v []byte) (accepted int64, names []string, _ error) {
	r := reader{rest: v}
	accepted = r.number()
	for len(r.rest) > 0 && !r.failed {
		names = append(names, r.text(math.MaxInt32))
	}
	if r.failed {
		return 0, nil, corrupt("kind of a job id", v)
	}
	return accepted, names, nil
}
