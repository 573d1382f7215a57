// Package ids says which job has an id. At most one open job has a given id, and the id leads to it.
//
//   - duplicates.go drops a record whose id is taken. arrivals.go knows when records have arrived, so that this does not depend on when
//     the queue reads them.
//   - replace.go passes an id on to a record that replaces its job, and successors.go orders such records while they are unread.
//   - kinds.go keeps the jobs of one kind from being the duplicates or the replacements of another's.
//   - dead.go reads the dead jobs of an id, and versions.go decides which of them may be revived. success.go knows whether an id has had
//     a success since one of those, and later.go whether it has had any later job. ends.go keeps the ends of an id's jobs in order.
//   - undone.go frees the ids of jobs whose work is undone.
//
// The package owns the remembered ids, the marks of arrivals, the successors, the facts of dead jobs and the notes of success.go in the
// tables. It marks jobs as replaced or superseded, and finishes an owner whose record has left the log. Everything in it needs the
// queue's lock.
package ids

import (
	"cmp"

	"github.com/runnelmq/runnel/internal/queue/ledger"
	"github.com/runnelmq/runnel/internal/queue/rules"
	"github.com/runnelmq/runnel/internal/queue/succession"
	"github.com/runnelmq/runnel/internal/storage/jobtable"
	"github.com/runnelmq/runnel/internal/storage/meta"
)

// Core is what the package needs of package queue, beyond the ledger.
type Core interface {
	// BeganAt returns when this process came to serve queues, by the wall clock in ms.
	BeganAt() int64
	// TakeWoken calls NoteChange for the partitions whose logs are known to have changed.
	TakeWoken()
	// ReloadAllTables is like LoadAllTables, but also loads the partitions that had no records at the last call.
	ReloadAllTables()
	// WithdrawnAt returns when the last job of an id was cancelled or replaced that is still in work, by the wall clock in ms.
	WithdrawnAt(id string) (at int64, found bool)
}

// Registry knows the ids of one queue.
type Registry struct {
	queue *ledger.Queue
	core  Core
	of    func(*ledger.Partition) *Partition

	arrivals         arrivals
	lines            succession.Lines
	hasAllSuccessors bool
	// lastEnd is a time of the wall clock after which no job with an id has ended, and lastStoredEnd is that of the earlier processes.
	lastEnd, lastStoredEnd int64
	stepsBack              int64 // of the queue, when a job last ended at a time that the clock had never shown
}

// Partition is what a registry knows of one partition.
type Partition struct {
	// The marks that say how far the log had reached at some time; see arrivals.go.
	lastMark       jobtable.Arrival
	hasLastMark    bool  // the table still has it
	storedEvent    int64 // jobtable.Summary.Event, as the last process has left it
	isUnmarked     bool  // it is in arrivals.unmarked
	awaitsArrivals bool  // it is in arrivals.waiting

	// What is known of the unread records that will take an id; see replace.go and successors.go.
	replacements replaceSearch
	successors   *succession.Partition // nil until they are loaded
	unreadAtOpen meta.Range            // the records that had come while the queue was closed

	superseding *superseding // nil unless a record waits for that
}

// New returns a registry. of returns the same value for each call with one partition.
func New(q *ledger.Queue, core Core, of func(*ledger.Partition) *Partition) *Registry {
	r := &Registry{queue: q, core: core, of: of}
	r.lastEnd = noTime
	r.lastStoredEnd = noTime
	r.arrivals = arrivals{marked: map[*ledger.Partition]struct{}{}, lastAccept: noTime}
	return r
}

// NoteNewPartition makes the registry visit all partitions again when it next loads successors or marks arrivals. Call it when a
// partition has been added.
func (r *Registry) NoteNewPartition() {
	r.hasAllSuccessors = false
	r.arrivals.hasMarkedAll = false
}

// ContinueFrom continues the numbering of marks from the summary that the last process stored for a table.
func (r *Registry) ContinueFrom(p *ledger.Partition, summary *jobtable.Summary) {
	r.arrivals.event = max(r.arrivals.event, summary.Event)
	r.arrivals.seal()
	r.arrivals.noteDisorder() // the clock may have been set back during the last process, or since
	r.of(p).storedEvent = summary.Event
	r.lastStoredEnd = max(r.lastStoredEnd, summary.Event>>eventBits, summary.Wall)
	r.lastEnd = max(r.lastEnd, r.lastStoredEnd)
}

// Event returns the number of the last mark, which is stored in the summaries of the tables.
func (r *Registry) Event() int64 { return r.arrivals.event }

// NoteLoaded registers the marks and the remembered ids of a table. Call it once the table is open and its deltas have been replayed.
func (r *Registry) NoteLoaded(p *ledger.Partition) {
	r.noteMarks(p)
	a := &r.arrivals
	if p.Table.Spans(jobtable.AcceptedIDs) > 0 {
		a.lastAccept = max(a.lastAccept, boundOfAccepts(p, p.Queue.LastCommit))
	}
}

// boundOfAccepts returns a time of the wall clock, not before from, after which no remembered id was accepted. The time of the last
// commit would not do, since the clock may have been set back before that commit.
func boundOfAccepts(p *ledger.Partition, from int64) int64 {
	for step := int64(1); ; step *= 2 {
		later, err := p.Table.Entries(jobtable.AcceptedIDs, jobtable.Entry{At: from + 1}, 1)
		switch {
		case err != nil || (len(later) > 0 && later[0].At >= rules.MaxDueMillis):
			return rules.MaxDueMillis
		case len(later) == 0:
			return from
		}
		from = later[0].At + step
	}
}

// NoteClassified drops the marks and the successors whose records have all been read. Call it after a step of classifying.
func (r *Registry) NoteClassified(p *ledger.Partition) error {
	return cmp.Or(r.DropArrivals(p), r.dropReadSuccessors(p))
}

// Unload forgets the successors and the marks of a table that was closed before it was attached.
func (r *Registry) Unload(p *ledger.Partition) {
	r.unloadSuccessors(p)
	delete(r.arrivals.marked, p)
}

// Restart resets what the registry knows of a partition. Call it when the table has been cleared, or the partition deleted.
func (r *Registry) Restart(p *ledger.Partition) {
	own := r.of(p)
	own.replacements = replaceSearch{}
	own.superseding = nil
	own.lastMark = jobtable.Arrival{}
	r.unloadSuccessors(p)
	r.noteMarks(p)
	r.resumeWaitingForArrivals()
}
