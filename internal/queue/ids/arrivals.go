package ids

import (
	"math"
	"slices"
	"time"

	"github.com/runnelmq/runnel/internal/queue/ledger"
	"github.com/runnelmq/runnel/internal/queue/records"
	"github.com/runnelmq/runnel/internal/queue/rules"
	"github.com/runnelmq/runnel/internal/storage/jobtable"
)

// To decide whether a record that it reads late is a duplicate, the queue has to know whether the record arrived before its id became
// free. So the queue stores marks, each of which says how far a log reached at some time. It adds them before a job with an id ends, and
// after each append while accepted ids are remembered. Marks are stored in the tables, and are removed once their records are classified.
// A queue that keeps up has none.

// noTime is before all times.
const noTime = math.MinInt64

// arrivals is what a queue knows of its marks.
type arrivals struct {
	event  int64 // of the last mark; see jobtable.Arrival
	sealed int64 // marks up to this event must not grow, since an id has been freed after them

	unmarked []*ledger.Partition            // those that may have records that no mark covers
	marked   map[*ledger.Partition]struct{} // those with marks
	waiting  []*ledger.Partition            // those with ids that only marks keep

	isWatching   bool  // see SetWatching
	hasMarkedAll bool  // each partition has had its first mark, and has been watched since
	hasMarkedAny bool  // each has had its first mark
	markedAllIn  int64 // the turn in which each was last looked at

	lastAccept int64 // no remembered id was accepted later, by the wall clock in ms

	unorderedUpTo int64 // the times of marks up to this event may be out of order; see noteDisorder
	lastWall      int64 // the time of the last mark or accept

	earliest   arrival // see earliestArrival
	earliestIn int64   // the turn in which it was found
}

// arrival is when a record arrived.
type arrival struct {
	event int64 // of the first mark that covers it; ledger.Never if none does
	wall  int64 // ms
}

// seal keeps the existing marks from growing, and returns the number of the last mark. Call it when an id becomes free.
func (a *arrivals) seal() int64 {
	a.sealed = a.event
	return a.event
}

// noteTime notices whether the wall clock has been set back. Call it with the time of each accept, and before a mark is numbered.
func (a *arrivals) noteTime(wall int64) {
	if wall < a.lastWall {
		a.noteDisorder()
	}
	a.lastWall = wall
}

// noteDisorder says that the times of the existing marks may be later than those of marks and accepts to come.
func (a *arrivals) noteDisorder() {
	a.unorderedUpTo = a.event
	a.earliestIn = 0
}

// nextEvent numbers a mark. The wall clock keeps the numbers rising even if the tables with the last ones are gone.
func (a *arrivals) nextEvent(wall int64) int64 {
	a.event = max(a.event+1, firstEventAt(wall))
	return a.event
}

// eventBits leaves room for the events of one millisecond.
const eventBits = 10

func firstEventAt(wall int64) int64 {
	return min(max(wall, 0), rules.MaxDueMillis>>eventBits) << eventBits
}

// SetWatching tells the registry whether the queue calls NoteChange after each append.
func (r *Registry) SetWatching(on bool) {
	r.arrivals.isWatching = on
	r.arrivals.hasMarkedAll = false
}

// NoteChange says that a partition may have records that no mark covers.
func (r *Registry) NoteChange(p *ledger.Partition) {
	ledger.Enlist(&r.arrivals.unmarked, p, &r.of(p).isUnmarked)
}

// NeedsWatching reports whether the queue has to keep marking the arrival of records, even if it is not open.
func (r *Registry) NeedsWatching() bool { return r.arrivals.isWatching && r.remembersIDs() }

// remembersIDs reports whether a record that arrives now may be a duplicate because of DedupWindow.
func (r *Registry) remembersIDs() bool {
	q := r.queue
	if q.Settings.DedupWindow == 0 || q.IsReadOnly {
		return false
	}
	q.LoadAllTables()
	return r.arrivals.lastAccept != noTime && q.IsKept(r.arrivals.lastAccept, q.Settings.DedupWindow)
}

// NoteArrivals adds marks for all unclassified records whose produce or commit has returned. A partition that cannot be read gets no
// mark, so its records may later be taken for new arrivals.
func (r *Registry) NoteArrivals() {
	q := r.queue
	a := &r.arrivals
	r.core.TakeWoken()
	if !a.hasMarkedAll && a.markedAllIn != q.Turn {
		a.markedAllIn = q.Turn
		r.core.ReloadAllTables() // a partition that is not watched may have got its first records
		for _, p := range q.Partitions() {
			if p.Table != nil {
				r.NoteChange(p)
			}
		}
		a.hasMarkedAll = a.isWatching
		a.hasMarkedAny = true
	}

	for _, p := range a.unmarked {
		if !p.IsDeleted && p.Attach() == nil && p.Look() {
			r.noteArrival(p)
		}
		r.of(p).isUnmarked = false // only now, since Attach may resume it
	}
	a.unmarked = a.unmarked[:0]
}

// noteFirstArrivals marks the records that the last process left unmarked, unless that has been done. Call it before any use of ids.
func (r *Registry) noteFirstArrivals() {
	if !r.arrivals.hasMarkedAny {
		r.NoteArrivals()
	}
}

func (r *Registry) noteArrival(p *ledger.Partition) {
	q := p.Queue
	unread, err := p.FirstUnclassified()
	if err != nil {
		p.FailTable(err)
		return
	}
	b := &p.Bounds
	if r.of(p).lastMark.End == 0 && unread < min(b.OpenedAt, b.End) {
		began := r.core.BeganAt()
		r.addMark(p, jobtable.Arrival{
			End: b.OpenedAt, Epoch: b.Epoch, From: min(q.LastCommit, began), To: began, OpenTxns: p.Log.OpenTxns(),
		})
		r.arrivals.seal()
	}
	last := r.of(p).lastMark
	mark := jobtable.Arrival{End: b.End + b.Uncopied, Epoch: b.Epoch, From: q.Now.Wall, To: q.Now.Wall}
	if b.Uncopied > 0 {
		mark.Epoch = math.MaxInt32 // those records may be of later leaders
	}
	if unread >= mark.End || (mark.End == last.End && (mark.Epoch == last.Epoch || last.Epoch == math.MaxInt32)) {
		return
	}

	if b.Stable < mark.End {
		mark.OpenTxns = p.Log.OpenTxns()
	}
	if b.Uncopied > 0 {
		for _, txn := range mark.OpenTxns {
			mark.HeldBack = max(mark.HeldBack, mark.End-txn.First)
		}
	}
	// A queue that is not open would otherwise store a mark for each append.
	span := min(q.Settings.DedupWindow/10_000, time.Second).Milliseconds()
	isRecent := last.To <= mark.To && mark.To-last.From <= span
	if r.of(p).hasLastMark && last.Event > r.arrivals.sealed && isRecent && last.Epoch == mark.Epoch &&
		slices.Equal(last.OpenTxns, mark.OpenTxns) {
		p.Table.RemoveArrival(last.Entry())
		mark.From = last.From
	}
	r.addMark(p, mark)
}

func (r *Registry) addMark(p *ledger.Partition, mark jobtable.Arrival) {
	r.arrivals.noteTime(mark.To)
	mark.Event = r.arrivals.nextEvent(p.Queue.Now.Wall)
	p.Table.AddArrival(mark)
	r.of(p).lastMark = mark
	r.of(p).hasLastMark = true
	p.MarkUnsaved()
	r.noteMarks(p)
}

// noteMarks updates whether a partition counts as marked, and invalidates the cached earliest arrival. Call it when the partition's marks
// have changed.
func (r *Registry) noteMarks(p *ledger.Partition) {
	a := &r.arrivals
	a.earliestIn = 0
	if p.IsDeleted || p.Table.Spans(jobtable.Arrivals) == 0 {
		delete(a.marked, p)
		r.of(p).hasLastMark = false
	} else {
		a.marked[p] = struct{}{}
	}
}

// DropArrivals removes the marks whose records are all classified.
func (r *Registry) DropArrivals(p *ledger.Partition) error {
	if p.Table.Spans(jobtable.Arrivals) == 0 {
		return nil
	}
	unread, err := p.FirstUnclassified()
	if err != nil {
		return err
	}
	for {
		// The end of a mark lies beyond that of the log if records have been lost.
		first, end, ok, err := firstMark(p)
		if !ok || unread < min(end, p.Bounds.End+p.Bounds.Uncopied) {
			return err
		}
		p.Table.RemoveArrival(first)
		p.MarkUnsaved()
		r.noteMarks(p)
		r.resumeWaitingForArrivals()
	}
}

// firstMark returns the entry of the partition's first mark, and the mark's end. It reads the mark's value only for a copied log, since
// otherwise the entry has the end.
func firstMark(p *ledger.Partition) (_ jobtable.Entry, end int64, ok bool, _ error) {
	first, ok, err := p.Table.FirstEntry(jobtable.Arrivals)
	if _, isCopy := p.Log.(ledger.CopiedLog); !ok || !isCopy {
		return first, first.Offset, ok, err
	}
	mark, ok, err := p.Table.ArrivalFrom(first)
	return first, mark.End, ok, err
}

// resumeWaitingForArrivals schedules maintenance for the partitions that keep ids only because of marks. Call it when marks have been
// removed.
func (r *Registry) resumeWaitingForArrivals() {
	a := &r.arrivals
	for _, p := range a.waiting {
		r.of(p).awaitsArrivals = false
		p.NeedsMaintenance()
	}
	a.waiting = a.waiting[:0]
}

// arrivalOf returns when a record that is being classified arrived.
func arrivalOf(p *ledger.Partition, rec *records.Record) (arrival, error) {
	wasUncommitted := false // an earlier mark has seen the record in an open transaction
	for from := jobtable.Start; ; {
		mark, ok, err := p.Table.ArrivalFrom(from)
		if !ok {
			return arrival{ledger.Never, p.Queue.Now.Wall}, err
		}
		if !ledger.MarkCovers(&mark, rec.Batch, rec.Offset) {
			p.Queue.Spend(ledger.RecordCost)
			wasUncommitted = wasUncommitted || (rec.Batch.Transactional() && rec.Offset < mark.End)
			from = mark.Entry().Next()
			continue
		}

		// A producer may set any timestamp, so it counts only if it lies within the mark's times. Otherwise assume the latest arrival, so
		// that in doubt the job runs. The timestamp of a record that had to wait for its commit is not that of its arrival either.
		if !wasUncommitted && mark.From <= rec.Timestamp && rec.Timestamp <= mark.To {
			return arrival{mark.Event, rec.Timestamp}, nil
		}
		return arrival{mark.Event, mark.To}, nil
	}
}

// earliestArrival returns a moment before which no marked record has arrived. Both fields are ledger.Never without marks. While the
// times of the marks may be out of order, its time is noTime.
func (r *Registry) earliestArrival() (arrival, error) {
	a := &r.arrivals
	r.noteFirstArrivals()
	if a.earliestIn == r.queue.Turn {
		return a.earliest, nil
	}
	earliest := arrival{ledger.Never, ledger.Never}
	for p := range a.marked {
		mark, ok, err := p.Table.ArrivalFrom(jobtable.Start)
		if err != nil {
			return earliest, err
		}
		if ok {
			earliest = arrival{min(earliest.event, mark.Event), min(earliest.wall, mark.From)}
		}
	}
	if earliest.event <= a.unorderedUpTo {
		earliest.wall = noTime
	}
	a.earliest = earliest
	a.earliestIn = r.queue.Turn
	return earliest, nil
}
