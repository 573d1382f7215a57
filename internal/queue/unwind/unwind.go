// Package unwind cleans up after a job that is cancelled, replaced or removed. That work is the job's ending (jobtable.Ending), which
// outlasts the job and the process:
//
//  1. If the order is for the tree, its descendants are cancelled, each with an ending of its own (tree.go).
//  2. It waits for its handler, and for the descendants that are ending. Descendants that keep running get its verdict (verdict.go).
//  3. Its undos are enqueued, each after the success of the last, or are dropped, which is logged and in the timeline (undo.go).
//     An undo that could reverse the work of a later job is held (late.go).
//  4. Its report is passed on, so its parent learns of the end only now, and the next job of its id may start (gate.go).
//
// A job without descendants and undos has no ending. Deadlines are here too, since they cancel a tree (deadline.go). So are the ids of
// descendants that are undone, which the children of the next parent need (orphan.go).
//
// The package owns the endings, verdicts, deadlines and undo jobs in the tables, and cancels jobs. Everything in it needs the queue's
// lock, unless it says otherwise.
package unwind

import (
	"cmp"
	"time"

	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/queue/ids"
	"github.com/runnelmq/runnel/internal/queue/ledger"
	"github.com/runnelmq/runnel/internal/queue/notes"
	"github.com/runnelmq/runnel/internal/queue/rules"
	"github.com/runnelmq/runnel/internal/storage/jobtable"
)

// Leases is what the package needs of the jobs that are in work.
type Leases interface {
	// IsPinned reports whether the handler of a job is committing a transaction.
	IsPinned(job ledger.Key) bool
	// Cancel applies an event of the kind rules.Cancelled to a single job that is not pinned, and interrupts its handler.
	Cancel(p *ledger.Partition, job jobtable.Job, e rules.Event) error
}

// Parts are the other parts of the queue that an unwinder uses.
type Parts struct {
	Leases Leases
	Notes  *notes.Book
	IDs    *ids.Registry
	// Produce commits the record of an undo as Pin says. It runs without the lock, and may wait.
	Produce func(*Pin) error
}

// Unwinder has the endings of one queue.
type Unwinder struct {
	Parts
	queue *ledger.Queue
	of    func(*ledger.Partition) *Partition

	enqueuing map[ledger.Key]*Pin // by the job whose undo it is
	calls     map[int64]*Tally
	// noDeadlineBefore is a time of the wall clock before which no job has a deadline. It saves a search of all partitions each time that
	// a child starts.
	noDeadlineBefore int64
}

// Partition says which endings of one table may have something to do. The zero value is right for a table that has just been opened.
type Partition struct {
	due   offsetList
	later offsetList // they are due at retryAt
	// retryAt is by Clock.Elapsed, and pause is the backoff with which retryAt was last set.
	retryAt int64
	pause   time.Duration
	// current is the offset of the ending that the last step left unfinished. Recheck has not been called for it since.
	current    int64
	hasCurrent bool
}

// Init prepares the unwinder for a queue. Call it before any other method. of returns the same value for each call with one partition.
func (u *Unwinder) Init(q *ledger.Queue, parts Parts, of func(*ledger.Partition) *Partition) {
	*u = Unwinder{Parts: parts, queue: q, of: of, enqueuing: map[ledger.Key]*Pin{}, calls: map[int64]*Tally{}}
}

// AfterChange gives a job an ending if a change has cancelled, replaced or removed it, and it needs one. Call it after each change of a
// job. The change cannot fail any more, so if a read fails, the job gets an ending to be safe.
func (u *Unwinder) AfterChange(p *ledger.Partition, old, job *jobtable.Job, e *rules.Event) {
	if e.Kind == rules.Classified && e.IsDuplicate && job.Is(jobtable.IsChild) {
		u.queue.Drops.Warn("child is dropped as a duplicate, since another job has its id", "queue", u.queue.Name, "id", job.ID)
	}
	if !old.Is(jobtable.HasNotes) {
		return
	}
	if old.State.IsDead() && job.State == jobtable.Finished {
		noteLaterJob(p, old, e)
	}
	if v, ok := verdictAfter(old, job, e); ok {
		totals, err := p.Table.NoteTotals(job.Offset)
		if _, hasEnding, _ := p.Table.Ending(job.Offset); !hasEnding && (totals.HasUndosOrDescendants() || err != nil) {
			u.enforce(p, job.Offset, v, jobtable.End{})
		}
		return
	}
	order := e.Order
	switch {
	case e.Kind == rules.Aborted && !old.Is(jobtable.Cancelled):
		order.IsTree = true
	case e.Kind == rules.Cancelled:
	case e.Kind == rules.Replaced && !e.IsNextRound:
		order.IsTree = order.IsTree || (!job.MayStillSucceed() && hasDescendants(p, job.Offset))
	case old.Is(jobtable.Replaced) && job.State == jobtable.Finished && !e.IsCommitted:
		// Since it was replaced, it may have got undos or children, or lost its chance to succeed.
		if ending, _, _ := p.Table.Ending(job.Offset); ending.SkipsUndo {
			return
		}
		order.IsTree = hasDescendants(p, job.Offset)
	default:
		return
	}
	if order, isNeeded := neededOrder(p, job.Offset, order); isNeeded {
		u.order(p, job, order, "")
	} else if hasDescendants(p, job.Offset) && !job.MayStillSucceed() {
		// The queue has had no undo yet. The descendants get a verdict all the same, in case one of them notes the first.
		v := runAll
		v.Outcome = cmp.Or(rules.OutcomeOf(old, job, e), rules.EndInWork(job).Outcome)
		v.ID = job.ID
		if _, hasEnding, _ := p.Table.Ending(job.Offset); !hasEnding {
			u.enforce(p, job.Offset, v, jobtable.End{})
		}
	}
}

// hasDescendants reports whether the job at an offset has ever had a descendant. It also returns true if that cannot be read.
func hasDescendants(p *ledger.Partition, offset int64) bool {
	totals, err := p.Table.NoteTotals(offset)
	return totals.Children+totals.Indirect > 0 || err != nil
}

// neededOrder reports whether the job at an offset needs an ending for an order, and returns the part of the order that the ending has to
// carry out. If the job's totals cannot be read, the whole order is needed.
func neededOrder(p *ledger.Partition, offset int64, order rules.Order) (_ rules.Order, isNeeded bool) {
	totals, err := p.Table.NoteTotals(offset)
	switch {
	case err != nil:
		return order, true
	case totals.Children+totals.Indirect == 0:
		order.IsTree = order.IsTree && !order.SkipsUndo // an ending that only drops undos must not hold the id
		return order, totals.Undos > 0
	}
	return order, order.IsTree || order.SkipsUndo || p.Queue.MayHaveUndos()
}

// order gives a job an ending, or widens the one that it has. It reports whether that has changed anything.
func (u *Unwinder) order(p *ledger.Partition, job *jobtable.Job, order rules.Order, reason string) (hasChanged bool) {
	e, found, _ := p.Table.Ending(job.Offset) // each stage can be repeated
	switch {
	case !found:
		e = jobtable.Ending{Offset: job.Offset, ID: job.ID, Reason: reason, Stage: jobtable.AwaitChildren}
	case e.IsTree || !order.IsTree || e.Stage == jobtable.RunUndos:
		return false
	default:
		order = order.Merge(orderOf(&e))
	}
	if order.IsTree {
		e.Stage = jobtable.CancelChildren
		e.Child = ""
	}
	e.IsTree = order.IsTree
	e.SkipsUndo = order.SkipsUndo
	e.Call = order.Call
	u.store(p, &e)
	u.Recheck(p.Key(job.Offset))
	return true
}

func orderOf(e *jobtable.Ending) rules.Order {
	return rules.Order{IsTree: e.IsTree, SkipsUndo: e.SkipsUndo, Call: e.Call}
}

func (u *Unwinder) store(p *ledger.Partition, e *jobtable.Ending) {
	p.Table.SetEnding(e)
	p.MarkUnsaved()
}

// TakeReport holds back the last report of a job that has an ending, until the ending is over. It implements notes.Endings.
func (u *Unwinder) TakeReport(p *ledger.Partition, report *jobtable.Report) (isTaken bool, err error) {
	e, found, err := p.Table.Ending(report.Entry.Offset)
	if found {
		e.End = report.End
		u.store(p, &e)
		u.Recheck(p.Key(e.Offset))
	}
	return found, err
}

// Recheck makes the ending of a job, if there is one, check whether it can continue.
func (u *Unwinder) Recheck(job ledger.Key) {
	p := job.Partition
	if p.Table == nil || p.IsDeleted {
		return
	}
	if hasAny, err := p.Topic.Jobs.HasEndings(); hasAny || err != nil {
		own := u.of(p)
		own.hasCurrent = own.hasCurrent && own.current != job.Offset
		own.due.add(job.Offset)
		p.NeedsMaintenance()
	}
}

// RecheckAll makes all endings of a partition check whether they can continue. Call it when the queue has been opened, and when links
// have been lost.
func (u *Unwinder) RecheckAll(p *ledger.Partition) {
	*u.of(p) = Partition{}
	u.noDeadlineBefore = 0
}

// retryBackoff paces the retries of an ending for which nothing will call Recheck.
var retryBackoff = kafka.Backoff{First: 100 * time.Millisecond, Longest: time.Minute}

// retryLater schedules another step of an ending after a pause. The pause grows while no ending of the partition makes progress.
func (u *Unwinder) retryLater(p *ledger.Partition, offset int64) {
	own := u.of(p)
	if own.retryAt == 0 {
		own.later = offsetList{allFrom: ledger.Never}
		own.pause = retryBackoff.Next(own.pause)
		own.retryAt = u.queue.ElapsedIn(own.pause)
	}
	own.later.add(offset)
}

// NextTask returns when Advance or CancelExpired has something to do, by Clock.Elapsed.
func (u *Unwinder) NextTask(p *ledger.Partition) int64 {
	at := cmp.Or(u.of(p).retryAt, ledger.Never)
	if first, ok, _ := p.Table.FirstDeadline(); ok {
		at = min(at, u.queue.ElapsedAt(first.Time))
	}
	return at
}

// progress is the result of a step of an ending.
type progress int8

const (
	goesOn  progress = iota // it has another step to do
	waits                   // it waits for Recheck, or it is over
	retries                 // see retryLater
)

// Advance does one step of an ending that may have one to do.
func (u *Unwinder) Advance(p *ledger.Partition) (worked bool, err error) {
	own := u.of(p)
	if own.retryAt != 0 && own.retryAt <= u.queue.Now.Elapsed {
		own.retryAt = 0
		own.due.addAll(&own.later)
		own.later = offsetList{}
	}
	if len(u.enqueuing) >= maxEnqueuing {
		return false, nil // Pin.Resolve wakes all partitions
	}
	e, ok, needsRecheck, err := u.nextEnding(p)
	if !ok {
		return false, err
	}

	u.queue.Spend(ledger.JobCost)
	if needsRecheck && e.Stage == jobtable.AwaitIndirect {
		e.Child = "" // one that has ended may have left others
	}
	result, err := u.step(p, &e)
	own.current = e.Offset
	own.hasCurrent = result == goesOn && err == nil && !own.due.has(e.Offset)
	switch {
	case err != nil:
		own.due.add(e.Offset)
	case result == retries:
		u.retryLater(p, e.Offset)
	}
	return err == nil, err
}

// nextEnding returns the ending on which Advance does its next step.
func (u *Unwinder) nextEnding(p *ledger.Partition) (e jobtable.Ending, ok, needsRecheck bool, err error) {
	own := u.of(p)
	if own.hasCurrent {
		if e, ok, err = p.Table.Ending(own.current); ok || err != nil {
			return e, ok, false, err
		}
		own.hasCurrent = false
	}
	e, ok, err = own.due.next(p.Table)
	return e, ok, true, err
}

func (u *Unwinder) step(p *ledger.Partition, e *jobtable.Ending) (progress, error) {
	job, isRead, err := jobAt(p, e.Offset)
	switch {
	case err != nil || !isRead: // a repair has dropped the table
		return retries, err
	case u.Leases.IsPinned(p.Key(e.Offset)): // the lease calls Recheck when it is unpinned
		return waits, nil
	case isCancellable(&job) && (e.IsTree || !job.MayStillSucceed()):
		return goesOn, u.cancel(p, job, orderOf(e), e.Reason)
	case e.Stage <= jobtable.CancelIndirect:
		return u.visitDescendants(p, e)
	case job.State != jobtable.Finished:
		return waits, nil
	case e.Outcome == jobtable.NoOutcome && p.Table.Spans(jobtable.Reports) > 0:
		return retries, nil
	case e.Outcome == jobtable.NoOutcome: // a repair has lost the report
		e.Outcome = jobtable.WasCancelled
		u.store(p, e)
		return goesOn, nil
	case e.Stage < jobtable.RunUndos:
		return u.visitDescendants(p, e)
	}
	return u.runUndo(p, e)
}

// jobAt returns a job that is not part of a span. If isRead is false, the queue has yet to classify its record.
func jobAt(p *ledger.Partition, offset int64) (job jobtable.Job, isRead bool, err error) {
	if offset >= jobtable.NoRecord {
		return jobtable.Job{Offset: offset}, true, nil
	}
	if offset >= p.Table.Next() {
		return job, false, nil
	}
	if job, err = p.Table.Get(offset); job.State == jobtable.Finished {
		job.Offset = offset
	}
	return job, err == nil && !rules.IsUnread(&job), err
}

func isCancellable(job *jobtable.Job) bool {
	return job.IsOpen() || job.State.IsDead() || (job.State == jobtable.InWork && job.MayStillSucceed())
}

// complete removes an ending, adds the job's report again, and wakes the next job of its id. outcome is how the job has ended.
func (u *Unwinder) complete(p *ledger.Partition, e *jobtable.Ending, outcome jobtable.Outcome) error {
	if e.ID != "" { // the next job may be stored as suspended even if this ending does not hold the id
		next, err := u.IDs.OpenHolder(e.ID)
		if next.Partition != nil && next.Job.Is(jobtable.Suspended) {
			_, err = u.Notes.Wake(next.Partition, next.Job)
		}
		if err != nil {
			return err
		}
	}
	p.Table.RemoveEnding(e)
	p.Table.AddReport(e.Offset, jobtable.End{Outcome: outcome, Value: e.Value})
	p.MarkUnsaved()
	p.NeedsMaintenance()
	u.of(p).pause = 0
	return nil
}
