package meta

import (
	"context"
	"fmt"

	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/storage/jobtable"
)

// TopicCopy is a copy of a topic, with another id and other offsets.
type TopicCopy struct {
	ID      TopicID
	Offsets []jobtable.OffsetMap // by partition
}

// TranslateQueue writes a queue to dst, with its offsets translated for the copies of its topics. dst must not have the queue
// yet. It reads the queue from a snapshot, and its memory does not grow with the number of jobs. The queue must have read all
// records, and have a floor in each partition. Not synced. After an error, dst may have some of the jobs, but it does not have
// the queue. dst inherits a raised format, so it must be a cache.
func (s *Store) TranslateQueue(ctx context.Context, dst *Store, name string, copies map[TopicID]TopicCopy) error {
	return s.read(func(db database) error {
		source := snapshotStore{store: s, damage: s.knownDamage(), snapshot: db.NewSnapshot()}
		defer source.snapshot.Close()
		if s.HasRaisedFormat() {
			dst.InheritRaisedFormat()
		}
		t := queueTranslation{source: source, dst: dst, name: name, copies: copies}
		return t.run(ctx)
	})
}

// queueTranslation is one call of TranslateQueue.
type queueTranslation struct {
	source snapshotStore
	dst    *Store
	name   string
	copies map[TopicID]TopicCopy
}

func (t *queueTranslation) run(ctx context.Context) error {
	var settings Queue
	err := t.require("settings", queueKey(t.name), func(v []byte) (err error) {
		settings, err = decodeQueue(v)
		return err
	})
	if err != nil {
		return err
	}
	for id := range t.copies {
		if err := t.translateTopic(ctx, id); err != nil {
			return err
		}
	}
	b := t.dst.NewBatch()
	b.SetQueue(t.name, settings)
	return b.Commit(false)
}

// require reads a key that the source must have.
func (t *queueTranslation) require(what string, key []byte, decode func(value []byte) error) error {
	found, err := t.source.Get(key, decode)
	if err == nil && !found {
		return fmt.Errorf("%w: the store lacks the queue's %s", kafka.ErrCorrupt, what)
	}
	return err
}

func (t *queueTranslation) translateTopic(ctx context.Context, id TopicID) error {
	target := t.copies[id]
	from, floors, err := t.openTopic(id, len(target.Offsets))
	if err != nil {
		return err
	}
	to := t.dst.NewJobTopic(target.ID, t.name, jobtable.DefaultLimits)
	for n := range floors {
		to.Open(int32(n), 0, nil)
	}

	commit := func() error {
		if err := kafka.ContextError(ctx); err != nil {
			return err
		}
		b := t.dst.NewBatch()
		tables, err := b.StageJobs(to)
		if err != nil {
			return err
		}
		for _, table := range tables {
			n := table.Partition()
			b.SetQueueFloor(PartitionID{target.ID, n}, t.name, translatedFloor(table, floors[n].Jobs))
		}
		if err := b.Commit(false); err != nil {
			return err
		}
		to.Saved()
		return t.dst.awaitFlushes()
	}
	translation := jobtable.Translation{From: from, To: to, Offsets: target.Offsets, Place: t.place, Commit: commit}
	return translation.Run()
}

// openTopic opens all tables of a topic in the source.
func (t *queueTranslation) openTopic(id TopicID, partitions int) (*jobtable.Topic, []QueueFloor, error) {
	topic := jobtable.NewTopic(t.source, jobsPrefixes(id, t.name), jobtable.DefaultLimits)
	floors := make([]QueueFloor, partitions)
	tables := map[int32]*jobtable.Table{}
	for n := range int32(partitions) {
		key := PartitionID{id, n}.floorKey(t.name)
		err := t.require(fmt.Sprint("position in partition ", n), key, func(v []byte) error {
			e, err := decodeQueueEntry(key[partitionPrefix:], v)
			floors[n] = e.floor
			return err
		})
		if err != nil {
			return nil, nil, err
		}
		tables[n] = topic.Open(n, floors[n].Offset, floors[n].Jobs)
	}
	err := topic.Replay(func(n int32) (*jobtable.Table, error) { return tables[n], nil })
	return topic, floors, err
}

// translatedFloor returns the floor of a table that is being staged. It copies the clocks of the original, so that a retry is due
// when it would have been after a restart of the source.
func translatedFloor(table *jobtable.Table, original *jobtable.Summary) QueueFloor {
	floor := QueueFloor{Jobs: table.Summary()}
	floor.Offset, _ = table.Floor() // after an error it is only lower than it could be
	if floor.Jobs != nil && original != nil {
		floor.Jobs.PerKey = original.PerKey
		floor.Jobs.Steady = original.Steady
		floor.Jobs.Wall = original.Wall
		floor.Jobs.Event = original.Event
	}
	return floor
}

// place translates a place to the copy of its topic. If the queue no longer has that partition, the place stays unchanged, and
// still points to no job.
func (t *queueTranslation) place(at jobtable.Place) jobtable.Place {
	if target := t.copies[at.Topic]; int(at.Partition) < len(target.Offsets) {
		at.Topic = target.ID
		at.Offset = target.Offsets[at.Partition].Of(at.Offset)
	}
	return at
}

// snapshotStore implements jobtable.Store on a snapshot of the database.
type snapshotStore struct {
	store    *Store
	damage   damageList // as known before the snapshot was taken
	snapshot reader
}

func (s snapshotStore) Get(key []byte, fn func(value []byte) error) (found bool, err error) {
	found, err = getFrom(s.snapshot, key, fn)
	if err == nil && !found {
		err = s.store.checkLost(s.damage, keySpan(key))
	}
	return found && err == nil, err
}

func (s snapshotStore) HasRaisedFormat() bool { return s.store.HasRaisedFormat() }

func (s snapshotStore) Scan(from, to []byte, fn func(key, value []byte) (more bool)) error {
	return s.scan(from, to, iterator.First, iterator.Next, fn)
}

func (s snapshotStore) ScanBack(from, to []byte, fn func(key, value []byte) (more bool)) error {
	return s.scan(from, to, iterator.Last, iterator.Prev, fn)
}

func (s snapshotStore) scan(from, to []byte, first, next func(iterator) bool, fn func(key, value []byte) (more bool)) error {
	it, err := s.snapshot.Iterate(from, to)
	if err != nil {
		return readError(err)
	}
	for ok := first(it); ok && fn(it.Key(), it.Value()); {
		ok = next(it)
	}
	if err := it.Close(); err != nil {
		return readError(err)
	}
	return s.store.checkLost(s.damage, span{from, to})
}
