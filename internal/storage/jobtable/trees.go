package jobtable

import "github.com/google/btree"

// The B-trees of this package are hidden behind types with plain methods, to keep users' builds fast. For each package, Go
// compiles all methods of every generic type that the package can reach, even through unexported fields (golang/go#56718), so
// each package of a user would compile the trees again. An interface would hide them too, but every callback would escape to the
// heap.

const treeDegree = 16

// entrySet is a sorted set of entries. The zero value is empty, and has no memory.
type entrySet struct{ tree any }

// entriesOf returns the set's tree, or nil if nothing has been added.
func entriesOf(s entrySet) *btree.BTreeG[Entry] {
	tree, _ := s.tree.(*btree.BTreeG[Entry])
	return tree
}

func (s entrySet) len() int {
	if s.tree == nil {
		return 0
	}
	return entriesOf(s).Len()
}

func (s *entrySet) add(e Entry) {
	if s.tree == nil {
		s.tree = btree.NewG(treeDegree, Entry.before)
	}
	entriesOf(*s).ReplaceOrInsert(e)
}

func (s entrySet) remove(e Entry) (found bool) {
	if s.tree != nil {
		_, found = entriesOf(s).Delete(e)
	}
	return found
}

// first returns the least entry. The set must not be empty.
func (s entrySet) first() Entry {
	e, _ := entriesOf(s).Min()
	return e
}

// each visits all entries in order, until fn returns false.
func (s entrySet) each(fn func(Entry) (more bool)) {
	if s.tree != nil {
		entriesOf(s).Ascend(fn)
	}
}

// eachIn visits the entries in [from, to) in order, until fn returns false.
func (s entrySet) eachIn(from, to Entry, fn func(Entry) (more bool)) {
	if s.tree != nil {
		entriesOf(s).AscendRange(from, to, fn)
	}
}

// clear removes all entries, and keeps some memory for reuse. The set must not be empty.
func (s entrySet) clear() { entriesOf(s).Clear(true) }

// changeSet has at most one change for each key, sorted by key. The zero value is empty, and has no memory.
type changeSet struct{ tree any }

// changesOf returns the set's tree, or nil if nothing has been added.
func changesOf(s changeSet) *btree.BTreeG[change] {
	tree, _ := s.tree.(*btree.BTreeG[change])
	return tree
}

func (s changeSet) isEmpty() bool { return s.tree == nil || changesOf(s).Len() == 0 }

// add inserts c, and returns the change of the same key that it has replaced, if there was one.
func (s *changeSet) add(c change) (old change, found bool) {
	if s.tree == nil {
		s.tree = btree.NewG(treeDegree, func(a, b change) bool { return a.key < b.key })
	}
	return changesOf(*s).ReplaceOrInsert(c)
}

func (s changeSet) get(key string) (c change, found bool) {
	if s.tree == nil {
		return c, false
	}
	return changesOf(s).Get(change{key: key})
}

func (s changeSet) has(key string) bool {
	_, found := s.get(key)
	return found
}

// each visits all changes in order, until fn returns false.
func (s changeSet) each(fn func(change) (more bool)) {
	if s.tree != nil {
		changesOf(s).Ascend(fn)
	}
}

// eachIn visits the changes of the keys in [from, to) in order, until fn returns false.
func (s changeSet) eachIn(from, to string, fn func(change) (more bool)) {
	if s.tree != nil {
		changesOf(s).AscendRange(change{key: from}, change{key: to}, fn)
	}
}

// clear removes all changes, and keeps some memory for reuse.
func (s changeSet) clear() {
	if s.tree != nil {
		changesOf(s).Clear(true)
	}
}
