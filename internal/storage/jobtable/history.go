package jobtable

import (
	"cmp"
	"encoding/binary"
	"math"
	"slices"
)

// The history lists the finished jobs. The jobs that ended in the same millisecond and the same commit form a chunk, which takes
// one entry in History and one in HistoryByAge. Neighbouring offsets of a chunk share an entry in HistoryByOffset. So a job
// without an id costs only a few bytes.

// Ended is a finished job, or a span of them. Times are in ms of the wall clock.
type Ended struct {
	Offset, Followers int64
	End
	ID       string
	Attempts int32
	Reason   string // of its last failure
	Started  int64  // when its last attempt began; 0: it has had none, or the time is not known
	Time     int64

	// RecordTime is the timestamp of its record, or 0 if that is not known. Of the calls that read, only InHistory sets it.
	RecordTime int64

	// Position is the position of the span's first job in the index History. Each further job comes just before the previous one.
	Position Entry
}

// The limits of a chunk. Its jobs take the low bits of a position.
const (
	chunkJobBits  = 16
	maxChunkJobs  = 1 << chunkJobBits
	maxChunkBytes = 32 << 10
)

// openChunk collects the jobs that have ended most recently, and are in no index yet.
type openChunk struct {
	time  int64
	jobs  int64
	value []byte
	runs  []Run
	ids   []idInHistory

	recordTimes    []byte // for each span, the difference from the previous span's RecordTime
	lastRecordTime int64
}

// Run is a range [Offset, End) of offsets that are in the history.
type Run struct {
	Offset, End int64
	Time        int64 // at which their jobs have ended

	chunk int64 // Entry.Offset in History
}

type idInHistory struct {
	id     string
	offset int64
}

func (c *openChunk) add(e *Ended) {
	ran := int64(0)
	if e.Started != 0 {
		ran = max(e.Time-e.Started, 0) + 1
	}
	c.value = appendVarints(c.value, e.Offset, e.Followers, int64(e.Outcome), int64(e.Attempts), ran)
	c.value = appendText(appendText(c.value, e.ID), e.Reason)
	c.value = append(appendVarints(c.value, int64(len(e.Value))), e.Value...)
	c.recordTimes = appendVarints(c.recordTimes, e.RecordTime-c.lastRecordTime)
	c.lastRecordTime = e.RecordTime
	c.note(e)
}

// note adds a span to the chunk's count, runs and ids, without encoding it.
func (c *openChunk) note(e *Ended) {
	c.time = e.Time
	c.jobs += e.Followers + 1
	c.runs = append(c.runs, Run{Offset: e.Offset, End: e.Offset + e.Followers + 1})
	if e.ID != "" {
		c.ids = append(c.ids, idInHistory{e.ID, e.Offset})
	}
}

// mergedRuns returns the chunk's offsets in as few runs as possible.
func (c *openChunk) mergedRuns() (merged []Run) {
	slices.SortFunc(c.runs, func(a, b Run) int { return cmp.Compare(a.Offset, b.Offset) })
	for _, run := range c.runs {
		if last := len(merged) - 1; last >= 0 && merged[last].End == run.Offset {
			merged[last].End = run.End
		} else {
			merged = append(merged, run)
		}
	}
	return merged
}

// AddToHistory adds a finished job or span, which must not be in the history yet. It keeps no reference to e, and needs no read.
func (t *Table) AddToHistory(e Ended) {
	for left := e.Followers + 1; left > 0; {
		if t.chunk.time != e.Time || t.chunk.jobs == maxChunkJobs || len(t.chunk.value) >= maxChunkBytes {
			t.sealChunk()
		}
		n := min(left, maxChunkJobs-t.chunk.jobs)
		e.Followers = n - 1
		t.chunk.add(&e)
		e.Offset += n
		left -= n
	}
	t.touchYoung()
}

// sealChunk moves the open chunk into the history's indexes. Call it before each read of those indexes, and before each commit.
func (t *Table) sealChunk() {
	if t.chunk.jobs > 0 {
		t.sealChunkAs(maxOffset-t.Sequence()<<chunkJobBits, t.next)
	}
}

// sealChunkAs seals the open chunk under the given number. unread is the offset that UnreadAfter will return for it.
func (t *Table) sealChunkAs(number, unread int64) {
	c := &t.chunk
	t.addEntry(History, Entry{-c.time, number}, slices.Clone(c.value))
	t.addEntry(HistoryByAge, Entry{c.time, number}, append(appendVarints(nil, unread), c.recordTimes...))
	for _, run := range c.mergedRuns() {
		t.addEntry(HistoryByOffset, Entry{Offset: run.End - 1}, appendVarints(nil, run.End-run.Offset, c.time, number))
	}
	for _, owner := range c.ids {
		t.setKey(historyIDKey(owner.id, c.time, owner.offset), nil)
	}
	*c = openChunk{value: c.value[:0], runs: c.runs[:0], ids: c.ids[:0], recordTimes: c.recordTimes[:0]}
}

func historyIDPrefix(id string) string { return string([]byte{kindHistoryID, byte(len(id))}) + id }

// historyIDKey orders the jobs of an id from the newest to the oldest.
func historyIDKey(id string, time, offset int64) string {
	k := append(append(make([]byte, 0, 128), kindHistoryID, byte(len(id))), id...)
	k = binary.BigEndian.AppendUint64(k, uint64(-time)^1<<63)
	return string(binary.BigEndian.AppendUint64(k, uint64(maxOffset-offset)))
}

// decodeChunk returns the jobs of an entry of History, in the order in which they have ended.
func decodeChunk(at Entry, v []byte) (jobs []Ended, err error) {
	r := reader{rest: v}
	position := at
	for len(r.rest) > 0 && !r.failed {
		e := Ended{
			Offset: r.upTo(maxOffset), Followers: r.upTo(maxChunkJobs - 1), Time: -at.At, Position: position,
			Outcome:  Outcome(r.upTo(int64(outcomeCount - 1))),
			Attempts: int32(r.upTo(math.MaxInt32)),
		}
		if ran := r.number(); ran > 0 {
			e.Started = e.Time - (ran - 1)
		}
		e.ID = r.text(MaxID)
		e.Reason = r.text(math.MaxInt32)
		e.Value = append(e.Value, r.text(math.MaxInt32)...)
		position.Offset -= e.Followers + 1
		jobs = append(jobs, e)
	}
	if r.failed || len(jobs) == 0 {
		return nil, corrupt("history of jobs", v)
	}
	return jobs, nil
}

func (t *Table) readChunk(at Entry) ([]Ended, error) {
	value, found, err := t.valueOf(History, at)
	if !found {
		return nil, cmp.Or(err, errMismatch)
	}
	return decodeChunk(at, value)
}

// readChunkWithRecordTimes returns the jobs of a chunk with RecordTime set. The record times are stored at the end of the chunk's
// value in HistoryByAge.
func (t *Table) readChunkWithRecordTimes(time, number int64) ([]Ended, error) {
	spans, err := t.readChunk(Entry{-time, number})
	if err != nil {
		return nil, err
	}
	value, _, err := t.valueOf(HistoryByAge, Entry{time, number})
	if err != nil {
		return nil, err
	}
	return spans, decodeRecordTimes(value, spans)
}

func decodeRecordTimes(v []byte, spans []Ended) error {
	r := reader{rest: v}
	r.number()
	if len(r.rest) > 0 {
		recordTime := int64(0)
		for i := range spans {
			recordTime += r.number()
			spans[i].RecordTime = recordTime
		}
	}
	if r.failed {
		return corrupt("age of the history", v)
	}
	return nil
}

// Job returns one job of the span.
func (e Ended) Job(offset int64) Ended {
	e.Position.Offset -= offset - e.Offset
	e.Offset = offset
	e.Followers = 0
	return e
}

// HistoryFrom returns up to limit jobs of the history from a position on, the newest first, with spans split into single jobs. It
// may return fewer than there are, but returns none only at the end of the history.
func (t *Table) HistoryFrom(from Entry, limit int) (jobs []Ended, err error) {
	t.sealChunk()
	for len(jobs) == 0 {
		entries, err := t.Entries(History, from, 1)
		if len(entries) == 0 {
			return nil, err
		}
		spans, err := t.readChunk(entries[0])
		if err != nil {
			return nil, err
		}
		for _, span := range slices.Backward(spans) {
			last := span.Offset + span.Followers
			if from.At == span.Position.At && from.Offset > span.Position.Offset-span.Followers {
				last = span.Offset + (span.Position.Offset - from.Offset)
			}
			for offset := last; offset >= span.Offset && len(jobs) < limit; offset-- {
				jobs = append(jobs, span.Job(offset))
			}
		}
		from = entries[0].Next()
	}
	return jobs, nil
}

// HistoryRuns returns the runs that end after an offset, in order and up to limit.
func (t *Table) HistoryRuns(from int64, limit int) (runs []Run, err error) {
	t.sealChunk()
	if t.Spans(HistoryByOffset) == 0 {
		return nil, nil
	}
	add := func(e Entry, value []byte) error {
		run, err := decodeRun(e, value)
		runs = append(runs, run)
		return err
	}
	young := t.indexes[HistoryByOffset].youngIn(Entry{Offset: from}, end, limit)
	to := end
	if len(young) == limit {
		to = young[limit-1]
	}
	err = t.scanStored(HistoryByOffset, Entry{Offset: from}, to, limit, add)
	for _, e := range young {
		err = cmp.Or(err, add(e, t.indexes[HistoryByOffset].values[e]))
	}
	if err != nil {
		return nil, err
	}
	slices.SortFunc(runs, func(a, b Run) int { return cmp.Compare(a.Offset, b.Offset) })
	return runs[:min(len(runs), limit)], nil
}

func decodeRun(e Entry, v []byte) (Run, error) {
	r := reader{rest: v}
	r.require(e.Offset <= maxOffset)
	run := Run{Offset: e.Offset + 1 - r.upTo(e.Offset+1), End: e.Offset + 1, Time: r.number(), chunk: r.number()}
	if r.failed {
		return Run{}, corrupt("offsets of the history", v)
	}
	return run, nil
}

// InHistory returns the job at an offset.
func (t *Table) InHistory(offset int64) (_ Ended, ok bool, err error) {
	runs, err := t.HistoryRuns(offset, 1)
	if len(runs) == 0 || runs[0].Offset > offset {
		return Ended{}, false, err
	}
	spans, err := t.readChunkWithRecordTimes(runs[0].Time, runs[0].chunk)
	if err != nil {
		return Ended{}, false, err
	}
	for _, span := range spans {
		if span.Offset <= offset && offset <= span.Offset+span.Followers {
			return span.Job(offset), true, nil
		}
	}
	return Ended{}, false, errMismatch
}

// HistoryOfID returns the newest job with this id in the history. If before is not nil, only jobs that ended earlier than *before
// count.
func (t *Table) HistoryOfID(id string, before *Ended) (_ Ended, ok bool, err error) {
	t.sealChunk()
	if t.Spans(History) == 0 || len(id) > MaxID {
		return Ended{}, false, nil
	}
	from := historyIDPrefix(id)
	to := historyIDKey(id, math.MinInt64+1, 0)
	if before != nil {
		from = historyIDKey(id, before.Time, before.Offset) + "\x00"
	}
	offset := int64(-1)
	err = t.buffered.scan(from, to, func(key, _ []byte) (more bool) {
		if len(key) == len(to) {
			offset = maxOffset - int64(binary.BigEndian.Uint64(key[len(key)-8:]))
		}
		return offset < 0
	})
	if err != nil || offset < 0 {
		return Ended{}, false, err
	}
	job, ok, err := t.InHistory(offset)
	if !ok || job.ID != id {
		return Ended{}, false, cmp.Or(err, errMismatch)
	}
	return job, true, nil
}

// OldestInHistory returns when the oldest job of the history has ended.
func (t *Table) OldestInHistory() (time int64, ok bool, err error) {
	first, ok, err := t.FirstEntry(HistoryByAge)
	if t.chunk.jobs > 0 && err == nil && (!ok || t.chunk.time < first.At) {
		return t.chunk.time, true, nil
	}
	return first.At, ok, err
}

// UnreadAfter finds the first job of the history that ended at or after a time, and returns what Next was then. So every finished
// job at or above the returned offset has ended since that time. ok is false if no job of the history has ended since.
func (t *Table) UnreadAfter(time int64) (offset int64, ok bool, err error) {
	t.sealChunk()
	entries, err := t.Entries(HistoryByAge, Entry{At: time}, 1)
	if len(entries) == 0 {
		return 0, false, err
	}
	value, _, err := t.valueOf(HistoryByAge, entries[0])
	if err == nil {
		offset, err = decodeUnread(value)
	}
	return offset, err == nil, err
}

func decodeUnread(v []byte) (int64, error) {
	r := reader{rest: v}
	offset := r.upTo(maxOffset)
	if r.failed {
		return 0, corrupt("age of the history", v)
	}
	return offset, nil
}

// Forgotten counts what has left the history.
type Forgotten struct {
	Jobs, Bytes int64
	Keys        int // keys of the store that the removal has changed
}

// ForgetOldest removes one chunk from the history: its oldest jobs, which all ended at the same time.
func (t *Table) ForgetOldest() (Forgotten, error) {
	t.sealChunk()
	first, ok, err := t.FirstEntry(HistoryByAge)
	if !ok {
		return Forgotten{}, err
	}
	// HistoryByAge lists the chunks of one millisecond from newest to oldest. Prefer the chunk with the lowest offsets, since
	// removing it frees the most for GC.
	lowest, ok, err := t.FirstEntry(HistoryByOffset)
	if !ok {
		return Forgotten{}, cmp.Or(err, errMismatch)
	}
	oldest, err := t.Entries(HistoryByAge, first, 2)
	if err != nil {
		return Forgotten{}, err
	}
	if len(oldest) == 2 && oldest[1].At == first.At {
		runs, err := t.HistoryRuns(lowest.Offset, 1)
		if err != nil {
			return Forgotten{}, err
		}
		if len(runs) > 0 && runs[0].Time == first.At {
			first.Offset = runs[0].chunk
		}
	}
	return t.forgetChunk(first.At, first.Offset)
}

// KeyRange is the keys of the store from From up to To.
type KeyRange struct{ From, To []byte }

// HistoryKeys returns the ranges of keys that hold the jobs which ended up to a time, with their results. The last range covers
// all timelines, whatever their time.
func (t *Table) HistoryKeys(until int64) []KeyRange {
	return []KeyRange{
		{t.draft.storedKey(Entry{At: -until}.key(History)), t.draft.storedKey(end.key(History))},
		{t.draft.storedKey(timelineKey(0)), t.draft.storedKey(timelineKey(maxOffset))},
	}
}

// historyPrefixes has the beginnings of all keys that only finished jobs have.
var historyPrefixes = [...]string{
	string(rune(History)), string(rune(HistoryByAge)), string(rune(HistoryByOffset)), string(rune(kindHistoryID)),
	noteKey(tableNotes, timelineAgeList, ""), noteKey(tableNotes, timelineNote, ""),
}

// EndOfHistory lets a scan skip the history. If key belongs to the history, it returns the first key after all keys of the same
// kind. Otherwise it returns "". Neither key has the table's prefix.
func EndOfHistory(key []byte) string {
	for _, prefix := range historyPrefixes {
		if len(key) >= len(prefix) && string(key[:len(prefix)]) == prefix {
			return prefixEnd(prefix)
		}
	}
	return ""
}

// NoteHistoryArrived tells the table that the keys of its history were added to the store after the table was opened. Before this
// call the table must not be asked for its oldest job or timeline, since it would cache the answer.
func (t *Table) NoteHistoryArrived() { t.lists[timelineAgeList-firstTableList] = list{} }

// ForgetFrom removes the jobs with offsets in [offset, NoRecord) from the history, and all other jobs of their chunks.
func (t *Table) ForgetFrom(offset int64) error {
	for {
		runs, err := t.HistoryRuns(offset, 1)
		if len(runs) == 0 || runs[0].Offset >= NoRecord {
			return err
		}
		if _, err := t.forgetChunk(runs[0].Time, runs[0].chunk); err != nil {
			return err
		}
	}
}

func (t *Table) forgetChunk(time, number int64) (gone Forgotten, err error) {
	spans, err := t.readChunk(Entry{-time, number})
	if err != nil {
		return gone, err
	}
	var c openChunk
	for _, span := range spans {
		c.add(&span)
	}
	runs := c.mergedRuns()
	t.removeEntry(History, Entry{-time, number})
	t.removeEntry(HistoryByAge, Entry{time, number})
	for _, run := range runs {
		t.removeEntry(HistoryByOffset, Entry{Offset: run.End - 1})
	}
	for _, owner := range c.ids {
		t.deleteKey(historyIDKey(owner.id, time, owner.offset))
	}
	return Forgotten{Jobs: c.jobs, Bytes: int64(len(c.value)), Keys: 2 + len(runs) + len(c.ids)}, nil
}
