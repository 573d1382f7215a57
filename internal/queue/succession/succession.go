// Package succession keeps the order among the records that are about to take a job's id. A queue gives an id to a record when it
// reads that, and reads each partition in order. That is not enough in two cases:
//
//   - A caller has been told that its record has replaced a job, but the queue cannot read it yet: it is behind a backlog or an
//     open transaction. Such a record is announced, and no job of its id starts until it is read.
//   - A job has produced its next round. That record loses to any replacement, even to one that is earlier in the log.
//
// The package holds what is known of such records until they are read. It stores nothing: each change goes to the Store of the
// record's partition. Nothing here is safe for concurrent use.
package succession

import (
	"cmp"
	"iter"
	"slices"

	"github.com/runnelmq/runnel/internal/storage/jobtable"
)

// Store keeps the successors of one partition.
type Store interface {
	SetSuccessor(jobtable.Successor)
	RemoveSuccessor(offset int64)
}

// Lines has the successors of one queue. The zero value has none.
type Lines struct {
	byID map[string][]*successor
}

// Partition has the successors in one partition.
type Partition struct {
	lines      *Lines
	store      Store
	successors []*successor // by offset
}

type successor struct {
	jobtable.Successor
	partition *Partition
}

// Open adds a partition with the successors that its store has.
func (l *Lines) Open(store Store, stored []jobtable.Successor) *Partition {
	p := &Partition{lines: l, store: store}
	for _, s := range stored {
		p.add(s)
	}
	return p
}

// Close forgets the partition's successors, and leaves its store as it is.
func (p *Partition) Close() {
	for _, s := range p.successors {
		p.lines.remove(s)
	}
	p.successors = nil
}

func (p *Partition) search(offset int64) (i int, found bool) {
	return slices.BinarySearchFunc(p.successors, offset, func(s *successor, offset int64) int { return cmp.Compare(s.Offset, offset) })
}

func (p *Partition) add(stored jobtable.Successor) {
	s := &successor{stored, p}
	i, _ := p.search(s.Offset)
	p.successors = slices.Insert(p.successors, i, s)
	if p.lines.byID == nil {
		p.lines.byID = map[string][]*successor{}
	}
	p.lines.byID[s.ID] = append(p.lines.byID[s.ID], s)
}

func (l *Lines) remove(s *successor) {
	l.byID[s.ID] = slices.DeleteFunc(l.byID[s.ID], func(other *successor) bool { return other == s })
	if len(l.byID[s.ID]) == 0 {
		delete(l.byID, s.ID)
	}
}

// Expect adds a successor, unless its offset has one.
func (p *Partition) Expect(s jobtable.Successor) {
	if _, found := p.search(s.Offset); !found {
		p.add(s)
		p.store.SetSuccessor(s)
	}
}

// At returns the successor at an offset if it has this id, and otherwise the zero value. The id is checked because a log that has lost
// its end may have another record at the offset.
func (p *Partition) At(offset int64, id string) jobtable.Successor {
	if i, found := p.search(offset); found && p.successors[i].ID == id {
		return p.successors[i].Successor
	}
	return jobtable.Successor{}
}

// Remove drops the successors in [from, to), whose records have been read or will never be.
func (p *Partition) Remove(from, to int64) {
	first, _ := p.search(from)
	end, _ := p.search(to)
	for _, s := range p.successors[first:end] {
		p.lines.remove(s)
		p.store.RemoveSuccessor(s.Offset)
	}
	p.successors = slices.Delete(p.successors, first, end)
}

// IsEmpty reports whether the partition has no successor.
func (p *Partition) IsEmpty() bool { return len(p.successors) == 0 }

// IsAnnounced reports whether an unread record has replaced all jobs of the id that the queue has read.
func (l *Lines) IsAnnounced(id string) bool {
	return slices.ContainsFunc(l.byID[id], func(s *successor) bool { return !s.IsNextRound && !s.IsSuperseded })
}

// Has reports whether a record that has not been read will take the id.
func (l *Lines) Has(id string) bool {
	return slices.ContainsFunc(l.byID[id], func(s *successor) bool { return !s.IsSuperseded })
}

// Of yields the unread records that will take the id, each with the store of its partition. The lines must not change meanwhile.
func (l *Lines) Of(id string) iter.Seq2[Store, jobtable.Successor] {
	return func(yield func(Store, jobtable.Successor) bool) {
		for _, s := range l.byID[id] {
			if !s.IsSuperseded && !yield(s.partition.store, s.Successor) {
				return
			}
		}
	}
}

// SupersedeNextRounds marks the unread next rounds of an id as superseded. Call it when the queue has read a replacement for the id.
func (l *Lines) SupersedeNextRounds(id string) {
	l.supersede(id, func(s *successor) bool { return s.IsNextRound })
}

// SupersedeEarlier marks the id's unread next rounds, and its announced records in other partitions, as superseded. Call it when a record
// in p has been announced. Announced records in p need no mark, since the log orders them.
func (p *Partition) SupersedeEarlier(id string) {
	p.lines.SupersedeNextRounds(id)
	p.SupersedeAnnounced(id)
}

// SupersedeAnnounced marks the id's announced records in partitions other than p as superseded.
func (p *Partition) SupersedeAnnounced(id string) {
	p.lines.supersede(id, func(s *successor) bool { return !s.IsNextRound && s.partition != p })
}

func (l *Lines) supersede(id string, isChosen func(*successor) bool) {
	for _, s := range l.byID[id] {
		if !s.IsSuperseded && isChosen(s) {
			s.IsSuperseded = true
			s.partition.store.SetSuccessor(s.Successor)
		}
	}
}
