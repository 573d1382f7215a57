package queue

import (
	"slices"

	"github.com/runnelmq/runnel/internal/jobtable"
)

// A watch collects what happens to one job, or to all jobs with an id. A caller registers it before it looks at the
// tables, so it misses nothing, even in a queue without a history. Queue.mu guards it.
type watch struct {
	key     watchKey
	changed chan struct{} // capacity 1

	ended []Job // without their records
	// isStale says that a partition has forgotten its jobs, or that the queue has stopped.
	isStale bool
	// isStalled says that its caller is a handler that has to give up; see wait_stall.go.
	isStalled bool

	// blockers is set for an Intake. For each duplicate, it has the job that blocks its id.
	blockers map[Place]Place
}

// watchKey has either an id or a place.
type watchKey struct {
	id string
	at Place
}

// addWatch takes mu. removeWatch must follow.
func (q *Queue) addWatch(w *watch) {
	w.changed = make(chan struct{}, 1)
	q.mu.Lock()
	defer q.mu.Unlock()
	if q.watches == nil {
		q.watches = map[watchKey][]*watch{}
		q.watchesOfUnread = map[*watch]Place{}
	}
	q.watches[w.key] = append(q.watches[w.key], w)
}

func (q *Queue) removeWatch(w *watch) {
	q.mu.Lock()
	defer q.mu.Unlock()
	delete(q.watchesOfUnread, w)
	q.watches[w.key] = slices.DeleteFunc(q.watches[w.key], func(other *watch) bool { return other == w })
	if len(q.watches[w.key]) == 0 {
		delete(q.watches, w.key)
	}
}

func (w *watch) signal() {
	select {
	case w.changed <- struct{}{}:
	default:
	}
}

// tellWatches follows the end of a job or a span. state is a dead one, or jobtable.Finished.
func (p *partition) tellWatches(ended *jobtable.Ended, state jobtable.State) {
	q := p.queue
	tell := func(key watchKey, offset int64) {
		for _, w := range q.watches[key] {
			if w.blockers == nil && (key.id == "" || ended.Outcome != jobtable.WasDuplicate) {
				job := ended.Job(offset)
				w.ended = append(w.ended, p.finishedJob(&job, state))
				w.signal()
			}
		}
	}
	switch {
	case len(q.watches) == 0:
	case ended.Followers == 0:
		tell(watchKey{at: Place{p.tp, ended.Offset}}, ended.Offset)
		if ended.ID != "" {
			tell(watchKey{id: ended.ID}, ended.Offset)
		}
	default:
		for key := range q.watches {
			if at := key.at; at.TopicPartition == p.tp && ended.Offset <= at.Offset && at.Offset <= ended.Offset+ended.Followers {
				tell(key, at.Offset)
			}
		}
	}
}

// outdateWatches has all callers of Wait look at their jobs again.
func (q *Queue) outdateWatches() {
	for _, watches := range q.watches {
		for _, w := range watches {
			w.isStale = true
			w.signal()
		}
	}
}

// take returns the last end of the job at a place, or of any job if that is nil. It forgets the ends up to that one.
func (w *watch) take(at *Place) (_ Job, ok bool) {
	for i, job := range slices.Backward(w.ended) {
		if at == nil || job.Place() == *at {
			w.ended = w.ended[i+1:]
			return job, true
		}
	}
	return Job{}, false
}

// outdateWatchesOfUnread follows the classifying of records that a transaction had held back. An aborted one or a duplicate
// leaves no job whose end could be told.
func (p *partition) outdateWatchesOfUnread(span *jobtable.Job) {
	for w, at := range p.queue.watchesOfUnread {
		if at.TopicPartition == p.tp && span.Offset <= at.Offset && at.Offset < span.End() {
			w.isStale = true
			w.signal()
		}
	}
}
