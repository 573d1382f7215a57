package queue

import (
	"slices"
	"time"

	"github.com/runnelmq/runnel/internal/jobtable"
)

// To judge a record that it reads late, the queue has to know whether it arrived before an id became free. So it marks
// how far each log reaches: before a job with an id ends, and after each append while accepted ids are remembered. Marks
// are stored in the tables, and go once their records are classified. A queue that keeps up has none.

// arrivals is what a queue knows of its marks.
type arrivals struct {
	event  int64 // of the last mark; see jobtable.Arrival
	sealed int64 // marks up to this event must not grow, since an id has been freed after them

	unmarked []*partition            // those that may have records that no mark covers
	marked   map[*partition]struct{} // those with marks
	waiting  []*partition            // those with ids that only marks keep

	hasMarkedAll bool  // each partition has had its first mark, and has been watched since
	hasMarkedAny bool  // each has had its first mark
	markedAllIn  int64 // the value of Queue.turns at which each was last looked at

	// Times of the wall clock in ms.
	lastAccept int64 // no remembered id was accepted later
	lastCommit int64 // of an earlier process

	earliest   arrival // see earliestArrival
	earliestIn int64   // the value of Queue.turns at which it was found
}

// arrival is when a record arrived.
type arrival struct {
	event int64 // of the first mark that covers it; never if none does
	wall  int64 // ms
}

// seal returns the event for an id that becomes free now.
func (a *arrivals) seal() int64 {
	a.sealed = a.event
	return a.event
}

// nextEvent numbers a mark. The wall clock keeps the numbers rising even if the tables with the last ones are gone.
func (a *arrivals) nextEvent(wall int64) int64 {
	a.event = max(a.event+1, min(wall, maxDueMillis>>10)<<10)
	return a.event
}

// remembersIDs reports whether a record that arrives now may be a duplicate because of DedupWindow.
func (q *Queue) remembersIDs() bool {
	if q.settings.DedupWindow == 0 || q.readOnly {
		return false
	}
	q.loadAllTables()
	return q.arrivals.lastAccept != noTime && q.isKept(q.arrivals.lastAccept, q.settings.DedupWindow)
}

// noteArrivals has marks cover all records whose produce or commit has returned, and that are not classified. A partition
// that cannot be read gets none, so its records may be taken for new ones.
func (q *Queue) noteArrivals() {
	a := &q.arrivals
	q.takeWoken()
	if !a.hasMarkedAll && a.markedAllIn != q.turns {
		a.markedAllIn = q.turns
		q.hasAllTables = false // a partition that is not watched may have got its first records
		q.loadAllTables()
		for _, p := range q.partitions() {
			if p.table != nil {
				p.enlist(&a.unmarked, &p.unmarked)
			}
		}
		a.hasMarkedAll = q.isWatching
		a.hasMarkedAny = true
	}

	for _, p := range a.unmarked {
		if !p.deleted && p.attach() == nil && p.look() {
			p.noteArrival()
		}
		p.unmarked = false // only now, since attach may resume it
	}
	a.unmarked = a.unmarked[:0]
}

// noteFirstArrivals precedes the first use of ids. It has the records dated that the last process has left unmarked.
func (q *Queue) noteFirstArrivals() {
	if !q.arrivals.hasMarkedAny {
		q.noteArrivals()
	}
}

func (p *partition) noteArrival() {
	q := p.queue
	unread, err := p.firstUnclassified()
	if err != nil {
		p.failTable(err)
		return
	}
	b := &p.bounds
	if p.lastMark.End == 0 && unread < min(b.OpenedAt, b.End) {
		began := q.coordinator.beganAt
		p.addMark(jobtable.Arrival{
			End: b.OpenedAt, Epoch: b.Epoch, From: min(q.arrivals.lastCommit, began), To: began, OpenTxns: p.log.OpenTxns(),
		})
		q.arrivals.seal()
	}
	last := p.lastMark
	if unread >= b.End || b.End == last.End && b.Epoch == last.Epoch {
		return
	}

	mark := jobtable.Arrival{End: b.End, Epoch: b.Epoch, From: q.now.wall, To: q.now.wall}
	if b.Stable < b.End {
		mark.OpenTxns = p.log.OpenTxns()
	}
	// A queue that is not open would otherwise store a mark for each append.
	span := min(q.settings.DedupWindow/10_000, time.Second).Milliseconds()
	isRecent := last.To <= mark.To && mark.To-last.From <= span
	if p.hasLastMark && last.Event > q.arrivals.sealed && isRecent && last.Epoch == mark.Epoch &&
		slices.Equal(last.OpenTxns, mark.OpenTxns) {
		p.table.RemoveArrival(last.Entry())
		mark.From = last.From
	}
	p.addMark(mark)
}

func (p *partition) addMark(mark jobtable.Arrival) {
	mark.Event = p.queue.arrivals.nextEvent(p.queue.now.wall)
	p.table.AddArrival(mark)
	p.lastMark = mark
	p.hasLastMark = true
	p.markUnsaved()
	p.noteMarks()
}

// noteMarks follows a change of the partition's marks.
func (p *partition) noteMarks() {
	a := &p.queue.arrivals
	a.earliestIn = 0
	if p.deleted || p.table.Spans(jobtable.Arrivals) == 0 {
		delete(a.marked, p)
		p.hasLastMark = false
	} else {
		a.marked[p] = struct{}{}
	}
}

// dropArrivals removes the marks whose records are all classified.
func (p *partition) dropArrivals() error {
	if p.table.Spans(jobtable.Arrivals) == 0 {
		return nil
	}
	unread, err := p.firstUnclassified()
	if err != nil {
		return err
	}
	for {
		// The end of a mark lies beyond that of the log if records have been lost.
		first, ok, err := p.table.FirstEntry(jobtable.Arrivals)
		if !ok || unread < min(first.Offset, p.bounds.End) {
			return err
		}
		p.table.RemoveArrival(first)
		p.markUnsaved()
		p.noteMarks()
		p.queue.resumeWaitingForArrivals()
	}
}

// resumeWaitingForArrivals follows the removal of marks.
func (q *Queue) resumeWaitingForArrivals() {
	a := &q.arrivals
	for _, p := range a.waiting {
		p.awaitsArrivals = false
		p.needsMaintenance()
	}
	a.waiting = a.waiting[:0]
}

// arrivalOf dates a record that is being classified.
func (p *partition) arrivalOf(rec *Record) (arrival, error) {
	b := rec.Batch
	for from := jobtable.Start; ; {
		mark, ok, err := p.table.ArrivalFrom(from)
		if !ok {
			return arrival{never, p.queue.now.wall}, err
		}
		wasUncommitted := b.Transactional() && hasOpenTxn(mark.OpenTxns, b.ProducerID(), rec.Offset)
		if rec.Offset >= mark.End || b.LeaderEpoch() > mark.Epoch || wasUncommitted {
			p.queue.spend(recordCost)
			from = mark.Entry().Next()
			continue
		}

		// A producer may set any timestamp. In doubt the record came late, so that it runs.
		if mark.From <= rec.Timestamp && rec.Timestamp <= mark.To {
			return arrival{mark.Event, rec.Timestamp}, nil
		}
		return arrival{mark.Event, mark.To}, nil
	}
}

// earliestArrival returns a moment before which no marked record has arrived. Both fields are never without marks.
func (q *Queue) earliestArrival() (arrival, error) {
	a := &q.arrivals
	q.noteFirstArrivals()
	if a.earliestIn == q.turns {
		return a.earliest, nil
	}
	earliest := arrival{never, never}
	for p := range a.marked {
		mark, ok, err := p.table.ArrivalFrom(jobtable.Start)
		if err != nil {
			return earliest, err
		}
		if ok {
			earliest = arrival{min(earliest.event, mark.Event), min(earliest.wall, mark.From)}
		}
	}
	a.earliest = earliest
	a.earliestIn = q.turns
	return earliest, nil
}
