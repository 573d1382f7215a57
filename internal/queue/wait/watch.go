// Package wait lets callers wait for the end of a job, which they name by a Ticket.
//
// It owns the watches of those callers, and changes no job. Wait and TicketAt take the queue's lock, and the other methods need
// it.
package wait

import (
	"slices"

	"github.com/runnelmq/runnel/internal/base/chans"
	"github.com/runnelmq/runnel/internal/base/wheel"
	"github.com/runnelmq/runnel/internal/queue/lease"
	"github.com/runnelmq/runnel/internal/queue/ledger"
	"github.com/runnelmq/runnel/internal/queue/query"
	"github.com/runnelmq/runnel/internal/queue/stall"
	"github.com/runnelmq/runnel/internal/storage/jobtable"
)

// Waits is the running calls of Wait in one queue.
type Waits struct {
	queue        *ledger.Queue
	reader       *query.Reader
	leases       *lease.Set
	otherWorkers func() int

	watches         map[watchKey][]*watch
	watchesOfUnread map[*watch]ledger.Place // those among them that have found a record that was not classified

	stalls     stall.Detector[*lease.Lease, *watch]
	stallTimer wheel.Timer
}

// New returns the waits of a queue. otherWorkers returns the number of its workers that may be without a lease.
func New(q *ledger.Queue, reader *query.Reader, leases *lease.Set, otherWorkers func() int) *Waits {
	ws := &Waits{queue: q, reader: reader, leases: leases, otherWorkers: otherWorkers}
	ws.stallTimer.Init(ws.checkStallOnTimer)
	return ws
}

// Len returns the number of jobs and ids that are waited for.
func (ws *Waits) Len() int { return len(ws.watches) }

// A watch collects what happens to one job, or to all jobs with an id. A caller registers it before it looks at the
// tables, so it misses nothing, even in a queue without a history.
type watch struct {
	key     watchKey
	changed chan struct{} // capacity 1

	ended []query.Job // without their records
	// isStale says that a partition has forgotten its jobs, or that the queue has stopped.
	isStale bool
	// isStalled says that its caller is a handler that has to give up; see stall.go.
	isStalled bool
}

// watchKey has either an id or a place.
type watchKey struct {
	id string
	at ledger.Place
}

// addWatch registers a watch. The caller must remove it with removeWatch. addWatch takes the lock.
func (ws *Waits) addWatch(w *watch) {
	w.changed = make(chan struct{}, 1)
	ws.queue.Mu.Lock()
	defer ws.queue.Mu.Unlock()
	if ws.watches == nil {
		ws.watches = map[watchKey][]*watch{}
		ws.watchesOfUnread = map[*watch]ledger.Place{}
	}
	ws.watches[w.key] = append(ws.watches[w.key], w)
}

func (ws *Waits) removeWatch(w *watch) {
	ws.queue.Mu.Lock()
	defer ws.queue.Mu.Unlock()
	delete(ws.watchesOfUnread, w)
	ws.watches[w.key] = slices.DeleteFunc(ws.watches[w.key], func(other *watch) bool { return other == w })
	if len(ws.watches[w.key]) == 0 {
		delete(ws.watches, w.key)
	}
}

func (w *watch) signal() { chans.Signal(w.changed) }

// Tell passes the end of a job or a span to the callers of Wait that watch it. state is one of the dead states, or jobtable.Finished.
func (ws *Waits) Tell(p *ledger.Partition, ended *jobtable.Ended, state jobtable.State) {
	tell := func(key watchKey, offset int64) {
		for _, w := range ws.watches[key] {
			if key.id == "" || ended.Outcome != jobtable.WasDuplicate {
				job := ended.Job(offset)
				w.ended = append(w.ended, query.FinishedJob(p, &job, state))
				w.signal()
			}
		}
	}
	switch {
	case len(ws.watches) == 0:
	case ended.Followers == 0:
		tell(watchKey{at: p.Place(ended.Offset)}, ended.Offset)
		if ended.ID != "" {
			tell(watchKey{id: ended.ID}, ended.Offset)
		}
	default:
		for key := range ws.watches {
			if at := key.at; at.TopicPartition == p.TP && ended.Offset <= at.Offset && at.Offset <= ended.Offset+ended.Followers {
				tell(key, at.Offset)
			}
		}
	}
}

// Outdate has all callers of Wait look at their jobs again.
func (ws *Waits) Outdate() {
	for _, watches := range ws.watches {
		for _, w := range watches {
			w.isStale = true
			w.signal()
		}
	}
}

// take returns the last end that the watch has seen for the job at a place, or for any job if at is nil. It forgets that end and all
// earlier ones.
func (w *watch) take(at *ledger.Place) (_ query.Job, ok bool) {
	for i, job := range slices.Backward(w.ended) {
		if at == nil || job.Place() == *at {
			w.ended = w.ended[i+1:]
			return job, true
		}
	}
	return query.Job{}, false
}

// OutdateUnread makes the callers that wait for an unread record of the span look at their job again. Call it after classifying records
// that a transaction had held back: an aborted record or a duplicate leaves no job whose end Tell could report.
func (ws *Waits) OutdateUnread(p *ledger.Partition, span *jobtable.Job) {
	for w, at := range ws.watchesOfUnread {
		if at.TopicPartition == p.TP && span.Offset <= at.Offset && at.Offset < span.End() {
			w.isStale = true
			w.signal()
		}
	}
}
