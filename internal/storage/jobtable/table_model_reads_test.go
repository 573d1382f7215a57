package jobtable

import (
	"cmp"
	"fmt"
	"math"
	"slices"

	"github.com/runnelmq/runnel/internal/test/kit"
)

// jobsOf returns the jobs that a table should have, by offset.
func (m *model) jobsOf(table *Table) (jobs []Job) {
	for offset := range m.next[table.partition] {
		if job, ok := m.jobs[Location{table.partition, offset}]; ok {
			jobs = append(jobs, job)
		}
	}
	return jobs
}

// entries returns those that a table should have in AcceptedIDs, FreedIDs or Arrivals.
func (m *model) entries(table *Table, i Index) (entries []Entry) {
	add := func(e listedEntry) {
		if e.partition == table.partition && e.index == i {
			entries = append(entries, e.entry)
		}
	}
	for e := range m.listed {
		add(e)
	}
	for e := range m.arrivals {
		add(e)
	}
	slices.SortFunc(entries, compareEntries)
	return entries
}

func (m *model) firstHeld(table *Table, key int64) (offset int64, ok bool) {
	for _, job := range m.jobsOf(table) {
		if job.State == Held && job.Key == key {
			return job.Offset, true
		}
	}
	return 0, false
}

// compareSpan expects that each job of a span has its status. Only an Undated job may have a Since that is too early.
func (m *model) compareSpan(table *Table, span Job) {
	for offset := span.Offset; offset < span.End(); offset++ {
		got := span.Cut(offset, offset+1)
		want := m.jobs[Location{table.partition, offset}]
		if got.Is(Undated) && got.Since <= want.Since {
			got.Since = want.Since
		}
		got.Clear(Undated | keyIndexed)
		want.Clear(Undated | keyIndexed)
		if got != want {
			m.Fatalf("partition %d has %+v in %+v, want %+v", table.partition, got, span, want)
		}
	}
}

// compare reads all contents.
func (m *model) compare() {
	for _, table := range m.tables {
		var count int64
		for _, span := range kit.Must(table.Check())(m) {
			m.compareSpan(table, span)
			count += span.Len()
		}
		kit.Eq(m, "jobs", count, int64(len(m.jobsOf(table))))
		kit.Eq(m, "next", table.Next(), m.next[table.partition])
		kit.Eq(m, "it has its key index", table.HasKeyIndex(), true)
		for _, i := range []Index{AcceptedIDs, FreedIDs, Arrivals} {
			want := m.entries(table, i)
			kit.Eq(m, fmt.Sprint("index ", i), kit.Must(table.Entries(i, Start, math.MaxInt))(m), want)
			kit.Eq(m, fmt.Sprint("count of index ", i), table.Count(i), int64(len(want)))
		}
	}
	for n := range modelIDs {
		m.compareID(fmt.Sprint(n))
	}
}

// compareOneRead checks a random read. It may fail, but gives no wrong result.
func (m *model) compareOneRead(table *Table) {
	reads := []func(*Table){
		m.compareGet, m.compareFloor, m.compareFirst, m.compareScan, m.compareFirstHeld, m.compareScheduledBefore,
		m.compareArrival, m.compareAccepted,
	}
	reads[m.rng.IntN(len(reads))](table)
}

// read is model.try for an operation with a result.
func read[T any](m *model, operation func() (T, error)) (result T, ok bool) {
	m.Helper()
	ok = m.try(func() (err error) {
		result, err = operation()
		return err
	})
	return result, ok
}

// find is read for an operation that may find nothing.
func find[T any](m *model, operation func() (T, bool, error)) (result T, found, ok bool) {
	m.Helper()
	ok = m.try(func() (err error) {
		result, found, err = operation()
		return err
	})
	kit.Eq(m, "found despite an error", found && !ok, false)
	return result, found, ok
}

func (m *model) compareID(id string) {
	if got, found, ok := find(m, func() (Owner, bool, error) { return m.topic.Owner(id) }); ok {
		want, isOwned := m.owners[id]
		kit.Eq(m, "id "+id+" has an owner", found, isOwned)
		kit.Eq(m, "owner of "+id, got, want)
	}

	var want []Location
	for dead := range m.dead {
		if dead.id == id {
			want = append(want, dead.at)
		}
	}
	slices.SortFunc(want, func(a, b Location) int { return compareLocations(b, a) })
	before := AfterAll
	if skipped := m.rng.IntN(len(want) + 1); skipped > 0 {
		before, want = want[skipped-1], want[skipped:]
	}
	limit := 1 + m.rng.IntN(4)
	want = append([]Location(nil), want[:min(len(want), limit)]...)
	if got, ok := read(m, func() ([]Location, error) { return m.topic.DeadBefore(id, before, limit) }); ok {
		kit.Eq(m, "dead jobs with id "+id, got, want)
	}
}

func (m *model) compareGet(table *Table) {
	offset := m.rng.Int64N(table.Next() + 1)
	span, ok := read(m, func() (Job, error) { return table.Get(offset) })
	_, isJob := m.jobs[Location{table.partition, offset}]
	if ok && isJob {
		kit.Eq(m, "the span has the offset", span.Offset <= offset && offset < span.End(), true)
		m.compareSpan(table, span)
	} else if ok {
		kit.Eq(m, "a finished job", span, Job{})
	}
}

func (m *model) compareFloor(table *Table) {
	want := m.next[table.partition]
	if jobs := m.jobsOf(table); len(jobs) > 0 {
		want = jobs[0].Offset
	}
	if got, ok := read(m, table.Floor); got > want || ok && got != want {
		m.Fatalf("the floor is %d, want %d", got, want)
	}
}

// orderOf returns the value by which a job's state orders it.
func orderOf(job Job) int64 {
	return map[State]int64{
		Ready: job.ReadyBatch, Scheduled: job.NotBefore, Held: job.Key, Retrying: job.RetryAt, CopyPending: job.RetryAt,
		CopyFailed: job.RetryAt, Dead: job.Time,
	}[job.State]
}

// inState returns the jobs that a table should have in a state, in the order of its index.
func (m *model) inState(table *Table, state State) []Job {
	jobs := slices.DeleteFunc(m.jobsOf(table), func(job Job) bool { return job.State != state })
	slices.SortStableFunc(jobs, func(a, b Job) int { return cmp.Compare(orderOf(a), orderOf(b)) })
	return jobs
}

func (m *model) compareFirst(table *Table) {
	for _, state := range States {
		got, found, ok := find(m, func() (Job, bool, error) { return table.First(state.Index()) })
		if want := m.inState(table, state); ok && len(want) > 0 {
			kit.Eq(m, "first job that is "+state.String(), got.Offset, want[0].Offset)
			m.compareSpan(table, got)
		} else {
			kit.Eq(m, "a job is "+state.String(), found, false)
		}
	}
}

// compareScan goes through an index in short steps.
func (m *model) compareScan(table *Table) {
	state := States[m.rng.IntN(len(States))]
	i, want := state.Index(), m.inState(table, state)
	if m.oneIn(3) {
		i = ByOffset
		want = m.jobsOf(table)
	}
	for from := Start; len(want) > 0; {
		limit := 1 + m.rng.IntN(4)
		spans, ok := read(m, func() ([]Job, error) { return table.Scan(i, from, limit) })
		for _, span := range spans {
			m.compareSpan(table, span)
			kit.Eq(m, "next job of a scan", span.Offset, want[0].Offset)
			want = want[span.Len():]
			from = span.entryIn(i).Next()
		}
		if ok && (len(spans) > limit || len(spans) < limit && len(want) > 0) {
			m.Fatalf("a scan for %d spans has %d, and %d jobs are left", limit, len(spans), len(want))
		}
	}
}

func (m *model) compareFirstHeld(table *Table) {
	key := m.rng.Int64N(modelKeys+1) - 1
	if got, found, ok := find(m, func() (Job, bool, error) { return table.FirstHeld(key) }); ok {
		want, isHeld := m.firstHeld(table, key)
		kit.Eq(m, "a job is held", found, isHeld)
		kit.Eq(m, "first held job", got.Offset, want)
	}
}

func (m *model) compareScheduledBefore(table *Table) {
	const key = 1
	below := m.rng.Int64N(table.Next() + 2)
	got, ok := read(m, func() ([]Job, error) { return table.ScheduledBefore(key, below, math.MaxInt) })
	want := slices.DeleteFunc(kit.Must(table.Scan(ByOffset, Start, math.MaxInt))(m), func(span Job) bool {
		return span.State != Scheduled || span.Key != key || span.End() > below
	})
	if ok && !slices.Equal(got, want) {
		m.Fatalf("scheduled below %d are %+v, want %+v", below, got, want)
	}
}

func (m *model) compareArrival(table *Table) {
	from := Start
	for _, e := range m.entries(table, Arrivals) {
		if got, _, ok := find(m, func() (Arrival, bool, error) { return table.ArrivalFrom(from) }); ok {
			kit.Eq(m, "arrival", got, m.arrivals[listedEntry{table.partition, Arrivals, e}])
		}
		from = e.Next()
	}
	_, found, _ := find(m, func() (Arrival, bool, error) { return table.ArrivalFrom(from) })
	kit.Eq(m, "an arrival after the last", found, false)
}

func (m *model) compareAccepted(table *Table) {
	for _, e := range m.entries(table, AcceptedIDs) {
		if got, found, ok := find(m, func() (Job, bool, error) { return table.AcceptedAt(e) }); ok {
			id := m.listed[listedEntry{table.partition, AcceptedIDs, e}]
			kit.Eq(m, "it owns its id", found, true)
			kit.Eq(m, "accepted job", got, Job{Offset: e.Offset, State: Accepted, ID: id, Attempts: m.owners[id].Attempts, Time: e.At})
		}
	}
}
