package queue

import (
	"bytes"
	"cmp"
	"errors"
	"fmt"
	"slices"
	"strconv"

	"github.com/runnelmq/runnel/internal/batch"
	"github.com/runnelmq/runnel/internal/jobtable"
	"github.com/runnelmq/runnel/internal/kafka"
)

// Due times, ids and keys are known only once a record has been read. Classifying reads it and gives it its first state.
// An open queue does that as records arrive, and a call of Jobs does it for all that have arrived before the call.

// goal says up to where a partition is classified.
type goal struct {
	end int64
	// A goal beyond the last stable offset has the transactions that were open once the log had reached end. Their
	// records become Uncommitted, and the jobs behind them Deferred.
	passesTxns bool
	openTxns   []jobtable.OpenTxn
	// uncommittedFrom is the offset below which such a goal has looked at the Uncommitted spans.
	uncommittedFrom int64
}

// hasOpenTxn reports whether a record of the producer at that offset belongs to one of the transactions.
func hasOpenTxn(txns []jobtable.OpenTxn, producerID, offset int64) bool {
	return slices.ContainsFunc(txns, func(txn jobtable.OpenTxn) bool {
		return txn.ProducerID == producerID && txn.First <= offset
	})
}

// needsClassifying has the next round classify the partition's new records.
func (p *partition) needsClassifying() { p.enlist(&p.queue.classifying, &p.classifying) }

// classifyAll classifies what has arrived in an open queue, and reports whether the budget has ended it. A partition
// stays in the list while it has records that are not durable. hurry makes those durable if that is cheap.
func (q *Queue) classifyAll(hurry bool) (more bool) {
	for turns := len(q.classifying); turns > 0; turns-- {
		if !q.hasBudget() {
			return true
		}
		p := q.classifying[0]
		q.classifying = q.classifying[1:]
		p.classifying = false
		if p.deleted || !p.isUsable() || !p.mayClassifyAhead() {
			continue
		}

		if p.limit < p.bounds.Stable && (hurry || q.throttle.hasWaiters()) && !p.stageUnsynced() && !hurry {
			p.startSync()
		}
		isLeft := p.classify(&goal{end: p.limit})
		if isLeft || p.limit < p.bounds.Stable {
			p.needsClassifying()
		}
		more = more || isLeft
	}
	return more
}

// classify works towards the goal, and reports whether the budget has ended it. It makes a step even without a budget.
// An error becomes the partition's failure.
func (p *partition) classify(g *goal) (more bool) {
	defer p.reportRemoved()
	if p.links.offset < g.end {
		p.needsMaintenance() // for checkLink
	}
	for more = true; more; {
		var err error
		more, err = p.classifyStep(g)
		if err == nil && (!more || !p.queue.hasBudget()) {
			err = cmp.Or(p.dropArrivals(), p.dropReadSuccessors())
		}
		if err != nil {
			p.failTable(err)
			return false
		}
		if !p.queue.hasBudget() {
			break
		}
	}
	return more
}

// classifyStep classifies the next records, and reports whether there were any.
func (p *partition) classifyStep(g *goal) (worked bool, err error) {
	pending, ok, err := p.nextPending(g)
	switch {
	case err != nil:
		return false, err
	case ok && pending.State == jobtable.Deferred:
		_, err := p.apply(pending, pending, event{kind: txnEnded})
		return err == nil, err
	case ok:
		return p.classifyRange(g, pending, pending.Offset, pending.End())
	case p.table.Next() < g.end:
		return p.classifyRange(g, jobtable.Job{}, p.table.Next(), g.end)
	}
	return false, nil
}

// firstIn returns the span with the lowest offset among those in the states, which are ordered by offset.
func (p *partition) firstIn(states ...jobtable.State) (first jobtable.Job, ok bool, err error) {
	for _, state := range states {
		if p.table.Spans(state.Index()) == 0 {
			continue
		}
		job, _, err := p.table.First(state.Index())
		if err != nil {
			return first, false, err
		}
		if !ok || job.Offset < first.Offset {
			first = job
			ok = true
		}
	}
	return first, ok, nil
}

// isBehindTxn reports whether an earlier record waits for the end of a transaction.
func (p *partition) isBehindTxn(offset int64) (bool, error) {
	first, ok, err := p.firstIn(jobtable.Uncommitted, jobtable.Deferred)
	return ok && first.Offset < offset, err
}

// firstUnclassified returns the lowest offset whose record has yet to be read. It leaves out damaged ones.
func (p *partition) firstUnclassified() (int64, error) {
	first, ok, err := p.firstIn(jobtable.Unclassified, jobtable.Uncommitted)
	if ok {
		return first.Offset, nil
	}
	return p.table.Next(), err
}

// nextPending returns the first span below Next that can be classified now.
func (p *partition) nextPending(g *goal) (_ jobtable.Job, ok bool, err error) {
	first, ok, err := p.firstIn(jobtable.Unclassified, jobtable.Uncommitted, jobtable.Deferred)
	if !ok || first.State != jobtable.Uncommitted || first.Offset < p.bounds.Stable {
		return first, ok, err
	}

	// The first transaction is still open. Later ones may have ended.
	for g.passesTxns {
		spans, err := p.table.Scan(jobtable.Uncommitted.Index(), jobtable.Entry{Offset: g.uncommittedFrom}, 1)
		if len(spans) == 0 || spans[0].Offset >= g.end {
			return jobtable.Job{}, false, err
		}
		if !hasOpenTxn(g.openTxns, spans[0].Key, spans[0].Offset) {
			return spans[0], true, nil
		}
		g.uncommittedFrom = spans[0].End()
	}
	return jobtable.Job{}, false, nil
}

// classifier gives neighbouring records their states.
type classifier struct {
	p *partition
	// source is what is left of the span that has the records. It is the zero Job if they lie at Next.
	source jobtable.Job
	// span is the last records, which the table does not have yet. Its state is Finished if there are none.
	span jobtable.Job
	// spanIsPlain says that the next record joins the span if it has no headers and the same key.
	spanIsPlain bool
	lastKey     []byte
	lastHash    int64
}

// classifyRange classifies records of [from, to), as far as the budget lasts. It goes on to the next batch only to extend a
// span of plain records, since producers that wait for each record write a batch for each.
func (p *partition) classifyRange(g *goal, source jobtable.Job, from, to int64) (worked bool, err error) {
	c := classifier{p: p, source: source}
	for {
		b, next, err := p.batchAt(from)
		if err != nil {
			if err := c.flush(); err != nil {
				return false, err
			}
			passed, err := c.passOver(from, to, err)
			return worked || passed, err
		}
		p.endFailure(from, next)
		if err := c.addBatch(g, b, from, min(to, next)); err != nil {
			return false, cmp.Or(c.flush(), err)
		}
		worked = true
		from = next
		if from >= to || !c.spanIsPlain || !p.queue.hasBudget() {
			return true, c.flush()
		}
	}
}

// addBatch classifies the offsets [from, to) of a batch, as far as the budget lasts.
func (c *classifier) addBatch(g *goal, b *indexedBatch, from, to int64) error {
	p := c.p
	if b == nil { // a marker, an aborted transaction, or damage that has been given up
		return c.flushAndFinishUpTo(to)
	}
	if b.Transactional() && from >= p.bounds.Stable && hasOpenTxn(g.openTxns, b.ProducerID(), from) {
		if err := c.flush(); err != nil {
			return err
		}
		return c.store(jobtable.Job{Offset: from, Followers: to - from - 1, State: jobtable.Uncommitted, Key: b.ProducerID()})
	}
	if p.expectsStartSoon() {
		p.keepBatch(b)
	}

	rec := Record{TopicPartition: p.tp, Batch: b.Batch}
	for from < to {
		if !b.find(from, &rec.Record) || rec.Offset >= to {
			p.noteGap(from, to)
			return c.flushAndFinishUpTo(to)
		}
		p.noteGap(from, rec.Offset)
		if err := c.add(&rec); err != nil {
			return err
		}
		from = rec.Offset + 1
		if !p.queue.hasBudget() {
			break
		}
	}
	return nil
}

// expectsStartSoon reports whether a job that is classified now is likely to need its record before the cache drops it.
func (p *partition) expectsStartSoon() bool {
	const shortBacklog = 4096
	q := p.queue
	waiting := p.table.Count(jobtable.Fresh.Index()) + p.table.Count(jobtable.Held.Index())
	return len(q.members) > 0 && !q.settings.Paused && waiting < shortBacklog
}

// noteGap counts the offsets [from, to) of a batch, which have no record. That is compaction's work. What it had removed
// before the queue began was never the queue's.
func (p *partition) noteGap(from, to int64) {
	if from < to {
		p.removed += max(to-max(from, p.cleanedBefore, p.log.GCWatermark()), 0)
	}
}

// add classifies the next record.
func (c *classifier) add(rec *Record) error {
	p := c.p
	q := p.queue
	q.spend(recordCost)
	hasSameKey := q.settings.PerKey == 0 || (rec.Key == nil) == (c.lastKey == nil) && bytes.Equal(rec.Key, c.lastKey)
	hasNotes, err := p.hasKeptNotes(rec.Offset)
	if err != nil {
		return err
	}
	isPlain := rec.HeaderCount() == 0 && !hasNotes
	if isPlain && c.spanIsPlain && hasSameKey && c.span.Extend(rec.Offset, rec.Timestamp) {
		return nil
	}

	job, invalid := q.jobOf(rec)
	if !hasSameKey {
		c.lastKey = rec.Key
		c.lastHash = hashKey(rec.Key)
	}
	job.Key = c.lastHash
	if hasNotes {
		job.Set(jobtable.HasNotes)
	}
	if job.ID != "" || job.NotBefore != 0 {
		q.throttle.classified++
		p.log.NoteJobs()
	}
	e := event{kind: classified}
	if invalid != nil {
		e.reason = invalid.Error()
	}
	switch {
	case job.Is(jobtable.Replaces) && invalid == nil:
		e.isSuperseded, err = p.takeID(&job, rec)
	case job.ID != "" && !job.Is(jobtable.Replaces):
		e.isDuplicate, err = p.isDuplicate(job.ID, rec, invalid == nil)
		if e.isDuplicate {
			q.logIfOtherKind(job.ID, rec)
		}
	}
	if err != nil {
		return err
	}

	job, err = p.decide(&jobtable.Job{}, job, &e)
	if err != nil || c.span.Absorb(&job) {
		return err
	}
	if err := c.flush(); err != nil {
		return err
	}
	// An id or a slot must be in the table before the next record is judged.
	if job.ID != "" || job.Is(jobtable.HasSlot|jobtable.HasNotes|jobtable.IsChild) || !job.IsOpen() {
		return c.storeAfter(job, &e)
	}
	c.span = job
	c.spanIsPlain = isPlain
	return nil
}

// flush moves the span to the table.
func (c *classifier) flush() error {
	span := c.span
	c.span = jobtable.Job{}
	c.spanIsPlain = false
	if span.State == jobtable.Finished {
		return nil
	}
	return c.store(span)
}

func (c *classifier) flushAndFinishUpTo(end int64) error {
	if err := c.flush(); err != nil {
		return err
	}
	return c.finishUpTo(end)
}

func (c *classifier) store(job jobtable.Job) error {
	return c.storeAfter(job, &event{kind: classified})
}

// storeAfter puts the result of an event into the table. The offsets before it hold no job.
func (c *classifier) storeAfter(job jobtable.Job, e *event) error {
	p := c.p
	var err error
	switch {
	case job.State == jobtable.Finished:
		err = c.finishUpTo(job.End())
	case c.source.State == jobtable.Finished:
		err = p.table.Append(job)
	default:
		err = cmp.Or(c.finishUpTo(job.Offset), c.replace(job))
	}
	if err != nil {
		return err
	}
	if p.successors != nil && !isUnread(&job) {
		p.successors.Remove(job.Offset, job.End())
	}
	p.follow(&jobtable.Job{}, &job, e)
	return nil
}

// finishUpTo finishes the offsets that are left below end.
func (c *classifier) finishUpTo(end int64) error {
	c.p.markUnsaved()
	switch {
	case c.source.State == jobtable.Finished:
		c.p.table.SetNext(max(end, c.p.table.Next()))
	case c.source.Offset < end:
		return c.replace(jobtable.Job{Offset: c.source.Offset, Followers: end - c.source.Offset - 1})
	}
	return nil
}

// replace puts a job in the place of the first offsets of the source.
func (c *classifier) replace(job jobtable.Job) error {
	if err := c.p.table.Put(c.source, job); err != nil {
		return err
	}
	c.p.outdateWatchesOfUnread(&job)
	if job.End() < c.source.End() {
		c.source = c.source.Cut(job.End(), c.source.End())
	} else {
		c.source = jobtable.Job{}
	}
	return nil
}

// passOver handles an error in reading at from, and reports whether classifying can go on. Damaged records are tried again
// later, so they hold up no others.
func (c *classifier) passOver(from, to int64, err error) (worked bool, _ error) {
	p := c.p
	if errors.Is(err, kafka.ErrOffsetOutOfRange) && p.refresh() && from < p.bounds.Start {
		return p.dropTrimmed() // retention has removed it meanwhile
	}
	end := min(damageEnd(from, err), to, p.bounds.Stable)
	if end <= from {
		p.fail(from, err)
		return false, nil
	}

	p.endFailure(from, end)
	e := p.damageEvent(err)
	span := unclassifiedSpan(from, end)
	return true, c.storeAfter(transition(span, &e, p.rules()), &e)
}

func unclassifiedSpan(from, to int64) jobtable.Job {
	return jobtable.Job{Offset: from, Followers: to - from - 1, State: jobtable.Unclassified, Flags: jobtable.Undated}
}

// maxDueMillis bounds due times, so that their difference to a clock cannot overflow.
const maxDueMillis = 1 << 61

// noDeadline is the due time of a job that is suspended without one.
const noDeadline = maxDueMillis + 1

// jobOf returns the unclassified job that a record's headers describe. The error is for a header that cannot be used.
func (q *Queue) jobOf(rec *Record) (jobtable.Job, error) {
	job := jobtable.Job{Offset: rec.Offset, State: jobtable.Unclassified, Since: rec.Timestamp}
	if rec.HeaderCount() == 0 {
		return job, nil
	}

	if _, ok := rec.Header(kafka.HeaderChild); ok {
		job.Set(jobtable.IsChild)
	}
	id, _ := rec.Header(kafka.HeaderJobID)
	if len(id) > jobtable.MaxID {
		return job, fmt.Errorf("the header %s has %d bytes, the limit is %d", kafka.HeaderJobID, len(id), jobtable.MaxID)
	}
	job.ID = string(id)

	if job.ID != "" {
		_, replaces, err := replaceLimitOf(rec)
		if replaces {
			job.Set(jobtable.Replaces)
		}
		if err != nil {
			return job, err
		}
	}

	if text, ok := rec.Header(kafka.HeaderDue); ok {
		due, err := q.parseDue(string(text), rec.Batch, rec.Timestamp)
		if errors.Is(err, kafka.ErrNotANumber) {
			return job, fmt.Errorf("the header %s is %.40q, and not milliseconds since 1970", kafka.HeaderDue, text)
		} else if err != nil {
			return job, fmt.Errorf("the header %s is %.40q: %w", kafka.HeaderDue, text, err)
		}
		job.NotBefore = min(max(due, 0), maxDueMillis)
		job.Since = max(job.Since, job.NotBefore)
	}
	return job, nil
}

// parseDue is kafka.ParseDue, except that any integer is valid in a batch of an earlier version.
func (q *Queue) parseDue(text string, b batch.Batch, timestamp int64) (int64, error) {
	if b.LeaderEpoch() < q.coordinator.options.DueEpoch {
		if due, err := strconv.ParseInt(text, 10, 64); err == nil {
			return due, nil
		}
	}
	return kafka.ParseDue(text, timestamp)
}
