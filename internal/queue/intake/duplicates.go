package intake

import (
	"context"
	"sync"

	"github.com/runnelmq/runnel/internal/queue/ledger"
)

// Watch learns which records with one id are duplicates. The tables do not keep that.
type Watch struct {
	intake   *Intake
	id       string
	next     *Watch                        // an older one of the same id; the lock of the watches guards it
	blockers map[ledger.Place]ledger.Place // for each duplicate, the job that blocks its id; the queue's lock guards it
}

// watches has a lock of its own, so that a producer does not wait for a round before it produces its record. That lock is a leaf.
type watches struct {
	sync.Mutex
	byID map[string]*Watch // the newest
}

// WatchID returns a watch that collects the duplicates of an id. Call it before producing a record with that id, and Close the watch
// afterwards. Neither call takes the queue's lock.
func (in *Intake) WatchID(id string) *Watch {
	w := &Watch{intake: in, id: id}
	in.watches.Lock()
	defer in.watches.Unlock()
	w.next = in.watches.byID[id]
	in.watches.byID[id] = w
	return w
}

// Close ends the watch.
func (w *Watch) Close() {
	all := &w.intake.watches
	all.Lock()
	defer all.Unlock()
	newest := all.byID[w.id]
	for link := &newest; *link != nil; link = &(*link).next {
		if *link == w {
			*link = w.next
			break
		}
	}
	if newest == nil {
		delete(all.byID, w.id)
	} else {
		all.byID[w.id] = newest
	}
}

// noteDuplicate tells the watches of an id which job blocks a record. It needs the queue's lock.
func (all *watches) noteDuplicate(id string, record, blocker ledger.Key) {
	all.Lock()
	defer all.Unlock()
	for w := all.byID[id]; w != nil; w = w.next {
		if w.blockers == nil {
			w.blockers = map[ledger.Place]ledger.Place{}
		}
		w.blockers[record.Place()] = blocker.Place()
	}
}

// JobOf has the queue read a record that has been stored. It returns the place of the job that blocks the record's id, or
// else that of the record. Errors: also kafka.ErrInvalidRecord if the id belongs to another kind.
func (w *Watch) JobOf(ctx context.Context, record ledger.Place) (job ledger.Place, err error) {
	job = record
	err = w.intake.reader.WithPartition(ctx, record, func(p *ledger.Partition) error {
		if blocker, ok := w.blockers[record]; ok {
			job = blocker
		}
		return w.intake.takeRefusal(p, record.Offset)
	})
	if err != nil {
		return job, w.intake.settleRefusal(ctx, err)
	}
	return job, w.intake.settle(ctx, record, job)
}

// settle flushes the queue if the job that blocks a record is in another partition. Otherwise, after a crash, the queue might read the
// two in the opposite order, and run the record that it has reported as a duplicate.
func (in *Intake) settle(ctx context.Context, record, job ledger.Place) error {
	if job.TopicPartition == record.TopicPartition {
		return nil
	}
	return in.queue.Flush(ctx)
}

// NoteAttached records the offset from which this process classifies a partition, and so sees its duplicates. It needs the lock.
func (in *Intake) NoteAttached(p *ledger.Partition) { in.of(p).duplicatesFrom = p.Table.Next() }

// NoteDuplicate tells the watches of an id that a record was classified as a duplicate of blocker, and remembers that for external
// producers. It needs the lock.
func (in *Intake) NoteDuplicate(id string, record, blocker ledger.Key) {
	in.watches.noteDuplicate(id, record, blocker)

	d := &in.duplicates
	if !d.isWanted {
		in.forgetDuplicate(record)
		return
	}
	if len(d.records) == maxRecentDuplicates {
		in.forgetDuplicate(d.records[0])
		d.records = d.records[1:]
	}
	d.records = append(d.records, record)
	d.blockers[record] = blocker
}

// maxRecentDuplicates is far more than arrive while a producer in another process makes one round trip.
const maxRecentDuplicates = 4096

// recentDuplicates remembers the latest duplicates, so that a producer in another process need not call WatchID before each record.
type recentDuplicates struct {
	isWanted bool         // set by ExpectExternalProducers
	records  []ledger.Key // oldest first
	blockers map[ledger.Key]ledger.Key
}

func (in *Intake) forgetDuplicate(record ledger.Key) {
	delete(in.duplicates.blockers, record)
	own := in.of(record.Partition)
	own.duplicatesFrom = max(own.duplicatesFrom, record.Offset+1)
}

// ExpectExternalProducers has the queue remember its last duplicates from now on, for JobOf.
func (in *Intake) ExpectExternalProducers() {
	in.queue.Mu.Lock()
	defer in.queue.Mu.Unlock()
	if !in.duplicates.isWanted {
		in.duplicates = recentDuplicates{isWanted: true, blockers: map[ledger.Key]ledger.Key{}}
	}
}

// JobOf is like Watch.JobOf, for a record with this id that has just been stored without a watch. It returns kafka.ErrUnknownJob if the
// queue has been restarted since, and no longer knows a job with the id.
func (in *Intake) JobOf(ctx context.Context, id string, record ledger.Place) (job ledger.Place, err error) {
	job = record
	isKnown := false
	err = in.reader.WithPartition(ctx, record, func(p *ledger.Partition) error {
		blocker, isDuplicate := in.duplicates.blockers[p.Key(record.Offset)]
		if isDuplicate {
			job = blocker.Place()
		}
		isKnown = isDuplicate || record.Offset >= in.of(p).duplicatesFrom
		return in.takeRefusal(p, record.Offset)
	})
	if err != nil {
		return job, in.settleRefusal(ctx, err)
	}
	if isKnown {
		return job, in.settle(ctx, record, job)
	}

	in.ExpectExternalProducers()
	owner, err := in.reader.GetHolder(ctx, id)
	if err != nil {
		return record, err
	}
	return owner.Place(), in.settle(ctx, record, owner.Place())
}
