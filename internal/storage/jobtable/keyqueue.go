package jobtable

import "cmp"

// KeyQueue counts the jobs of one key in a partition, as far as a limit applies to them.
type KeyQueue struct {
	Slots int64 // taken slots: one for each job with HasSlot, and for each entry of FreedSlots
	Held  int64 // spans that wait for a slot

	heldFrom int64 // no held span ends below this offset
}

// keyQueues caches the key queues that have been used since the last checkpoint.
type keyQueues struct {
	loaded     map[int64]loadedKeyQueue
	onlyStored int64 // the number of key queues that are stored and not loaded
}

type loadedKeyQueue struct {
	KeyQueue
	isStored bool

	// firstHeld caches the key's first held spans. The next read fetches heldReads+1 spans, so the cache grows with the work that
	// has been done for the key, and a key that starts only one job reads only one span.
	firstHeld []Job
	heldReads int // spans read so far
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
	before := len(queues.loaded)
	switch {
	case q.isEmpty() && !q.isStored:
		delete(queues.loaded, key)
	case queues.loaded == nil:
		queues.loaded = map[int64]loadedKeyQueue{key: q}
	default:
		queues.loaded[key] = q
	}
	t.topic.youngKeys += len(queues.loaded) - before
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
	q.Slots += slots
	q.Held += held
	q.updateHeld(old, job)
	t.setKeyQueue(key, q)
}

// updateHeld updates firstHeld when the span old is replaced by job, or drops the cache if the change lies inside it. Usually a
// span leaves at the front, and a new span comes after the cached ones.
func (q *loadedKeyQueue) updateHeld(old, job *Job) {
	if old.State == Held && job.State == Finished {
		q.heldReads = 0 // the jobs after a cancelled one are likely to be cancelled too, so reading ahead would not pay
	}
	read := q.firstHeld
	switch {
	case len(read) == 0 || (old.State != Held && job.State != Held):
	case old.State == Held && old.last() == read[0].last() && job.State == Held:
		read[0] = *job
	case old.State == Held && old.last() == read[0].last():
		q.firstHeld = read[1:]
	case max(old.End(), job.End()) <= read[len(read)-1].End():
		q.firstHeld = nil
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
	if len(loaded.firstHeld) == 0 {
		limit := min(loaded.heldReads+1, int(q.Held), t.topic.headLength())
		loaded.firstHeld, err = t.jobsIn(Held.Index(), Entry{key, q.heldFrom}, Entry{key, end.Offset}, limit)
		if len(loaded.firstHeld) == 0 {
			return Job{}, false, cmp.Or(err, errMismatch)
		}
		loaded.heldReads += len(loaded.firstHeld)
	}

	// The next search need not pass the tombstones of the jobs before this one.
	loaded.heldFrom = loaded.firstHeld[0].last()
	t.keyQueues.loaded[key] = loaded
	return loaded.firstHeld[0], true, nil
}

// checkpoint moves the loaded key queues to the draft.
func (queues *keyQueues) checkpoint(d *draft) {
	for key, q := range queues.loaded {
		if q.isEmpty() {
			d.delete(keyQueueKey(key))
		} else {
			d.set(keyQueueKey(key), q.encode())
			queues.onlyStored++
		}
	}
	queues.loaded = nil
}
