package jobtable

import (
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
)

var errRead = errors.New("the store cannot be read")

// fakeStore is a Store in a map. The floor and the summary of each table are beside it, as package meta keeps them.
type fakeStore struct {
	keys   map[string]string
	sorted []string // nil: not known
	floors map[int32]storedFloor

	reads       int  // calls of Get and Scan, and keys that Scan has visited
	keepsFormat bool // it allows no pages and no young notes
	failAt      int  // the value of reads at which one fails; 0: none does
}

type storedFloor struct {
	offset  int64
	summary []byte // nil: the table is empty
}

func newFakeStore() *fakeStore {
	return &fakeStore{keys: map[string]string{}, floors: map[int32]storedFloor{}}
}

func prefixOf(partition int32) []byte { return fmt.Appendf(nil, "%d/", partition) }

func (s *fakeStore) hasFailed() bool { return s.failAt > 0 && s.reads >= s.failAt }

func (s *fakeStore) HasRaisedFormat() bool { return !s.keepsFormat }

func (s *fakeStore) Get(key []byte, fn func(value []byte) error) (found bool, err error) {
	s.reads++
	if s.reads == s.failAt {
		return false, errRead
	}
	text, found := s.keys[string(key)]
	if !found {
		return false, nil
	}
	value := []byte(text)
	defer clear(value) // it is valid only during the call
	return true, fn(value)
}

func (s *fakeStore) Scan(from, to []byte, fn func(key, value []byte) (more bool)) error {
	if s.sorted == nil {
		s.sorted = slices.Sorted(maps.Keys(s.keys))
	}
	i, _ := slices.BinarySearch(s.sorted, string(from))
	for ; ; i++ {
		s.reads++
		if s.reads == s.failAt {
			return errRead
		}
		if i == len(s.sorted) || s.sorted[i] >= string(to) {
			return nil
		}
		key := []byte(s.sorted[i])
		value := []byte(s.keys[s.sorted[i]])
		more := fn(key, value)
		clear(key)
		clear(value)
		if !more {
			return nil
		}
	}
}

func (s *fakeStore) ScanBack(from, to []byte, fn func(key, value []byte) (more bool)) error {
	var keys []string
	err := s.Scan(from, to, func(key, _ []byte) (more bool) {
		keys = append(keys, string(key))
		return true
	})
	for _, key := range slices.Backward(keys) {
		if err != nil || !fn([]byte(key), []byte(s.keys[key])) {
			break
		}
	}
	return err
}

// fakeBatch is a Batch for a fakeStore.
type fakeBatch struct {
	store *fakeStore
	steps []func(*fakeStore)
	err   error // of Stage
}

func (b *fakeBatch) Seek(from, to []byte, fn func(key, value []byte) (next []byte)) (err error) {
	for from != nil && err == nil {
		start := from
		from = nil
		err = b.store.Scan(start, to, func(key, value []byte) (more bool) {
			from = fn(key, value)
			return false
		})
	}
	return err
}

func (b *fakeBatch) add(step func(*fakeStore)) { b.steps = append(b.steps, step) }

func (b *fakeBatch) Set(key, value []byte) {
	k, v := string(key), string(value)
	b.add(func(s *fakeStore) { s.keys[k] = v })
}

func (b *fakeBatch) Delete(key []byte) {
	k := string(key)
	b.add(func(s *fakeStore) { delete(s.keys, k) })
}

func (b *fakeBatch) DeletePrefix(prefix []byte) {
	p := string(prefix)
	b.add(func(s *fakeStore) {
		maps.DeleteFunc(s.keys, func(key, _ string) bool { return strings.HasPrefix(key, p) })
	})
}

func (b *fakeBatch) DeleteRange(from, to []byte) {
	first, end := string(from), string(to)
	b.add(func(s *fakeStore) {
		maps.DeleteFunc(s.keys, func(key, _ string) bool { return first <= key && key < end })
	})
}

// stage returns the batch of a topic's next commit.
func stage(topic *Topic) *fakeBatch {
	b := &fakeBatch{store: topic.store.(*fakeStore)}
	var tables []*Table
	tables, b.err = topic.Stage(b)
	for _, table := range tables {
		var floor storedFloor
		if summary := table.Summary(); summary != nil {
			floor.summary = summary.AppendTo(nil)
		}
		floor.offset, _ = table.Floor() // after an error it is only lower
		b.add(func(s *fakeStore) { s.floors[table.Partition()] = floor })
	}
	return b
}

func (s *fakeStore) apply(b *fakeBatch) {
	if b.err != nil {
		panic(b.err)
	}
	for _, step := range b.steps {
		step(s)
	}
	s.sorted = nil
}

// commit stores all changes of a topic.
func (s *fakeStore) commit(topic *Topic) {
	s.apply(stage(topic))
	topic.Saved()
}

// checkpoint is commit that leaves nothing young.
func (s *fakeStore) checkpoint(topic *Topic) {
	topic.RequestCheckpoint()
	s.commit(topic)
}

// open loads a topic with that many partitions.
func (s *fakeStore) open(limits Limits, partitions int32) (*Topic, []*Table, error) {
	topic := NewTopic(s, prefixOf, limits)
	var tables []*Table
	for n := range partitions {
		floor := s.floors[n]
		var summary *Summary
		if floor.summary != nil {
			var ok bool
			summary, ok = DecodeSummary(floor.summary)
			if !ok {
				return nil, nil, corrupt("summary", floor.summary)
			}
		}
		tables = append(tables, topic.Open(n, floor.offset, summary))
	}
	return topic, tables, topic.Replay(func(n int32) (*Table, error) {
		if n >= partitions {
			return nil, nil
		}
		return tables[n], nil
	})
}
