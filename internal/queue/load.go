package queue

import (
	"math"

	"github.com/runnelmq/runnel/internal/jobtable"
	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/meta"
)

// A partition's state comes into memory in three steps. Each can be repeated after an error.
//
//  1. load opens its table. That reads only the store, and is enough for metrics.
//  2. attach opens its log, and fits the table to it.
//  3. recoverLeases ends the attempts that were running when the last process ended, or resumes their leases.

// loadTopic opens the jobs of a topic, with the tables that have deltas.
func (q *Queue) loadTopic(t *topic) error {
	if t.jobs != nil {
		return nil
	}
	t.jobs = q.store.NewJobTopic(t.id, q.name, q.limits.Table)
	err := t.jobs.Replay(func(n int32) (*jobtable.Table, error) {
		if int(n) >= len(t.partitions) {
			return nil, nil
		}
		p := t.partitions[n]
		err := p.openTable()
		return p.table, err
	})
	if err != nil {
		t.unload()
		return err
	}
	for _, p := range t.partitions {
		if p.table != nil {
			p.noteLoaded()
		}
	}
	return nil
}

// load opens the partition's table.
func (p *partition) load() error {
	if p.table != nil {
		return nil
	}
	if err := p.queue.loadTopic(p.topic); err != nil {
		return err
	}
	if err := p.openTable(); err != nil {
		return err
	}
	p.noteLoaded()
	return nil
}

// noteLoaded follows the opening of a table and the replay of its deltas.
func (p *partition) noteLoaded() {
	p.noteMarks()
	a := &p.queue.arrivals
	if p.table.Spans(jobtable.AcceptedIDs) > 0 {
		a.lastAccept = max(a.lastAccept, p.boundOfAccepts(a.lastCommit))
	}
}

// boundOfAccepts returns a time of the wall clock, from this one on, after which no remembered id was accepted. The last
// commit is not such a time if the clock had been set back before it.
func (p *partition) boundOfAccepts(from int64) int64 {
	for step := int64(1); ; step *= 2 {
		later, err := p.table.Entries(jobtable.AcceptedIDs, jobtable.Entry{At: from + 1}, 1)
		switch {
		case err != nil || len(later) > 0 && later[0].At >= maxDueMillis:
			return maxDueMillis
		case len(later) == 0:
			return from
		}
		from = later[0].At + step
	}
}

// loadAllTables loads the partitions that may have records, as far as that is possible.
func (q *Queue) loadAllTables() {
	if q.hasAllTables {
		return
	}
	q.hasAllTables = true
	for _, t := range q.topics {
		for _, p := range q.usedPartitions(t) {
			_ = p.load() // whatever needs the partition gets the error
		}
	}
}

// usedPartitions returns those of a topic that may have records.
func (q *Queue) usedPartitions(t *topic) (used []*partition) {
	for _, n := range q.host.Used(t.id) {
		if int(n) < len(t.partitions) {
			used = append(used, t.partitions[n])
		}
	}
	return used
}

func (p *partition) openTable() error {
	q := p.queue
	if p.table != nil {
		return nil
	}
	if p.isRestarting {
		p.table = p.topic.jobs.Open(p.tp.Partition, 0, nil)
		return nil
	}
	lostFrom, isLost, err := q.store.JobsLost(p.id, q.name)
	if err != nil {
		return err
	}
	if isLost { // attach restarts it
		p.table = p.topic.jobs.Open(p.tp.Partition, lostFrom, nil)
		return nil
	}
	floor, runs, err := q.store.QueueState(p.id, q.name)
	if err != nil {
		return err
	}

	p.isNew = floor == nil
	if floor == nil {
		floor = new(meta.QueueFloor)
	}
	p.table = p.topic.jobs.Open(p.tp.Partition, floor.Offset, floor.Jobs)
	p.cleanedBefore = floor.Cleaned
	p.perKey = 0
	if floor.Jobs == nil && len(runs) == 0 {
		p.perKey = int64(q.settings.PerKey) // an empty table needs no regrouping
	}
	p.regroupTo = regrouping
	if floor.Jobs != nil {
		p.continueFrom(floor.Jobs)
	}
	p.migrate(runs)
	return nil
}

// continueFrom takes over what the last process has kept in a table's summary.
func (p *partition) continueFrom(summary *jobtable.Summary) {
	q := p.queue
	p.perKey = summary.PerKey
	// A wall clock that was set back must not make a delay longer.
	away := min(max(kafka.Elapsed(summary.Wall, q.now.wall), 0), maxDelay)
	p.steadyShift = summary.Steady + away.Milliseconds() - q.now.elapsed

	a := &q.arrivals
	a.event = max(a.event, summary.Event)
	a.seal()
	p.storedEvent = summary.Event
	a.lastCommit = max(a.lastCommit, summary.Wall)
}

// migrate moves the runs of an earlier version into the table. After a repair, they may overlap or leave gaps.
func (p *partition) migrate(runs []meta.QueueRun) {
	p.hasStoredRuns = len(runs) > 0
	for _, run := range runs {
		from := max(run.From, p.table.Next())
		if gap := p.table.Next(); gap < from {
			_ = p.table.Append(unclassifiedSpan(gap, from)) // no span of a run has a key, so none needs a read
		}
		switch {
		case from >= run.To:
		case run.State == meta.Finished:
			p.table.SetNext(run.To)
		default:
			_ = p.table.Append(p.spanOfRun(from, &run))
		}
	}
}

func (p *partition) spanOfRun(from int64, run *meta.QueueRun) jobtable.Job {
	span := unclassifiedSpan(from, run.To)
	if run.RecordStatus == (meta.RecordStatus{}) {
		return span
	}
	span.Attempts = run.Attempts
	span.Crashes = run.Crashes
	span.Time = run.Time
	span.Reason = run.Reason
	if run.Attempts > 0 {
		span.Set(jobtable.Started)
	}

	switch run.State {
	case meta.Dead:
		span.State = jobtable.Dead
	case meta.DeadLetterPending:
		span.State = jobtable.CopyPending
	case meta.InWork:
		span.State = jobtable.InWork
		if run.Crashes >= candidateAfter { // such a release ran every poison candidate alone
			span.Set(jobtable.Alone)
		}
	default:
		left := run.Delay - max(p.queue.now.wall-run.Time, 0)
		span.State = jobtable.Retrying
		span.RetryAt = p.steady() + min(left, maxDelay.Milliseconds())
		span.Set(jobtable.Waited)
	}
	return span
}

// attach opens the log, and fits the table to it. Without a stored floor the queue begins at the log start, or at 0 in a
// partition that is younger than the queue: what has left that log was the queue's work.
func (p *partition) attach() error {
	if p.isAttached {
		return nil
	}
	q := p.queue
	if err := p.readBounds(); err != nil { // first, since opening a log may set the floor back
		return err
	}
	wasLoaded := p.table != nil
	if err := p.load(); err != nil {
		return err
	}
	lostFrom, isLost, err := q.store.JobsLost(p.id, q.name)
	if err != nil {
		return err
	}
	if isLost {
		p.restartAfterRepair(max(min(lostFrom, p.bounds.Stable), p.bounds.Start))
		return nil
	}
	end := min(p.table.Next(), p.bounds.End)
	if wasLoaded {
		stored, err := p.storedNext()
		if err != nil {
			return err
		}
		end = min(end, stored)
	}
	if err := p.dropJobsFrom(end); err != nil {
		return err
	}
	if err := p.applyReceipts(); err != nil {
		return err
	}

	p.duplicatesFrom = p.table.Next()
	cleaned := p.cleanerPoint()
	if p.isNew && p.predatesQueue {
		p.table.SetNext(max(p.table.Next(), p.bounds.Start))
		p.cleanedBefore = cleaned
	}
	if p.isNew || p.hasStoredRuns {
		p.table.Touch()
		p.markUnsaved()
	}
	p.noteCompaction(cleaned)
	p.isAttached = true
	p.activate()
	p.needsMaintenance()
	p.needsClassifying()
	return nil
}

// storedNext returns the offset up to which the store knows of the records now.
func (p *partition) storedNext() (next int64, _ error) {
	floor, runs, err := p.queue.store.QueueState(p.id, p.queue.name)
	if floor != nil {
		next = floor.Next()
	}
	for _, run := range runs {
		next = max(next, run.To)
	}
	return next, err
}

// cleanerPoint only refines the count of removed records, so the queue does without one that cannot be read.
func (p *partition) cleanerPoint() int64 {
	known, _ := p.queue.store.Partition(p.id)
	return known.Cleaned
}

// dropJobsFrom forgets the jobs that have lost their records with the end of the log; see meta.Store.ClampQueues.
func (p *partition) dropJobsFrom(end int64) error {
	for {
		spans, err := p.table.Scan(jobtable.ByOffset, jobtable.Entry{Offset: end}, p.queue.limits.Chunk)
		if err != nil {
			return err
		}
		if len(spans) == 0 {
			break
		}
		for _, span := range spans {
			lost := span.Cut(end, span.End())
			lost.State = jobtable.Finished
			if err := p.table.Put(span, lost); err != nil {
				return err
			}
		}
		p.markUnsaved()
	}
	if end < p.table.Next() {
		p.table.SetNext(end)
		p.markUnsaved()
	}

	chunks := p.table.Spans(jobtable.History)
	err := p.table.ForgetFrom(end)
	if p.table.Spans(jobtable.History) != chunks {
		p.markUnsaved()
	}
	return err
}

// recoverLeases gives the jobs their next states that were in work when the last process ended.
func (p *partition) recoverLeases() error {
	if p.isRecovered {
		return nil
	}
	candidates, err := p.table.Scan(jobtable.PoisonCandidate.Index(), jobtable.Start, math.MaxInt)
	if err != nil {
		return err
	}
	inWork, err := p.table.Scan(jobtable.InWork.Index(), jobtable.Start, math.MaxInt)
	if err != nil {
		return err
	}

	for _, job := range candidates {
		p.trackCandidate(&job)
	}
	for _, span := range inWork {
		if span.Is(jobtable.Numbered) {
			p.resumeLease(span)
			continue
		}
		if err := p.applyToAll(span, span, event{kind: crashed, reason: p.queue.crashReason(), doubt: doubtRaised}); err != nil {
			return err
		}
	}
	p.isRecovered = true
	if p.copiesOwed() > 0 {
		p.queue.copyFrom(p)
	}
	return nil
}

// dropLostTable restarts an attached partition whose table a repair has marked.
func (p *partition) dropLostTable() error {
	from, isLost, err := p.queue.store.JobsLost(p.id, p.queue.name)
	if isLost && err == nil {
		floor, _ := p.table.Floor() // after an error it is only lower
		p.restartAfterRepair(max(min(from, floor), p.bounds.Start))
	}
	return err
}

// loadForRestart loads partitions on which restartAt is about to be called. It needs nothing of their stored state. After
// an error, all are as they were.
func loadForRestart(partitions []*partition) (err error) {
	var unloaded []*partition
	unloadedTopics := map[*topic]bool{}
	for _, p := range partitions {
		if p.table == nil {
			p.isRestarting = true
			unloaded = append(unloaded, p)
		}
		if p.topic.jobs == nil {
			unloadedTopics[p.topic] = true
		}
	}
	for _, p := range unloaded {
		if err == nil {
			err = p.load()
		}
	}

	for _, p := range unloaded {
		p.isRestarting = false
		if err != nil {
			p.table = nil // it lacks the stored jobs
		}
	}
	if err != nil {
		for t := range unloadedTopics {
			t.unload() // the replay has left out the deltas of those tables
		}
	}
	return err
}

// unload undoes loadTopic. No partition of the topic may be attached.
func (t *topic) unload() {
	t.jobs = nil
	for _, p := range t.partitions {
		p.table = nil
		p.unloadSuccessors()
		delete(p.queue.arrivals.marked, p)
	}
}

// restartAt forgets all state of a loaded partition: the offsets below this one are finished, and the others have never
// been read. Leases are lost.
func (p *partition) restartAt(offset int64) {
	p.table.Clear(offset)
	p.restart()
}

// restartAfterRepair is restartAt, except that the jobs keep their notes and their parents.
func (p *partition) restartAfterRepair(offset int64) {
	p.table.ClearButNotes(offset)
	p.restart()
}

// restart follows the clearing of the table.
func (p *partition) restart() {
	q := p.queue
	p.restarts++
	q.edits++
	p.readAhead = readAhead{}
	p.replacements = replaceSearch{}
	p.unloadSuccessors()
	p.withoutNotes = meta.Range{}
	p.nextNote = ""
	p.links = linkCursor{}
	q.outdateWatches()
	p.hasStoredRuns = true
	p.isAttached = true
	p.isRecovered = true
	p.trimAt = 0
	p.cleanedBefore = p.cleanerPoint()
	p.failure = fault{}
	p.tableFailure = fault{}
	p.lastMark = jobtable.Arrival{}
	p.noteMarks()
	q.resumeWaitingForArrivals()
	p.dropCandidates()
	p.dropBatches()
	for key, l := range q.leases {
		if key.partition == p {
			l.revoke()
		}
	}

	p.markUnsaved()
	p.resume()
}
