package jobtable

import (
	"bytes"
	"cmp"
	"slices"
)

// Get returns the span that contains an offset, or the zero Job if there is none.
func (t *Table) Get(offset int64) (Job, error) {
	job, err := t.endingAt(offset)
	mayBeInSpan := t.Count(ByOffset) > t.Spans(ByOffset)
	if err != nil || job.State != Finished || !mayBeInSpan {
		return job, err
	}
	later, err := t.Scan(ByOffset, Entry{Offset: offset}, 1)
	if len(later) == 0 || later[0].Offset > offset {
		return Job{}, err
	}
	return later[0], nil
}

// GetSingle is like Get, for a job that cannot be part of a longer span, such as a job with an id. It is faster than Get if the
// job does not exist.
func (t *Table) GetSingle(offset int64) (Job, error) { return t.endingAt(offset) }

// endingAt returns the span with that last offset, or the zero Job.
func (t *Table) endingAt(last int64) (job Job, err error) {
	if young := t.young[last]; young != nil {
		return *young, nil
	}
	x := t.indexes[ByOffset]
	e := Entry{Offset: last}
	if x == nil || x.storedEntries() == 0 || e.before(x.firstStored()) || x.isDeleted(e) {
		return job, nil
	}
	return t.storedJob(last)
}

// jobOf returns the span of an entry.
func (t *Table) jobOf(i Index, e Entry) (job Job, err error) {
	if value, isPrefetched := t.indexes[i].prefetched[e]; isPrefetched {
		job, err = decodeJob(e.Offset, []byte(value))
	} else {
		job, err = t.endingAt(e.Offset)
	}
	if err == nil && !job.isAt(i, e) {
		err = errMismatch
	}
	return job, err
}

func (j *Job) isAt(i Index, e Entry) bool {
	indexes := j.indexes()
	return slices.Contains(indexes[:], i) && j.entryIn(i) == e
}

// FirstEntry returns the first entry of an index.
func (t *Table) FirstEntry(i Index) (_ Entry, ok bool, err error) {
	x := t.indexes[i]
	if x == nil || x.entries == 0 {
		return Entry{}, false, nil
	}
	first := end
	if x.young.len() > 0 {
		first = x.young.first()
	}
	if x.storedEntries() == 0 || first.before(x.firstStored()) {
		return first, true, nil
	}

	if len(x.head) == 0 {
		if err := t.readHead(i); err != nil {
			return Entry{}, false, err
		}
	}
	if x.head[0].before(first) {
		first = x.head[0]
	}
	return first, true, nil
}

func (t *Table) readHead(i Index) error {
	x := t.indexes[i]
	var head []Entry
	x.prefetched = nil
	err := t.scanStored(i, x.unread, end, t.topic.headLength(), func(e Entry, value []byte) error {
		head = append(head, e)
		if len(value) > 0 && (i.repeatsJobs() || i == AcceptedIDs || i == FreedIDs) {
			if x.prefetched == nil {
				x.prefetched = map[Entry]string{}
			}
			x.prefetched[e] = string(value)
		}
		return nil
	})
	if err != nil || len(head) == 0 {
		return cmp.Or(err, errMismatch)
	}
	x.head = head
	x.unread = head[len(head)-1].Next()
	return nil
}

// First returns the first span of an index of jobs.
func (t *Table) First(i Index) (_ Job, ok bool, err error) {
	e, ok, err := t.FirstEntry(i)
	if !ok {
		return Job{}, false, err
	}
	job, err := t.jobOf(i, e)
	return job, err == nil, err
}

// scanStored visits the stored entries in [from, to) that are not deleted, up to limit. A value is valid during its
// visit.
func (t *Table) scanStored(i Index, from, to Entry, limit int, visit func(Entry, []byte) error) (err error) {
	x := t.indexes[i]
	if x == nil || x.storedEntries() == 0 {
		return nil
	}
	if from.before(x.firstStored()) {
		from = x.firstStored()
	}
	left := min(int64(limit), x.storedEntries()) // tombstones may follow the last entry
	scanErr := t.draft.scanEntries(i, from, to, func(e storedEntry) (more bool) {
		if !x.isDeleted(e.Entry) {
			err = visit(e.Entry, e.value)
			left--
		}
		return err == nil && left > 0
	})
	return cmp.Or(scanErr, err)
}

// Entries returns the entries of an index from a position on, up to limit, which is at least 1.
func (t *Table) Entries(i Index, from Entry, limit int) ([]Entry, error) {
	return t.entriesIn(i, from, end, limit)
}

// entriesIn returns up to limit entries of an index in [from, to).
func (t *Table) entriesIn(i Index, from, to Entry, limit int) (entries []Entry, err error) {
	x := t.indexes[i]
	if x == nil || x.entries == 0 {
		return nil, nil
	}
	young := x.youngIn(from, to, limit)
	if len(young) == limit {
		to = young[limit-1]
	}

	n, _ := slices.BinarySearchFunc(x.head, from, compareEntries)
	for ; n < len(x.head) && x.head[n].before(to) && len(entries) < limit; n++ {
		entries = append(entries, x.head[n])
	}
	if len(entries) < limit && !x.hasWholeHead() {
		if from.before(x.unread) {
			from = x.unread
		}
		err = t.scanStored(i, from, to, limit-len(entries), func(e Entry, _ []byte) error {
			entries = append(entries, e)
			return nil
		})
	}
	if err != nil {
		return nil, err
	}

	entries = append(entries, young...)
	slices.SortFunc(entries, compareEntries)
	return entries[:min(len(entries), limit)], nil
}

// Scan returns up to limit spans of an index of jobs, from a position on. The first span may begin before the position.
func (t *Table) Scan(i Index, from Entry, limit int) ([]Job, error) {
	if i == ByOffset {
		return t.scanByOffset(from, limit)
	}
	return t.jobsIn(i, from, end, limit)
}

func (t *Table) jobsIn(i Index, from, to Entry, limit int) ([]Job, error) {
	entries, err := t.entriesIn(i, from, to, limit)
	jobs := make([]Job, len(entries))
	for n := 0; n < len(entries) && err == nil; n++ {
		jobs[n], err = t.jobOf(i, entries[n])
	}
	if err != nil {
		return nil, err
	}
	return jobs, nil
}

// scanByOffset implements Scan for the index ByOffset. Its values are the jobs themselves, so one scan reads them all.
func (t *Table) scanByOffset(from Entry, limit int) (jobs []Job, err error) {
	if t.Spans(ByOffset) == 0 {
		return nil, nil
	}
	young := t.indexes[ByOffset].youngIn(from, end, limit)
	to := end
	if len(young) == limit {
		to = young[limit-1]
	}
	err = t.scanStored(ByOffset, from, to, limit, func(e Entry, value []byte) error {
		if changed := t.young[e.Offset]; changed != nil {
			jobs = append(jobs, *changed)
			return nil
		}
		job, err := decodeJob(e.Offset, value)
		jobs = append(jobs, job)
		return err
	})
	if err != nil {
		return nil, err
	}

	for _, e := range young {
		jobs = append(jobs, *t.young[e.Offset])
	}
	if len(young) > 0 {
		slices.SortFunc(jobs, func(a, b Job) int { return cmp.Compare(a.Offset, b.Offset) })
	}
	return jobs[:min(len(jobs), limit)], nil
}

// ScheduledBefore returns the scheduled spans of a key that end below an offset, up to limit. See HasKeyIndex.
func (t *Table) ScheduledBefore(key, offset int64, limit int) ([]Job, error) {
	return t.jobsIn(ScheduledByKey, Entry{At: key}, Entry{key, offset}, limit)
}

// valueOf returns the value of an entry that is not a job, and whether the table has the entry. The caller must not change the value.
func (t *Table) valueOf(i Index, e Entry) (value []byte, found bool, err error) {
	x := t.indexes[i]
	if x == nil {
		return nil, false, nil
	}
	if young, ok := x.values[e]; ok {
		return young, true, nil
	}
	if x.storedEntries() == 0 || x.isDeleted(e) {
		return nil, false, nil
	}
	found, err = t.draft.getEntry(i, e, func(stored []byte) error {
		value = bytes.Clone(stored)
		return nil
	})
	return value, found, err
}
