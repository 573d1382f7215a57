package jobtable

import (
	"cmp"
	"fmt"
	"maps"
	"math"
	"slices"
)

// Check reads the whole table, and returns an error if it breaks an invariant of the package. It is for tests and for
// builds with assertions. It returns the spans by offset.
func (t *Table) Check() ([]Job, error) {
	jobs, err := t.Scan(ByOffset, Start, math.MaxInt)
	if err != nil {
		return nil, err
	}

	var entries [indexCount][]Entry
	var counts [indexCount]int64
	var unreadable int64
	queues := map[int64]KeyQueue{}
	for n, job := range jobs {
		if job.Offset < t.floor || (n > 0 && job.Offset < jobs[n-1].End()) {
			return nil, fmt.Errorf("%+v overlaps the floor, %d, or the span before it", job, t.floor)
		}
		if job.Followers > 0 && (job.ID != "" || job.Is(HasSlot)) {
			return nil, fmt.Errorf("%+v shares its id or its slot", job)
		}
		for _, i := range job.indexes() {
			entries[i] = append(entries[i], job.entryIn(i))
			counts[i] += job.Len()
		}
		if job.Is(Unreadable) {
			unreadable += job.Len()
		}
		q := queues[job.Key]
		if job.Is(HasSlot) {
			q.Slots++
		}
		if job.State == Held {
			q.Held++
		}
		queues[job.Key] = q
	}
	if unreadable != t.unreadable {
		return nil, fmt.Errorf("%d jobs are unreadable, and the table counts %d", unreadable, t.unreadable)
	}

	indexes := []Index{ByOffset, ByAge, UndatedByOffset, ScheduledByKey}
	for _, state := range States {
		indexes = append(indexes, state.Index())
	}
	for _, i := range indexes {
		listed, err := t.Entries(i, Start, math.MaxInt)
		if err != nil {
			return nil, err
		}
		slices.SortFunc(entries[i], compareEntries)
		if !slices.Equal(listed, entries[i]) || t.Spans(i) != int64(len(listed)) || t.Count(i) != counts[i] {
			return nil, fmt.Errorf("index %d has %v and counts %d jobs, want %v and %d", i, listed, t.Count(i), entries[i],
				counts[i])
		}
	}
	return jobs, cmp.Or(t.checkCopies(Scheduled.Index()), t.checkCopies(Retrying.Index()), t.checkKeyQueues(queues))
}

// checkCopies compares the jobs that the stored entries of an index repeat with the originals.
func (t *Table) checkCopies(i Index) error {
	copies := map[int64]string{}
	err := t.scanStored(i, Start, end, math.MaxInt, func(e Entry, value []byte) error {
		copies[e.Offset] = string(value)
		return nil
	})
	for last, value := range copies {
		job, readErr := t.endingAt(last)
		if err = cmp.Or(err, readErr); err == nil && value != "" && value != string(job.appendTo(nil)) {
			return fmt.Errorf("index %d has an outdated copy of %+v", i, job)
		}
	}
	return err
}

// checkKeyQueues compares the table's key queues with want, which the caller has computed from the jobs. It loads no key queue.
func (t *Table) checkKeyQueues(want map[int64]KeyQueue) error {
	freed, err := t.Entries(FreedSlots, Start, math.MaxInt)
	if err != nil {
		return err
	}
	for _, e := range freed {
		q := want[e.At]
		q.Slots++
		want[e.At] = q
	}
	maps.DeleteFunc(want, func(_ int64, q KeyQueue) bool { return q.isEmpty() })

	onlyStored := int64(0)
	for key, q := range want {
		got, isLoaded := t.keyQueues.loaded[key]
		if !isLoaded {
			onlyStored++
			if _, err := t.draft.get(keyQueueKey(key), func(value []byte) (err error) {
				got.KeyQueue, err = decodeKeyQueue(value)
				return err
			}); err != nil {
				return err
			}
		}
		if got.Slots != q.Slots || got.Held != q.Held {
			return fmt.Errorf("the queue of key %d is %+v, want %+v", key, got.KeyQueue, q)
		}
	}
	if onlyStored != t.keyQueues.onlyStored {
		return fmt.Errorf("%d key queues are only stored, and the table counts %d", onlyStored, t.keyQueues.onlyStored)
	}
	return nil
}
