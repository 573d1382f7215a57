package jobtable

import (
	"cmp"
	"maps"
	"slices"
)

// KeyQueue counts the jobs of one key in a partition, as far as a limit applies to them.
type KeyQueue struct {
	Slots int64 // taken slots: one for each job with HasSlot, and for each entry of FreedSlots
	Held  int64 // spans that wait for a slot

	heldFrom int64 // no held span ends below this offset
}

// keyQueues caches the key queues that have been used since the last checkpoint but one.
type keyQueues struct {
	loaded     map[int64]loadedKeyQueue
	onlyStored int64 // the number of key queues that are stored and not loaded
}

type loadedKeyQueue struct {
	KeyQueue
	isStored bool
	isUsed   bool // since the last checkpoint

	// line caches the last offsets of the key's first held spans. It grows with heldReads, the work that has been done for the key, so a
	// key that starts only one job reads little.
	line      []int64
	heldReads int
}

func (q *KeyQueue) isEmpty() bool { return q.Slots == 0 && q.Held == 0 }

// KeyQueue returns the queue of a key.
func (t *Table) KeyQueue(key int64) (KeyQueue, error) {
	queues := &t.keyQueues
	q, isLoaded := queues.loaded[key]
	if isLoaded || queues.onlyStored == 0 {
		return q.KeyQueue, nil
	}
	found, err := t.draft.get(keyQueueKey(key), func(value []byte) (err error) {
		q.KeyQueue, err = decodeKeyQueue(value)
		return err
	})
	if found && err == nil {
		q.isStored = true
		queues.onlyStored--
		t.setKeyQueue(key, q)
	}
	return q.KeyQueue, err
}

func (t *Table) setKeyQueue(key int64, q loadedKeyQueue) {
	queues := &t.keyQueues
	if !q.isUsed {
		q.isUsed = true
		t.topic.youngKeys++
	}
	switch {
	case q.isEmpty() && !q.isStored:
		delete(queues.loaded, key)
		t.topic.youngKeys--
	case queues.loaded == nil:
		queues.loaded = map[int64]loadedKeyQueue{key: q}
	default:
		queues.loaded[key] = q
	}
	t.enlistYoung()
}

// loadKeyQueue loads the key queue if the change from old to job needs it. Releasing a slot does not need it.
func (t *Table) loadKeyQueue(old, job *Job) error {
	if old.State != Held && job.State != Held && (old.Is(HasSlot) || !job.Is(HasSlot)) {
		return nil
	}
	_, err := t.KeyQueue(cmp.Or(job.Key, old.Key))
	return err
}

// mayHaveHeld reports whether a job may wait for the slot that this job is about to give up.
func (queues *keyQueues) mayHaveHeld(key int64, job *Job) bool {
	q, isLoaded := queues.loaded[key]
	return !isLoaded || q.Held > 0 || job.State == Held
}

// updateKeyQueue updates the counts of a key queue when the span old is replaced by job.
func (t *Table) updateKeyQueue(old, job *Job, keepsSlotTaken bool) {
	var slots, held int64
	if job.Is(HasSlot) {
		slots++
	}
	if old.Is(HasSlot) && !keepsSlotTaken {
		slots--
	}
	if job.State == Held {
		held++
	}
	if old.State == Held {
		held--
	}
	if slots == 0 && old.State != Held && job.State != Held {
		return
	}

	key := cmp.Or(job.Key, old.Key)
	q := t.keyQueues.loaded[key]
	if held > 0 && (q.Held == 0 || job.last() < q.heldFrom) {
		q.heldFrom = job.last()
	}
	if held > 0 {
		q.addToLine(job.last(), t.maxLine())
	} else if held < 0 {
		q.removeFromLine(old.last())
	}
	q.Slots += slots
	q.Held += held
	t.setKeyQueue(key, q)
}

// maxLine returns how many held spans are cached for one key. It shrinks with many keys, to bound the memory of their lines.
func (t *Table) maxLine() int {
	const fullLines = 2048
	length := t.topic.headLength()
	return max(min(length, length*fullLines/max(len(t.keyQueues.loaded), 1)), 1)
}

// addToLine caches a span that is about to be counted as held, unless a span that is not cached may come before it.
func (q *loadedKeyQueue) addToLine(last int64, maxLine int) {
	n, _ := slices.BinarySearch(q.line, last)
	if n < len(q.line) || int64(n) == q.Held {
		q.line = slices.Insert(q.line, n, last)
		q.line = q.line[:min(len(q.line), maxLine)]
	}
}

func (q *loadedKeyQueue) removeFromLine(last int64) {
	switch n, isCached := slices.BinarySearch(q.line, last); {
	case isCached && n == 0:
		q.line = q.line[1:]
		q.heldFrom = last
	case isCached:
		q.line = slices.Delete(q.line, n, n+1)
	}
}

// FreeSlot removes an entry of FreedSlots, and with it the slot that it keeps taken.
func (t *Table) FreeSlot(e Entry) error {
	if _, err := t.KeyQueue(e.At); err != nil {
		return err
	}
	q := t.keyQueues.loaded[e.At]
	q.Slots--
	t.setKeyQueue(e.At, q)
	t.removeEntry(FreedSlots, e)
	return nil
}

// MayHaveHeldBefore reports whether a held span of the key may end below the offset. It reads nothing.
func (q *KeyQueue) MayHaveHeldBefore(offset int64) bool { return q.Held > 0 && q.heldFrom < offset }

// FirstHeld returns the first held span of a key.
func (t *Table) FirstHeld(key int64) (_ Job, ok bool, err error) {
	q, err := t.KeyQueue(key)
	if err != nil || q.Held == 0 {
		return Job{}, false, err
	}
	loaded := t.keyQueues.loaded[key]
	if len(loaded.line) == 0 {
		const minRead = 16
		limit := min(minRead+loaded.heldReads, int(q.Held), t.maxLine())
		entries, err := t.entriesIn(Held.Index(), Entry{key, q.heldFrom}, Entry{key, end.Offset}, limit)
		if len(entries) == 0 {
			return Job{}, false, cmp.Or(err, errMismatch)
		}
		loaded.line = make([]int64, len(entries))
		for n, e := range entries {
			loaded.line[n] = e.Offset
		}
		loaded.heldReads += len(entries)
	}

	// The next search need not pass the tombstones of the jobs before this one.
	loaded.heldFrom = loaded.line[0]
	t.keyQueues.loaded[key] = loaded
	first, err := t.jobOf(Held.Index(), Entry{key, loaded.line[0]})
	return first, err == nil, err
}

// checkpoint moves the key queues that have been used to the draft, and keeps those in memory. A busy key would otherwise read its
// queue and its line again after each checkpoint.
func (queues *keyQueues) checkpoint(d *draft) {
	for key, q := range queues.loaded {
		switch {
		case !q.isUsed:
		case q.isEmpty():
			d.delete(keyQueueKey(key))
			delete(queues.loaded, key)
		default:
			d.set(keyQueueKey(key), q.encode())
			q.isStored, q.isUsed = true, false
			queues.loaded[key] = q
		}
	}
}

// dropUnused frees the key queues that have not been used since the last checkpoint. The store has those as they are.
func (queues *keyQueues) dropUnused() {
	before := len(queues.loaded)
	maps.DeleteFunc(queues.loaded, func(_ int64, q loadedKeyQueue) bool { return !q.isUsed })
	queues.onlyStored += int64(before - len(queues.loaded))
	if len(queues.loaded) == 0 {
		queues.loaded = nil
	}
}
