package jobtable

import (
	"fmt"
	"slices"
	"testing"

	"github.com/runnelmq/runnel/internal/test/kit"
)

// These tests hold what the model cannot see: what the table costs.

func openOne(t *testing.T, store *fakeStore, limits Limits) (*Topic, *Table) {
	topic, tables, err := store.open(limits, 1)
	kit.Check(t, err)
	return topic, tables[0]
}

func TestNeighboursWithOneStatusAreOneSpan(t *testing.T) {
	store := newFakeStore()
	topic, table := openOne(t, store, DefaultLimits)
	for offset := range int64(100) {
		kit.Check(t, table.Append(Job{Offset: offset, State: Held, Key: 1, Since: offset}))
		if offset%10 == 0 {
			store.checkpoint(topic)
		}
	}
	kit.Eq(t, "spans and jobs", []int64{table.Spans(ByOffset), table.Count(ByOffset)}, []int64{1, 100})

	span := kit.Must(table.Get(50))(t)
	kit.Check(t, table.Put(span, Job{Offset: 50}))
	kit.Check(t, table.Append(Job{Offset: 100, State: Held, Key: 1, Since: 100}))
	kit.Eq(t, "after a split", []int64{table.Spans(ByOffset), table.Count(ByOffset)}, []int64{2, 100})
}

func TestExtendKeepsTheOldestJobFirst(t *testing.T) {
	span := Job{State: Fresh, Since: 5}
	kit.Eq(t, "over a gap", span.Extend(2, 5), false)
	kit.Eq(t, "by an older job", span.Extend(1, 4), false)
	kit.Eq(t, "by one of the same age", span.Extend(1, 5), true)
	kit.Eq(t, "second job", span.Cut(1, 2), Job{Offset: 1, State: Fresh, Since: 5})
	kit.Eq(t, "by a younger job", span.Extend(2, 6), true)
	kit.Eq(t, "third job", span.Cut(2, 3), Job{Offset: 2, State: Fresh, Since: 5, Flags: Undated})
}

func TestCommitsWriteOneKeyUntilTheTopicIsFull(t *testing.T) {
	for _, limits := range []Limits{
		{HeadLength: 4, YoungKeys: 30, DeltaBytes: 1 << 20}, {HeadLength: 4, YoungKeys: 1 << 20, DeltaBytes: 100},
	} {
		store := newFakeStore()
		topic, table := openOne(t, store, limits)
		commits := 0
		for ; !topic.IsFull() && commits < 20; commits++ {
			store.commit(topic)
			kit.Eq(t, "keys", len(store.keys), commits)
			kit.Check(t, table.Append(Job{Offset: int64(commits), State: Fresh, ID: fmt.Sprint(commits)}))
		}
		store.commit(topic)
		kit.Eq(t, "commits until it is full", commits, 10)
		kit.Eq(t, "keys: two entries and an owner for each job", len(store.keys), 3*commits)
		kit.Eq(t, "it is full after a checkpoint", topic.IsFull(), false)
	}
}

func TestTakingTheFirstJobsReadsAHeadAtATime(t *testing.T) {
	const jobs = 1000
	store := newFakeStore()
	topic, table := openOne(t, store, DefaultLimits)
	for offset := range int64(jobs) {
		kit.Check(t, table.Append(Job{Offset: offset, State: Fresh, ID: fmt.Sprint(offset)}))
	}
	store.checkpoint(topic)

	_, table = openOne(t, store, DefaultLimits)
	before := store.reads
	for offset := range int64(jobs) {
		job, _, err := table.First(Fresh.Index())
		kit.Check(t, err)
		kit.Eq(t, "first job", job.Offset, offset)
		kit.Check(t, table.Put(job, Job{Offset: offset}))
	}
	if reads := store.reads - before; reads > 2*jobs+jobs/10 {
		t.Fatalf("%d keys were read for %d jobs, want each entry and each job once", reads, jobs)
	}
}

func TestAppendThatCannotReadChangesNothing(t *testing.T) {
	store := newFakeStore()
	topic, table := openOne(t, store, DefaultLimits)
	kit.Check(t, table.Append(Job{State: Held, Key: 1}))
	store.checkpoint(topic)
	table.DropCaches()
	store.failAt = store.reads + 1
	kit.Eq(t, "error", table.Append(Job{Offset: 1, State: Held, Key: 1}), errRead)
	kit.Eq(t, "jobs", kit.Must(table.Check())(t), []Job{{State: Held, Key: 1}})
}

func TestCheckpointFreesMemory(t *testing.T) {
	store := earlierStore()
	topic, table := openOne(t, store, DefaultLimits)
	kit.Must(table.KeyQueue(1))(t)
	store.checkpoint(topic)
	kit.Eq(t, "key queues in memory after one checkpoint", len(table.keyQueues.loaded), 1)
	kit.Check(t, table.Append(Job{Offset: table.Next(), State: Fresh}))
	store.checkpoint(topic)
	kit.Eq(t, "key queues and changes in memory", len(table.keyQueues.loaded)+len(table.draft.changes), 0)
}

func TestClearDuringTheCommitOfAnother(t *testing.T) {
	store := newFakeStore()
	topic, table := openOne(t, store, DefaultLimits)
	table.Clear(0)
	kit.Check(t, table.Append(Job{State: Fresh}))
	store.apply(stage(topic))
	table.Clear(0)
	topic.Saved()
	store.commit(topic)
	kit.Eq(t, "keys", len(store.keys), 0)
}

// A queue that drops a table opens it without its summary. No later process may replay its changes either.
func TestDeltasOfADroppedTableAreLeftOutAndDeleted(t *testing.T) {
	store := storeWithADelta(t)
	store.floors[0] = storedFloor{}
	topic, table := openOne(t, store, DefaultLimits)
	kit.Eq(t, "jobs", table.Count(ByOffset), 0)

	kit.Check(t, table.Append(Job{State: Fresh}))
	store.commit(topic)
	kit.Eq(t, "delta", store.keys[firstDelta], "")
}

func TestKeyIndexIsCompleteOnlyAfterAllJobsAreRead(t *testing.T) {
	store := earlierStore()
	topic, table := openOne(t, store, DefaultLimits)
	store.failAt = store.reads + 1
	kit.Eq(t, "error", table.IndexKeys(5), errRead)
	kit.Eq(t, "it has its key index after an error", table.HasKeyIndex(), false)

	for range 2 { // the second step finds no job
		kit.Check(t, table.IndexKeys(5))
		store.commit(topic)
	}
	_, table = openOne(t, store, DefaultLimits)
	kit.Eq(t, "it has its key index", table.HasKeyIndex(), true)
}

// The next held spans of a key are read ahead, and have to follow each change.
func TestFirstHeldReadsAhead(t *testing.T) {
	const spans, step = 300, 4
	store := newFakeStore()
	topic, table := openOne(t, store, DefaultLimits)
	var held []int64
	for n := range int64(spans) {
		kit.Check(t, table.Append(Job{Offset: n * step, Followers: 2, State: Held, Key: 1}))
		held = append(held, n*step, n*step+1, n*step+2)
	}
	store.checkpoint(topic)

	for rng := kit.Rand(t); len(held) > 0; {
		first, _, err := table.FirstHeld(1)
		kit.Check(t, err)
		kit.Eq(t, "first held span", first, kit.Must(table.Get(held[0]))(t))

		offset := held[0]
		if rng.IntN(20) == 0 { // out of turn
			offset = max(offset+rng.Int64N(5*step)-step, 0)
		}
		span := kit.Must(table.Get(offset))(t)
		if i, isHeld := slices.BinarySearch(held, offset); isHeld {
			next := Job{Offset: offset, State: Fresh, Key: 1}
			if rng.IntN(20) == 0 { // it is cancelled
				next = Job{Offset: offset}
			}
			kit.Check(t, table.Put(span, next))
			held = slices.Delete(held, i, i+1)
		} else if offset < table.Next() {
			kit.Check(t, table.Put(span, Job{Offset: offset, State: Held, Key: 1}))
			held = slices.Insert(held, i, offset)
		}
	}
}

func TestTotalsThatAnOlderKeeperHasWrittenAreCountedAgain(t *testing.T) {
	_, table := openOne(t, newFakeStore(), DefaultLimits)
	table.SetUndo(7, &Undo{Order: 1})
	table.SetUndo(7, &Undo{Order: 2})
	table.SetNote(7, Note{Kind: IndirectNote, Name: IndirectName(Place{})})
	table.SetEvent(7, 0, &Event{})
	table.SetNoteTotals(7, NoteTotals{Notes: 3})
	kit.Eq(t, "totals", kit.Must(table.NoteTotals(7))(t), NoteTotals{Notes: 3, Events: 1, Undos: 2, Indirect: 1})
}
