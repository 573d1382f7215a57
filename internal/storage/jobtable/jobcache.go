package jobtable

import "slices"

// jobCache keeps the stored jobs of the cells of ByOffset that have been read since the last checkpoint. The jobs that start next
// are usually neighbours in the log, even if each waits in the line of another key, so one read serves many of them.
type jobCache struct {
	cells map[cell][]storedEntry
	bytes int
}

type cell struct {
	table *Table
	first int64 // offset
}

// About the memory that a cached cell, and each of its jobs, take besides the stored bytes.
const (
	cachedCellOverhead = 96
	cachedJobOverhead  = 40
)

// storedJob returns the span with that last offset as of the last checkpoint, or the zero Job.
func (t *Table) storedJob(last int64) (Job, error) {
	jobs, err := t.cellOf(last)
	for _, e := range jobs {
		if e.Offset == last {
			return decodeJob(last, e.value)
		}
	}
	return Job{}, err
}

// cellOf returns the stored jobs in the cell of an offset.
func (t *Table) cellOf(offset int64) ([]storedEntry, error) {
	const cellJobs = 1 << jobCellBits
	cache := &t.topic.jobCache
	at := cell{t, offset &^ (cellJobs - 1)}
	if jobs, isCached := cache.cells[at]; isCached {
		return jobs, nil
	}

	jobs := make([]storedEntry, 0, cellJobs)
	var values []byte
	err := t.draft.scanEntries(ByOffset, Entry{Offset: at.first}, Entry{Offset: at.first + cellJobs}, func(e storedEntry) (more bool) {
		if values == nil {
			values = make([]byte, 0, min(len(e.value), 64)*cellJobs)
		}
		values = append(values, e.value...)
		e.value = values[len(values)-len(e.value):]
		jobs = append(jobs, e)
		return true
	})
	if err != nil {
		return nil, err
	}

	size := cachedCellOverhead + cachedJobOverhead*len(jobs) + cap(values)
	if cache.cells == nil || cache.bytes+size > t.topic.limits.CacheBytes {
		*cache = jobCache{cells: map[cell][]storedEntry{}}
	}
	cache.cells[at] = slices.Clone(jobs)
	cache.bytes += size
	return cache.cells[at], nil
}
