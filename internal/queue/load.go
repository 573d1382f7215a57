package queue

import (
	"errors"
	"math"

	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/queue/clock"
	"github.com/runnelmq/runnel/internal/queue/keys"
	"github.com/runnelmq/runnel/internal/queue/ledger"
	"github.com/runnelmq/runnel/internal/queue/rules"
	"github.com/runnelmq/runnel/internal/storage/jobtable"
	"github.com/runnelmq/runnel/internal/storage/meta"
)

// A partition's state comes into memory in the three steps of ledger.PartitionCore: Load, Attach and Recover.

// loadTopic opens the jobs of a topic, with the tables that have deltas.
func (q *Queue) loadTopic(t *ledger.Topic) error {
	if t.Jobs != nil {
		return nil
	}
	t.Jobs = q.ledger.Store.NewJobTopic(t.ID, q.ledger.Name, q.tableLimits())
	err := t.Jobs.Replay(func(n int32) (*jobtable.Table, error) {
		if int(n) >= len(t.Partitions) {
			// The queue has no such partition. Without a table, Replay skips its changes.
			return nil, nil
		}
		p := own(t.Partitions[n])
		err := p.openTable()
		return p.Table, err
	})
	if err != nil {
		q.unload(t)
		return err
	}
	for _, p := range t.Partitions {
		if p.Table != nil {
			q.ids.NoteLoaded(p)
		}
	}
	_, _ = t.Jobs.HasHadUndos() // this remembers the answer, which the store no longer has once the topic is deleted
	return nil
}

// tableLimits returns the limits for one of the queue's topics, which share its memory.
func (q *Queue) tableLimits() jobtable.Limits {
	divisor := min(max(len(q.ledger.Settings.Topics), 1), jobtable.MaxDivisor)
	if q.ledger.Store.IsOnSmallDisk() { // a large checkpoint would take the reserve, which the queue needs to drain a full disk
		divisor = jobtable.MaxDivisor
	}
	return q.ledger.Limits.Table.Divided(divisor)
}

// unload undoes loadTopic. No partition of the topic may be attached.
func (q *Queue) unload(t *ledger.Topic) {
	t.Jobs = nil
	for _, p := range t.Partitions {
		p.Table = nil
		q.ids.Unload(p)
	}
}

// loadAllTables loads the partitions that may have records, and ignores errors.
func (q *Queue) loadAllTables() {
	if q.hasAllTables {
		return
	}
	q.hasAllTables = true
	for _, t := range q.ledger.Topics {
		for _, p := range q.ledger.UsedPartitions(t) {
			_ = own(p).load() // whatever needs the partition gets the error
		}
	}
}

// load opens the partition's table.
func (p *partition) load() error {
	if p.Table != nil {
		return nil
	}
	if err := p.queue.loadTopic(p.Topic); err != nil {
		return err
	}
	if err := p.openTable(); err != nil {
		return err
	}
	p.queue.ids.NoteLoaded(p.Partition)
	return nil
}

func (p *partition) openTable() error {
	q := p.queue
	if p.Table != nil {
		return nil
	}
	if p.isRestarting {
		// The table is about to be cleared, so its stored state is not read.
		p.Table = p.Topic.Jobs.Open(p.TP.Partition, 0, nil)
		return nil
	}
	lostFrom, isLost, err := q.ledger.Store.JobsLost(p.ID, q.ledger.Name)
	if err != nil {
		return err
	}
	if isLost {
		// A repair has found that the table has lost keys. So the stored state is not used, and attach restarts the partition.
		p.Table = p.Topic.Jobs.OpenLost(p.TP.Partition, lostFrom)
		return nil
	}
	floor, runs, err := q.ledger.Store.QueueState(p.ID, q.ledger.Name)
	if err != nil {
		return err
	}

	p.isNew = floor == nil
	if floor == nil {
		floor = new(meta.QueueFloor)
	}
	p.Table = p.Topic.Jobs.Open(p.TP.Partition, floor.Offset, floor.Jobs)
	p.cleanedBefore = floor.Cleaned
	var perKey int64
	switch {
	case floor.Jobs != nil:
		perKey = floor.Jobs.PerKey
		p.continueFrom(floor.Jobs)
	case len(runs) == 0:
		perKey = keys.LimitOf(q.ledger) // an empty table needs no regrouping
	}
	p.parts.grouping = keys.NewGrouping(p.Partition, perKey)
	p.migrate(runs)
	return nil
}

// continueFrom restores the clocks and the counters that the last process stored in a table's summary.
func (p *partition) continueFrom(summary *jobtable.Summary) {
	q := p.queue
	// A wall clock that was set back must not make a delay longer.
	away := min(max(kafka.Elapsed(summary.Wall, q.ledger.Now.Wall), 0), clock.MaxDelay)
	// The table's steady clock continues from its stored value, plus the time for which no process has run the queue.
	p.SteadyShift = summary.Steady + away.Milliseconds() - q.ledger.Now.Elapsed
	q.ledger.LastCommit = max(q.ledger.LastCommit, summary.Wall)
	q.ids.ContinueFrom(p.Partition, summary)
}

// attach opens the log, and makes the table consistent with it. Without a stored floor, the queue begins at the log start. In a partition
// that is younger than the queue it begins at 0 instead, because any record that has left that log was one of the queue's jobs.
func (p *partition) attach() error {
	if p.IsAttached {
		return nil
	}
	q := p.queue
	if err := p.ReadBounds(); err != nil { // first, since opening a log may set the floor back
		return err
	}
	p.endAtAttach = p.Bounds.End
	wasLoaded := p.Table != nil
	if err := p.load(); err != nil {
		return err
	}
	lostFrom, isLost, err := q.ledger.Store.JobsLost(p.ID, q.ledger.Name)
	if err != nil {
		return err
	}
	if isLost {
		if err := p.dropLostNotes(); err != nil {
			return err
		}
		if err := p.Table.RemoveNotesFrom(p.Bounds.End); err != nil {
			return err
		}
		// The queue reads the records again from where the repair has said, but within the part of the log that can be read.
		p.restartAfterRepair(max(min(lostFrom, p.Bounds.Stable), p.Bounds.Start))
		return nil
	}
	// The log may have lost its end. New records will get those offsets, so the table must forget what it knows of them.
	end := min(p.Table.Next(), p.Bounds.End)
	if wasLoaded {
		// Opening the log has cut the stored state back to the log end of that moment, but not a table that was in memory already. The
		// log may have grown again since, so only the store shows where the loss begins.
		stored, err := p.storedNext()
		if err != nil {
			return err
		}
		end = min(end, stored)
	}
	if err := p.dropJobsFrom(end); err != nil {
		return err
	}
	if err := q.leases.ApplyVouchers(p.Partition); err != nil {
		return err
	}

	q.Intake.NoteAttached(p.Partition)
	cleaned := p.cleanerPoint()
	if p.isNew && p.predatesQueue {
		p.Table.SetNext(max(p.Table.Next(), p.Bounds.Start))
		p.cleanedBefore = cleaned
	}
	// Even if no job changes, the next commit has to store the first floor, or replace the stored runs.
	if p.isNew || p.hasStoredRuns {
		p.Table.Touch()
		p.MarkUnsaved()
	}
	p.noteCompaction(cleaned)
	p.IsAttached = true
	p.activate()
	p.needsMaintenance()
	p.needsClassifying()
	return nil
}

// storedNext returns the offset after the last record that the store currently knows of.
func (p *partition) storedNext() (next int64, _ error) {
	floor, runs, err := p.Queue.Store.QueueState(p.ID, p.Queue.Name)
	if floor != nil {
		next = floor.Next()
	}
	for _, run := range runs {
		next = max(next, run.To)
	}
	return next, err
}

// dropLostNotes forgets the young notes of the records that logs have lost, before a checkpoint stores them. New records at those offsets
// would inherit them. Until a partition is attached, only the store knows of such a loss.
func (q *Queue) dropLostNotes() error {
	for _, t := range q.ledger.Topics {
		if t.Jobs == nil {
			continue
		}
		for _, table := range t.Jobs.ReplayedWithNotes() {
			if p := own(t.Partitions[table.Partition()]); !p.IsAttached {
				if err := p.dropLostNotes(); err != nil {
					return err
				}
			}
		}
	}
	return nil
}

func (p *partition) dropLostNotes() error {
	next, err := p.storedNext()
	if err != nil && !errors.Is(err, kafka.ErrCorrupt) { // after damage, a step had better run again
		return err
	}
	p.Table.DropYoungNotesFrom(next)
	return nil
}

// cleanerPoint returns the offset below which compaction has seen all keys. It ignores an error, since the offset only refines the count
// of removed records.
func (p *partition) cleanerPoint() int64 {
	known, _ := p.Queue.Store.Partition(p.ID)
	return known.Cleaned
}

// dropJobsFrom forgets the jobs from the offset end on, because the log has lost their records; see meta.Store.ClampQueues.
func (p *partition) dropJobsFrom(end int64) error {
	p.Table.DropYoungNotesFrom(end)
	for {
		// A finished span leaves the index, so each scan can begin at the same offset.
		spans, err := p.Table.Scan(jobtable.ByOffset, jobtable.Entry{Offset: end}, p.Queue.Limits.Chunk)
		if err != nil {
			return err
		}
		if len(spans) == 0 {
			break
		}
		for _, span := range spans {
			lost := span.Cut(end, span.End())
			lost.State = jobtable.Finished
			if err := p.Table.Put(span, lost); err != nil {
				return err
			}
		}
		p.MarkUnsaved()
	}
	if end < p.Table.Next() {
		// A checkpoint may have stored young notes after the store had deleted the others.
		if err := p.Table.RemoveNotesFrom(end); err != nil {
			return err
		}
		p.Table.SetNext(end)
		p.MarkUnsaved()
	}
	if p.Queue.IsHistoryPending() { // a keeper whose logs have lost their ends reads the history first
		return nil
	}

	chunks := p.Table.Spans(jobtable.History)
	err := p.Table.ForgetFrom(end)
	if p.Table.Spans(jobtable.History) != chunks {
		p.MarkUnsaved()
	}
	return err
}

// recoverLeases deals with the jobs that were in work when the last process ended. It resumes the numbered leases, and treats the other
// attempts as crashed.
func (p *partition) recoverLeases() error {
	if p.IsRecovered {
		return nil
	}
	candidates, err := p.Table.Scan(jobtable.PoisonCandidate.Index(), jobtable.Start, math.MaxInt)
	if err != nil {
		return err
	}
	inWork, err := p.Table.Scan(jobtable.InWork.Index(), jobtable.Start, math.MaxInt)
	if err != nil {
		return err
	}

	for _, job := range candidates {
		p.trackCandidate(&job)
	}
	for _, span := range inWork {
		if span.Is(jobtable.Numbered) {
			p.queue.leases.Resume(p.Partition, span)
			continue
		}
		crash := rules.Event{Kind: rules.Crashed, Reason: p.queue.crashReason(), Doubt: rules.DoubtRaised}
		if err := p.ApplyToAll(span, span, crash); err != nil {
			return err
		}
	}
	p.IsRecovered = true
	// The last process may have ended before it had copied all dead jobs to the dead-letter topic.
	if p.CopiesOwed() > 0 {
		p.queue.copier.CopyFrom(p.Partition)
	}
	return nil
}

// crashReason returns the error text for a job that crashed the process while it ran alone. The job was alone only within its own queue,
// so the text mentions other queues if there are any.
func (q *Queue) crashReason() string {
	if len(q.coordinator.Queues()) > 1 {
		return "the process crashed during its last attempt; no other job of this queue was in work, but those of other " +
			"queues may have been"
	}
	return "the process crashed while only this record was in work"
}
