package meta

import (
	"cmp"
	"encoding/binary"
	"fmt"
	"slices"

	"github.com/runnelmq/runnel/internal/kafka"
)

// spaceJobs has the same prefixes as spaceQueueState: a partition and a queue's name. An Index or a kind follows.
const spaceJobs = 0x0b

const (
	kindLine     = 'k'
	kindLostJobs = 'x'
)

func (p PartitionID) jobsPrefix(queue string) []byte {
	prefix := p.floorKey(queue)
	prefix[0] = spaceJobs
	return prefix
}

const entryKeyLength = 17

// key returns the key of an entry. The sign bit is flipped, so that negative numbers come first.
func (e Entry) key(index Index) string {
	var k [entryKeyLength]byte
	k[0] = byte(index)
	binary.BigEndian.PutUint64(k[1:], uint64(e.At)^1<<63)
	binary.BigEndian.PutUint64(k[9:], uint64(e.Offset))
	return string(k[:])
}

func decodeEntry(key string) (Entry, error) {
	k := []byte(key)
	if len(k) != entryKeyLength {
		return Entry{}, corrupt("index of jobs", k)
	}
	return Entry{int64(binary.BigEndian.Uint64(k[1:]) ^ 1<<63), int64(binary.BigEndian.Uint64(k[9:]))}, nil
}

func compareEntries(a, b Entry) int {
	if a.At != b.At {
		return cmp.Compare(a.At, b.At)
	}
	return cmp.Compare(a.Offset, b.Offset)
}

// JobBook holds the jobs of one queue in one partition, with their indexes. Its memory does not follow their number.
//
// Changes need no read and cannot fail. They are visible at once, and reach the store through Stage. Not safe for
// concurrent use.
type JobBook struct {
	draft      draft
	partition  int32
	ids        *JobIDs
	sequence   int64
	unreadable int64
	lines      int64 // their number
	hasPreload bool  // preloadLines has run
	indexes    [indexCount]indexHead
	cache      bookCache
}

// indexHead is the first entries of an index. With it, neither finding the first entry nor removing it reads the store,
// where each removal leaves a tombstone that a scan would have to pass.
type indexHead struct {
	count   int64   // of the whole index
	entries []Entry // sorted
	unread  Entry   // if entries is not the whole index: it has all that come before this one
}

// headLength is the number of entries that a head is filled with. It grows to twice that.
const headLength = 128

func (h *indexHead) add(e Entry) {
	isWhole := h.count == int64(len(h.entries))
	h.count++
	if !isWhole && compareEntries(e, h.unread) >= 0 {
		return
	}
	i, _ := slices.BinarySearchFunc(h.entries, e, compareEntries)
	h.entries = slices.Insert(h.entries, i, e)
	if len(h.entries) >= 2*headLength {
		h.unread = h.entries[headLength]
		h.entries = h.entries[:headLength]
	}
}

func (h *indexHead) remove(e Entry) {
	h.count--
	if i, found := slices.BinarySearchFunc(h.entries, e, compareEntries); found {
		h.entries = slices.Delete(h.entries, i, i+1)
	}
}

// lowerBound returns a position that no entry comes before.
func (h *indexHead) lowerBound() Entry {
	switch {
	case h.count == 0:
		return Entry{}
	case len(h.entries) > 0:
		return h.entries[0]
	}
	return h.unread
}

// NewJobBook opens a book without reading it. stored is from the queue's floor; nil: the book is empty.
func (s *Store) NewJobBook(p PartitionID, queue string, ids *JobIDs, cache *JobCache, stored *JobSummary) *JobBook {
	b := &JobBook{draft: draft{store: s, prefix: p.jobsPrefix(queue)}, partition: p.Partition, ids: ids}
	b.cache.shared = cache
	if stored != nil {
		b.lines = stored.lines
		b.sequence = stored.sequence
		b.unreadable = stored.unreadable
		for i := range b.indexes {
			b.indexes[i] = indexHead{count: stored.counts[i], unread: stored.from[i]}
		}
	}
	return b
}

// Count returns the number of entries of an index.
func (b *JobBook) Count(index Index) int64 { return b.indexes[index].count }

// IsEmpty reports whether the book has no keys.
func (b *JobBook) IsEmpty() bool { return b.Count(ByOffset)+b.Count(Accepted)+b.Count(Vacated) == 0 }

// Unsaved returns the number of changed keys that are in memory.
func (b *JobBook) Unsaved() int {
	if b.draft.changes == nil {
		return 0
	}
	return b.draft.changes.Len()
}

// Unreadable returns the number of jobs with that flag.
func (b *JobBook) Unreadable() int64 { return b.unreadable }

// Sequence returns a number above all that the book has.
func (b *JobBook) Sequence() int64 {
	b.sequence++
	return b.sequence
}

// First returns the first entry of an index.
func (b *JobBook) First(index Index) (_ Entry, ok bool, err error) {
	h := &b.indexes[index]
	if h.count == 0 {
		return Entry{}, false, nil
	}
	if len(h.entries) == 0 {
		entries, err := b.Entries(index, h.unread, int(min(h.count, headLength)))
		if err != nil {
			return Entry{}, false, err
		}
		if len(entries) == 0 {
			return Entry{}, false, errBookMismatch
		}
		h.entries = entries
		h.unread = entries[len(entries)-1].Next()
	}
	return h.entries[0], true, nil
}

// errBookMismatch is damage that no checksum has shown.
var errBookMismatch = fmt.Errorf("%w: the jobs of a queue do not match their index", kafka.ErrCorrupt)

// scan returns the keys of an index from a position on, up to limit.
func (b *JobBook) scan(index Index, from Entry, limit int) ([]change, error) {
	h := &b.indexes[index]
	if h.count == 0 {
		return nil, nil
	}
	if first := h.lowerBound(); compareEntries(from, first) < 0 {
		from = first
	}
	return b.draft.scan(from.key(index), string([]byte{byte(index + 1)}), int(min(int64(limit), h.count)))
}

// Entries returns the entries of an index from a position on, up to limit.
func (b *JobBook) Entries(index Index, from Entry, limit int) ([]Entry, error) {
	found, err := b.scan(index, from, limit)
	entries := make([]Entry, len(found))
	for i := 0; i < len(found) && err == nil; i++ {
		entries[i], err = decodeEntry(found[i].key)
	}
	return entries, err
}

// Jobs returns the jobs from an offset on, up to limit.
func (b *JobBook) Jobs(from int64, limit int) ([]Job, error) {
	found, err := b.scan(ByOffset, Entry{Offset: from}, limit)
	if err != nil {
		return nil, err
	}
	jobs := make([]Job, len(found))
	for i, c := range found {
		e, err := decodeEntry(c.key)
		if err != nil {
			return nil, err
		}
		jobs[i], err = decodeJob(e.Offset, c.value)
		if err != nil {
			return nil, err
		}
	}
	return jobs, nil
}

// Job returns the job at an offset. Its state is NoJob if there is none.
func (b *JobBook) Job(offset int64) (job Job, err error) {
	job.Offset = offset
	if b.Count(ByOffset) == 0 {
		return job, nil
	}
	if cached := b.cache.jobs[offset]; cached != nil {
		return *cached, nil
	}
	_, err = b.draft.get(Entry{Offset: offset}.key(ByOffset), func(v []byte) (err error) {
		job, err = decodeJob(offset, v)
		return err
	})
	return job, err
}

// JobOf returns the job of an entry in the index of a state.
func (b *JobBook) JobOf(state Index, e Entry) (Job, error) {
	job, err := b.Job(e.Offset)
	if err == nil && (job.State != state || job.entry() != e) {
		err = errBookMismatch
	}
	return job, err
}

func (b *JobBook) add(index Index, e Entry, value []byte) {
	b.draft.insert(e.key(index), value)
	b.indexes[index].add(e)
}

// Remove takes an entry out of Accepted or Vacated. Put keeps the other indexes.
func (b *JobBook) Remove(index Index, e Entry) {
	b.draft.delete(e.key(index))
	b.indexes[index].remove(e)
}

// Put replaces old, which is what the book has at the job's offset. Either may have the state NoJob.
func (b *JobBook) Put(old, job Job) {
	at := Entry{Offset: job.Offset}
	switch {
	case old.State == NoJob && job.State == NoJob:
		return
	case old.State == NoJob:
		b.add(ByOffset, at, job.encode())
	case job.State == NoJob:
		b.Remove(ByOffset, at)
	default:
		b.draft.set(at.key(ByOffset), job.encode())
	}

	if old.State != job.State || old.entry() != job.entry() {
		if old.State != NoJob {
			b.Remove(old.State, old.entry())
		}
		if job.State != NoJob {
			b.add(job.State, job.entry(), nil)
		}
	}
	if old.ages() != job.ages() || old.Since != job.Since {
		if old.ages() {
			b.Remove(ByAge, Entry{old.Since, old.Offset})
		}
		if job.ages() {
			b.add(ByAge, Entry{job.Since, job.Offset}, nil)
		}
	}
	if old.Unreadable {
		b.unreadable--
	}
	if job.Unreadable {
		b.unreadable++
	}
	b.cacheJob(&job)
	b.ids.follow(b.partition, &old, &job)
}

// Vacate notes that a job has left its place in the line of a key.
func (b *JobBook) Vacate(key int64) { b.add(Vacated, Entry{At: key, Offset: b.Sequence()}, nil) }

func lineKey(key int64) string {
	return string(binary.BigEndian.AppendUint64([]byte{kindLine}, uint64(key)))
}

// Line returns the line of a key.
func (b *JobBook) Line(key int64) (line Line, err error) {
	if !b.hasPreload {
		b.preloadLines()
	}
	line, isCached := b.cache.lines[key]
	if isCached || int64(len(b.cache.lines)) == b.lines {
		return line, nil
	}
	_, err = b.draft.get(lineKey(key), func(v []byte) (err error) {
		line, err = decodeLine(v)
		return err
	})
	return line, err
}

// maxPreloadedLines bounds the time of preloadLines.
const maxPreloadedLines = 8192

// preloadLines fills the cache with the lines that a former process has left, if those are few. Then a key that is not
// in the cache is known to have none. After an error, Line reads each by itself.
func (b *JobBook) preloadLines() {
	b.hasPreload = true
	if b.lines == 0 || b.lines > maxPreloadedLines {
		return
	}
	found, err := b.draft.scan(string(rune(kindLine)), string(rune(kindLine+1)), int(b.lines))
	for i := 0; i < len(found) && err == nil && len(found[i].key) == len(lineKey(0)); i++ {
		var line Line
		line, err = decodeLine(found[i].value)
		b.cacheLine(int64(binary.BigEndian.Uint64([]byte(found[i].key[1:]))), line)
	}
}

// SetLine replaces the line of a key. It must come from Line.
func (b *JobBook) SetLine(key int64, line Line) {
	existed := line.exists
	line.exists = !line.isEmpty()
	value := appendVarints(make([]byte, 0, 8), line.Places, line.Held, line.HeldFrom)
	switch {
	case existed && line.exists:
		b.draft.set(lineKey(key), value)
	case existed:
		b.draft.delete(lineKey(key))
		b.lines--
	case line.exists:
		b.draft.insert(lineKey(key), value)
		b.lines++
	}
	b.cacheLine(key, line)
}

// FirstHeld returns the first held job of a key, whose line has one.
func (b *JobBook) FirstHeld(key int64, line Line) (Job, error) {
	from := Entry{key, line.HeldFrom}
	head := b.indexes[JobHeld].entries
	i, _ := slices.BinarySearchFunc(head, from, compareEntries)
	entries := head[i:]
	if len(entries) == 0 {
		var err error
		entries, err = b.Entries(JobHeld, from, 1)
		if err != nil {
			return Job{}, err
		}
	}
	if len(entries) == 0 || entries[0].At != key {
		return Job{}, errBookMismatch
	}
	return b.JobOf(JobHeld, entries[0])
}

// Remember keeps the id of a job that was accepted at that time, after Put has removed the job.
func (b *JobBook) Remember(job Job, at int64) {
	b.add(Accepted, Entry{at, job.Offset}, []byte(job.ID))
	b.ids.set(job.ID, IDOwner{
		JobPlace: JobPlace{b.partition, job.Offset}, Accepted: true, Time: at, Attempts: job.Attempts,
	})
}

// AcceptedID returns the id of an entry of Accepted, and its owner. ok is false if a later job has taken the id.
func (b *JobBook) AcceptedID(e Entry) (id string, owner IDOwner, ok bool, err error) {
	_, err = b.draft.get(e.key(Accepted), func(v []byte) error {
		id = string(v)
		return nil
	})
	if err != nil {
		return "", owner, false, err
	}
	owner, found, err := b.ids.Owner(id)
	return id, owner, found && owner.Accepted && owner.JobPlace == JobPlace{b.partition, e.Offset}, err
}

// Forget removes an entry of Accepted, and frees its id.
func (b *JobBook) Forget(e Entry) error {
	id, _, ok, err := b.AcceptedID(e)
	if err != nil {
		return err
	}
	if ok {
		b.ids.free(id)
	}
	b.Remove(Accepted, e)
	return nil
}

// Clear removes everything. Owners of ids stay, so check each against its job.
func (b *JobBook) Clear() {
	b.draft.clear()
	b.indexes = [indexCount]indexHead{}
	b.unreadable = 0
	b.lines = 0
	b.DropCache()
}

// IsCleared reports whether the store may still have keys from before Clear.
func (b *JobBook) IsCleared() bool { return b.draft.cleared }

// Stage adds the book's changes to the batch. It takes the floor of the runs, with the exported fields of its summary,
// and returns the floor that belongs into the same batch. If that is committed, Saved must follow.
func (b *JobBook) Stage(batch *Batch, floor QueueFloor) QueueFloor {
	b.draft.stage(batch)
	if b.IsEmpty() {
		floor.Jobs = nil
		return floor
	}

	if b.Count(ByOffset) > 0 {
		_, _, _ = b.First(ByOffset) // without it the bound is only lower than it could be
		floor.Offset = min(floor.Offset, b.indexes[ByOffset].lowerBound().Offset)
	}
	floor.Jobs.sequence = b.sequence
	floor.Jobs.unreadable = b.unreadable
	floor.Jobs.lines = b.lines
	for i := range b.indexes {
		floor.Jobs.counts[i] = b.indexes[i].count
		floor.Jobs.from[i] = b.indexes[i].lowerBound()
	}
	return floor
}

// Saved follows the commit of the last batch of Stage.
func (b *JobBook) Saved() { b.draft.saved() }
