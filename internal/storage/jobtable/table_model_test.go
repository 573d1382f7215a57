package jobtable

import (
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"testing"

	"github.com/runnelmq/runnel/internal/test/kit"
)

// Jobs, indexes, ids, key queues and arrivals agree with plain maps. That holds through reads that fail, commits that fail
// or overlap with changes, and a restart after any commit.
func TestTablesAsAModel(t *testing.T) {
	for name, limits := range map[string]Limits{
		"one":        {HeadLength: 1, YoungKeys: 4, DeltaBytes: 64, PageBytes: 30, PagedChanges: 1},
		"three":      {HeadLength: 3, YoungKeys: 60, DeltaBytes: 1000, CacheBytes: 1000, PageBytes: 100, PagedChanges: 3},
		"short head": {HeadLength: 2, YoungKeys: 16384, DeltaBytes: 512 << 10, CacheBytes: 1 << 20, PageBytes: 512, PagedChanges: 2},
		"default":    DefaultLimits,
	} {
		t.Run(name, func(t *testing.T) {
			rng := kit.Rand(t)
			for range kit.Rounds(12, 300) {
				newModel(t, rng, limits).run(150)
			}
		})
	}
}

const (
	modelKeys = 3
	modelIDs  = 12
)

// contents is what the tables of a topic should have.
type contents struct {
	next     []int64
	jobs     map[Location]Job // each has one offset, and its exact Since
	owners   map[string]Owner
	dead     map[deadID]bool
	listed   map[listedEntry]string  // the ids in AcceptedIDs and FreedIDs
	arrivals map[listedEntry]Arrival // with the index Arrivals
}

type deadID struct {
	id string
	at Location
}

type listedEntry struct {
	partition int32
	index     Index
	entry     Entry
}

func (c *contents) clone() contents {
	return contents{
		slices.Clone(c.next), maps.Clone(c.jobs), maps.Clone(c.owners), maps.Clone(c.dead), maps.Clone(c.listed),
		maps.Clone(c.arrivals),
	}
}

// model is the tables of a topic beside their contents.
type model struct {
	*testing.T
	contents
	rng    *rand.Rand
	limits Limits
	store  *fakeStore
	topic  *Topic
	tables []*Table

	durable  contents // as of the last commit that has taken effect
	appended Job      // the last span
	clock    int64    // gives times and events
}

func newModel(t *testing.T, rng *rand.Rand, limits Limits) *model {
	m := &model{T: t, rng: rng, limits: limits, store: newFakeStore()}
	m.durable = contents{
		make([]int64, 1+rng.IntN(3)), map[Location]Job{}, map[string]Owner{}, map[deadID]bool{}, map[listedEntry]string{},
		map[listedEntry]Arrival{},
	}
	m.store.keepsFormat = m.oneIn(3)
	m.restart()
	return m
}

func (m *model) oneIn(n int) bool { return m.rng.IntN(n) == 0 }

func (m *model) run(steps int) {
	for range steps {
		m.store.keepsFormat = m.store.keepsFormat && !m.oneIn(steps/2)
		m.changeSome(6)
		switch n := m.rng.IntN(20); {
		case n < 2:
			m.restart()
		case n < 4:
			m.topic.RequestCheckpoint()
			m.commit()
		case n < 14:
			m.commit()
		}
		// A full comparison loads heads and key queues, which would hide the paths that do without them.
		if m.oneIn(6) {
			m.compare()
		}
	}
	m.compare()
	m.drain()
}

// try runs an operation, now and then on a store that fails, and reports whether it has succeeded.
func (m *model) try(operation func() error) bool {
	m.Helper()
	if m.oneIn(5) {
		m.store.failAt = m.store.reads + 1 + m.rng.IntN(4)
	}
	err := operation()
	hasFailed := m.store.hasFailed()
	m.store.failAt = 0
	// A step of building the filter of ids may fail without harm to the lookup that has paid for it.
	if hasFailed && err == nil && m.topic != nil && m.topic.ids.filter.building != nil {
		return true
	}
	if hasFailed && !errors.Is(err, errRead) || !hasFailed && err != nil {
		m.Fatalf("got error %v; a read has failed: %v", err, hasFailed)
	}
	return err == nil
}

// restart goes on from what the store has.
func (m *model) restart() {
	m.contents = m.durable.clone()
	for isOpen := false; !isOpen; {
		isOpen = m.try(func() (err error) {
			m.topic, m.tables, err = m.store.open(m.limits, int32(len(m.next)))
			return err
		})
	}
}

// commit stores the topic while it changes. It may fail before or after it has taken effect.
func (m *model) commit() {
	if m.oneIn(10) {
		m.store.failAt = m.store.reads + 1
	}
	b := stage(m.topic)
	m.store.failAt = 0
	staged := m.clone()

	m.changeSome(3)
	takesEffect := b.err == nil && !m.oneIn(6)
	if takesEffect {
		m.store.apply(b)
		m.durable = staged
	}
	m.changeSome(3)
	if takesEffect && !m.oneIn(6) {
		m.topic.Saved()
	} else {
		m.topic.Failed()
	}
}

func (m *model) changeSome(limit int) {
	for range m.rng.IntN(limit) {
		m.clock++
		table := m.tables[m.rng.IntN(len(m.tables))]
		switch n := m.rng.IntN(200); {
		case n < 45:
			m.appendSpans(table)
		case n < 125:
			m.changeJob(table)
		case n < 140:
			m.freeSlot(table)
		case n < 150:
			m.forgetEntry(table)
		case n < 160:
			m.changeArrivals(table)
		case n < 166:
			table.DropCaches()
		case n < 169:
			m.moveNext(table)
		case n == 169:
			m.clear(table)
		default:
			m.compareOneRead(table)
		}
	}
}

// drain removes all contents, and expects that no key is left.
func (m *model) drain() {
	for at := range m.jobs {
		table := m.tables[at.Partition]
		kit.Check(m, table.Put(kit.Must(table.Get(at.Offset))(m), Job{Offset: at.Offset}))
	}
	for n := range modelIDs {
		if owner, found, _ := m.topic.Owner(fmt.Sprint(n)); found {
			kit.Check(m, m.tables[owner.Partition].Forget(fmt.Sprint(n), owner))
		}
	}
	for mark := range m.arrivals {
		m.tables[mark.partition].RemoveArrival(mark.entry)
	}
	for _, table := range m.tables {
		for _, e := range kit.Must(table.Entries(FreedSlots, Start, 1<<30))(m) {
			kit.Check(m, table.FreeSlot(e))
		}
	}
	m.store.commit(m.topic)

	for key := range m.store.keys {
		isLeftByClear := key[:4] == string(prefixOf(AllPartitions))+string(rune(kindDeadID))
		if !isLeftByClear {
			m.Fatalf("key %q is left", key)
		}
	}
	for n, floor := range m.store.floors {
		kit.Eq(m, "floor of an empty table", floor, storedFloor{offset: m.next[n]})
	}
	kit.Eq(m, "young keys", m.topic.YoungKeys(), 0)
}

// setStatus gives a job a random status that a queue could give it. Its id, key and Since stay.
func (m *model) setStatus(job *Job) {
	common := []State{Held, Held, Scheduled, Fresh, InWork, Dead}
	job.State = States[m.rng.IntN(len(States))]
	if m.oneIn(2) {
		job.State = common[m.rng.IntN(len(common))]
	}
	if job.State == Held && job.Key == 0 {
		job.State = Ready
	}

	job.Flags &= Undated | mixedAges | keyIndexed
	job.Set(Flags(m.rng.Uint32()) & (Started | Unreadable | NeverRead))
	if job.State == InWork && m.oneIn(4) {
		job.Set(Cancelled)
	}
	if job.Key != 0 && job.Followers == 0 && job.State != Held && !job.State.IsDead() && m.oneIn(2) {
		job.Set(HasSlot)
	}
	for _, field := range []*int64{&job.NotBefore, &job.ReadyBatch, &job.RetryAt, &job.Time} {
		if m.oneIn(2) {
			*field = m.rng.Int64N(7) - 3
		}
	}
	job.Attempts = m.rng.Int32N(3)
	job.Crashes = uint8(m.rng.IntN(2) * 200)
	job.Reason = []string{"", "", "bad", "worse"}[m.rng.IntN(4)]
}

// appendSpans adds some spans with the same status, which the table may join.
func (m *model) appendSpans(table *Table) {
	job := Job{Key: m.rng.Int64N(modelKeys+1) - 1, Since: m.rng.Int64N(10), Followers: m.rng.Int64N(2) * m.rng.Int64N(5)}
	if job.Followers == 0 && m.oneIn(2) {
		job.ID = fmt.Sprint(m.rng.IntN(modelIDs))
	}
	m.setStatus(&job)
	if m.oneIn(8) {
		job.Set(Undated)
	}
	if m.oneIn(2) && m.appended.State != Finished {
		job = m.appended
	}

	for range 1 + m.rng.IntN(3) {
		job.Offset = m.next[table.partition]
		if m.oneIn(8) {
			job.Offset += m.rng.Int64N(12)
		}
		job.Since += m.rng.Int64N(4) - 1
		if job.ID != "" && job.IsOpen() && !m.freeID(job.ID) || !m.try(func() error { return table.Append(job) }) {
			return
		}
		m.next[table.partition] = job.End()
		m.appended = job
		for offset := job.Offset; offset < job.End(); offset++ {
			m.record(Location{table.partition, offset}, job.Cut(offset, offset+1))
		}
	}
}

// record notes the status of one offset, and what follows from it for its id.
func (m *model) record(at Location, job Job) {
	old := m.jobs[at]
	m.jobs[at] = job
	if job.State == Finished {
		delete(m.jobs, at)
	}
	if old.ID != "" && old.IsOpen() {
		delete(m.owners, old.ID)
	}
	if old.ID != "" && old.State.IsDead() {
		delete(m.dead, deadID{old.ID, at})
	}
	if job.ID != "" && job.IsOpen() {
		m.owners[job.ID] = Owner{Location: at}
	}
	if job.ID != "" && job.State.IsDead() {
		m.dead[deadID{job.ID, at}] = true
	}
}

// freeID prepares an id for a new owner, and reports whether it could.
func (m *model) freeID(id string) bool {
	owner, found := m.owners[id]
	if !found {
		return true
	}
	if job := m.jobs[owner.Location]; owner.IsOpen() && job.ID == id && job.IsOpen() {
		return false
	}
	if !m.try(func() error { return m.tables[owner.Partition].Forget(id, owner) }) {
		return false
	}
	delete(m.owners, id)
	delete(m.listed, listedEntry{owner.Partition, owner.List, owner.entry()})
	return true
}

// pickSpan finds a span in one of the ways that a queue does.
func (m *model) pickSpan(table *Table) (span Job, ok bool) {
	ok = m.try(func() (err error) {
		switch m.rng.IntN(4) {
		case 0:
			span, err = table.Get(m.rng.Int64N(table.Next() + 1))
		case 1:
			span, _, err = table.First(ByOffset)
		case 2:
			span, _, err = table.First(States[m.rng.IntN(len(States))].Index())
		default:
			span, err = table.Get(max(table.Next()-1-m.rng.Int64N(8), 0))
		}
		return err
	})
	return span, ok && span.State != Finished
}

// changeJob gives a part of a span another status.
func (m *model) changeJob(table *Table) {
	span, ok := m.pickSpan(table)
	if !ok {
		return
	}
	m.compareSpan(table, span)
	job := span
	if m.oneIn(2) {
		from := span.Offset + m.rng.Int64N(span.Len())
		job = span.Cut(from, from+1+m.rng.Int64N(span.Len()))
	}
	m.setStatus(&job)
	if m.oneIn(3) {
		job.State = Finished
	}
	if job.ID != "" && job.IsOpen() && !span.IsOpen() && !m.freeID(job.ID) {
		return
	}

	reads := m.store.reads
	freed := table.Spans(FreedSlots)
	if !m.try(func() error { return table.Put(span, job) }) {
		return
	}
	takesSlot := job.Is(HasSlot) && !span.Is(HasSlot)
	if span.State == InWork && job.State != Held && !takesSlot {
		kit.Eq(m, "reads for the end of an attempt", m.store.reads-reads, 0)
	}
	for offset := job.Offset; offset < job.End(); offset++ {
		at := Location{table.partition, offset}
		one := job.Cut(offset, offset+1)
		one.Since = m.jobs[at].Since
		m.record(at, one)
	}

	hasLeftSlot := span.Is(HasSlot) && (job.State == Finished || !job.Is(HasSlot))
	if _, hasHeld := m.firstHeld(table, span.Key); hasLeftSlot && hasHeld {
		kit.Eq(m, "freed slots while a job is held", table.Spans(FreedSlots), freed+1)
	}
	if span.ID != "" && span.IsOpen() && !job.IsOpen() && !m.oneIn(3) {
		m.remember(table, &span)
	}
}

func (m *model) remember(table *Table, job *Job) {
	owner := Owner{Location: Location{table.partition, job.Offset}, List: FreedIDs, Event: m.clock}
	if m.oneIn(2) {
		owner.List = AcceptedIDs
		owner.Time = 1000 + m.clock
		owner.Attempts = job.Attempts
	}
	table.Remember(job.ID, owner)
	m.owners[job.ID] = owner
	m.listed[listedEntry{table.partition, owner.List, owner.entry()}] = job.ID
}

func (m *model) freeSlot(table *Table) {
	m.try(func() error {
		e, ok, err := table.FirstEntry(FreedSlots)
		if !ok {
			return err
		}
		return table.FreeSlot(e)
	})
}

func (m *model) forgetEntry(table *Table) {
	list := []Index{AcceptedIDs, FreedIDs}[m.rng.IntN(2)]
	entries := m.entries(table, list)
	if len(entries) == 0 {
		return
	}
	e := entries[m.rng.IntN(len(entries))]
	if m.try(func() error { return table.ForgetEntry(list, e) }) {
		listed := listedEntry{table.partition, list, e}
		delete(m.owners, m.listed[listed])
		delete(m.listed, listed)
	}
}

func (m *model) changeArrivals(table *Table) {
	if entries := m.entries(table, Arrivals); len(entries) > 0 && m.oneIn(2) {
		e := entries[m.rng.IntN(len(entries))]
		table.RemoveArrival(e)
		delete(m.arrivals, listedEntry{table.partition, Arrivals, e})
		return
	}
	mark := Arrival{Event: m.clock, End: m.rng.Int64N(100), Epoch: m.rng.Int32N(3), From: m.clock - 5, To: m.clock}
	for range m.rng.IntN(3) {
		mark.OpenTxns = append(mark.OpenTxns, OpenTxn{m.rng.Int64(), m.rng.Int64N(100)})
	}
	table.AddArrival(mark)
	m.arrivals[listedEntry{table.partition, Arrivals, mark.Entry()}] = mark
}

// moveNext moves Next forwards, or back over finished offsets.
func (m *model) moveNext(table *Table) {
	var next int64
	if jobs := m.jobsOf(table); len(jobs) > 0 {
		next = jobs[len(jobs)-1].End()
	}
	next += m.rng.Int64N(5)
	table.SetNext(next)
	m.next[table.partition] = next
}

// clear empties one table, or all of them and their ids.
func (m *model) clear(table *Table) {
	tables := []*Table{table}
	isAll := m.oneIn(2)
	if isAll {
		tables = m.tables
	}
	for _, table := range tables {
		n := table.partition
		m.next[n] = m.rng.Int64N(m.next[n] + 1)
		table.Clear(m.next[n])
		maps.DeleteFunc(m.jobs, func(at Location, _ Job) bool { return at.Partition == n })
		maps.DeleteFunc(m.listed, func(e listedEntry, _ string) bool { return e.partition == n })
		maps.DeleteFunc(m.arrivals, func(e listedEntry, _ Arrival) bool { return e.partition == n })
	}
	if isAll {
		m.topic.ClearIDs()
		clear(m.owners)
		clear(m.dead)
	}
}
