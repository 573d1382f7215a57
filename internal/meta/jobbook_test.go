package meta

import (
	"fmt"
	"maps"
	"math"
	"math/rand/v2"
	"slices"
	"testing"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/internal/vfs"
)

// The stored bytes are those of docs/reference/format.md.
func TestJobFormat(t *testing.T) {
	job := Job{
		Offset: 3, State: JobRetrying, Attempts: 2, Crashes: 1, ID: "i", Key: 3, NotBefore: 4, Since: 5, Wave: 6,
		RetryAt: -1, Time: 7, Reason: "r", HasPlace: true, Unreadable: true,
	}
	kit.Eq(t, "prefix", fmt.Sprintf("%x", PartitionID{TopicID{15: 1}, 2}.jobsPrefix("q")),
		fmt.Sprintf("0b%032x%08x0171", 1, 2))
	kit.Eq(t, "entry", fmt.Sprintf("%x", job.entry().key(job.State)), "067fffffffffffffff0000000000000003")
	kit.Eq(t, "job", fmt.Sprintf("%x", job.encode()), "064101"+"0406080a0c010e02"+"6972")
	kit.Eq(t, "decoded", kit.Must(decodeJob(3, job.encode()))(t), job)
}

func FuzzJobKeys(f *testing.F) {
	prefix := id(1, 0).jobsPrefix("q")
	job := Job{State: JobDead, ID: "i", Reason: "r"}
	f.Add(append(prefix, Entry{}.key(ByOffset)...), job.encode())
	f.Add(append(id(1, allPartitions).jobsPrefix("q"), ownerKey("i")...), []byte{0, 2, 4, 6})
	f.Add(id(1, 0).floorKey("q"), QueueFloor{Jobs: &JobSummary{RunsFrom: 1}}.encode())
	f.Fuzz(func(t *testing.T, k, v []byte) {
		_ = checkQueueKey(k, v)
		if job, err := decodeJob(0, v); err == nil {
			kit.Eq(t, "job", kit.Must(decodeJob(0, job.encode()))(t), job)
		}
		if floor, ok := decodeQueueFloor(v); ok {
			again, _ := decodeQueueFloor(floor.encode())
			kit.Eq(t, "floor", again.encode(), floor.encode())
		}
	})
}

// bookModel is a book beside a map of its jobs.
type bookModel struct {
	*testing.T
	rng   *rand.Rand
	store *Store
	ids   *JobIDs
	book  *JobBook
	jobs  map[int64]Job
}

func (m *bookModel) change() {
	offset := m.rng.Int64N(1500)
	job := Job{Offset: offset, State: Index(m.rng.IntN(int(JobDead) + 1))}
	if m.rng.IntN(2) == 0 {
		job.State = JobScheduled // so that one index outgrows its head
	}
	if job.State != NoJob {
		job.ID = fmt.Sprint(offset)
		job.NotBefore = m.rng.Int64N(100) - 50
		job.Since = m.rng.Int64N(100)
	}
	old := m.jobs[offset]
	old.Offset = offset
	m.put(old, job)
}

func (m *bookModel) put(old, job Job) {
	m.book.Put(old, job)
	m.jobs[job.Offset] = job
	if job.State == NoJob {
		delete(m.jobs, job.Offset)
	}
}

// commit stores the book, with changes in the meantime. It may fail before or after it has taken effect.
func (m *bookModel) commit(meanwhile int, takesEffect, succeeds bool) {
	b := m.store.NewBatch()
	b.SetQueueFloor(id(1, 0), "q", m.book.Stage(b, QueueFloor{Offset: 2000, Jobs: &JobSummary{RunsFrom: 2000}}))
	m.ids.Stage(b)
	for range meanwhile {
		m.change()
	}
	if takesEffect {
		kit.Check(m, b.Commit(false))
	}
	if succeeds {
		m.book.Saved()
		m.ids.Saved()
	}
}

func (m *bookModel) reopen() {
	m.commit(0, true, true)
	floor, _, err := m.store.QueueState(id(1, 0), "q")
	kit.Check(m, err)
	for offset := range m.jobs {
		kit.Eq(m, "the floor is below each job", floor.Offset <= offset, true)
	}
	m.ids = m.store.NewJobIDs(id(1, 0).Topic, "q")
	m.book = m.store.NewJobBook(id(1, 0), "q", m.ids, new(JobCache), floor.Jobs)
}

func (m *bookModel) check() {
	want := map[Index][]Entry{}
	for _, offset := range slices.Sorted(maps.Keys(m.jobs)) {
		job := m.jobs[offset]
		want[ByOffset] = append(want[ByOffset], Entry{Offset: offset})
		want[job.State] = append(want[job.State], job.entry())
		if job.ages() {
			want[ByAge] = append(want[ByAge], Entry{job.Since, offset})
		}
	}
	for index := JobReady; index <= ByAge; index++ {
		slices.SortFunc(want[index], compareEntries)
		got := kit.Must(m.book.Entries(index, FirstEntry, math.MaxInt))(m)
		if !slices.Equal(got, want[index]) || m.book.Count(index) != int64(len(got)) {
			m.Fatalf("index %d has %v, want %v", index, got, want[index])
		}
	}

	offset := m.rng.Int64N(1500)
	job := m.jobs[offset]
	job.Offset = offset
	kit.Eq(m, "job", kit.Must(m.book.Job(offset))(m), job)
	_, isOwner, err := m.ids.Owner(fmt.Sprint(offset))
	kit.Check(m, err)
	kit.Eq(m, "it owns its id", isOwner, job.IsOpen())
	kit.Eq(m, "it is found dead", len(kit.Must(m.ids.Dead(fmt.Sprint(offset)))(m)) == 1, job.IsDead())

	for _, e := range want[JobScheduled][:m.rng.IntN(len(want[JobScheduled])/2+1)] {
		first, _, err := m.book.First(JobScheduled)
		kit.Check(m, err)
		kit.Eq(m, "first", first, e)
		m.put(m.jobs[e.Offset], Job{Offset: e.Offset})
	}
}

// Jobs, indexes and ids agree with a map, through commits that fail or overlap with changes, and through restarts.
func TestJobBookAsAModel(t *testing.T) {
	m := &bookModel{T: t, rng: kit.Rand(t), store: open(t, vfs.NewSim(1)), jobs: map[int64]Job{}}
	defer m.store.Close()
	m.ids = m.store.NewJobIDs(id(1, 0).Topic, "q")
	m.book = m.store.NewJobBook(id(1, 0), "q", m.ids, new(JobCache), nil)
	for range kit.Rounds(60, 600) {
		for range m.rng.IntN(600) {
			m.change()
		}
		switch n := m.rng.IntN(20); {
		case n == 0:
			m.book.Clear()
			m.ids.Clear()
			clear(m.jobs)
		case n < 4:
			m.reopen()
		case n < 16:
			m.commit(m.rng.IntN(100), n >= 6, n >= 8)
		}
		m.check()
	}
}
