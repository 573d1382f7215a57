package queue

import (
	"bytes"
	"cmp"
	"errors"

	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/queue/ids"
	"github.com/runnelmq/runnel/internal/queue/keys"
	"github.com/runnelmq/runnel/internal/queue/ledger"
	"github.com/runnelmq/runnel/internal/queue/notes"
	"github.com/runnelmq/runnel/internal/queue/records"
	"github.com/runnelmq/runnel/internal/queue/rules"
	"github.com/runnelmq/runnel/internal/storage/jobtable"
)

// Due times, ids and keys are known only once a record has been read. To classify a record is to read it and give its job a first state.
// An open queue classifies records as they arrive, and a call of Jobs classifies all that arrived before the call.

// needsClassifying has the next round classify the partition's new records.
func (p *partition) needsClassifying() { ledger.Enlist(&p.queue.classifying, p, &p.classifying) }

// classifyAll classifies the records that have arrived in an open queue, and reports whether the budget ran out first. A partition stays
// in Queue.classifying while it has records that are not durable. With hurry, such records are staged if that is cheap, so that they can
// be classified at once.
func (q *Queue) classifyAll(hurry bool) (more bool) {
	for turns := len(q.classifying); turns > 0; turns-- {
		if !q.ledger.HasBudget() {
			return true
		}
		p := q.classifying[0]
		q.classifying = q.classifying[1:]
		p.classifying = false
		if p.IsDeleted || !p.IsUsable() || !p.mayClassifyAhead() {
			continue
		}

		if p.Limit < p.Bounds.Stable && (hurry || q.throttle.HasWaiters()) && !p.stageUnsynced() && !hurry {
			p.startSync()
		}
		isLeft := p.classify(&ledger.Goal{End: p.Limit})
		if isLeft || p.Limit < p.Bounds.Stable {
			p.needsClassifying()
		}
		more = more || isLeft
	}
	return more
}

// classify classifies records up to the goal, and reports whether the budget ran out first. It makes one step even if no budget is left.
// An error is recorded as the partition's failure.
func (p *partition) classify(g *ledger.Goal) (more bool) {
	defer p.reportRemoved()
	if p.queue.notes.MayHaveLinksBelow(p.Partition, g.End) {
		p.needsMaintenance() // for CheckLink
	}
	for more = true; more; {
		var err error
		more, err = p.classifyStep(g)
		if err == nil && (!more || !p.Queue.HasBudget()) {
			err = p.queue.ids.NoteClassified(p.Partition)
		}
		if err != nil {
			p.FailTable(err)
			return false
		}
		if !p.Queue.HasBudget() {
			break
		}
	}
	return more
}

// classifyStep classifies the next records, and reports whether there were any.
func (p *partition) classifyStep(g *ledger.Goal) (worked bool, err error) {
	pending, ok, err := p.NextPending(g)
	switch {
	case err != nil:
		return false, err
	case ok && pending.State == jobtable.Deferred:
		_, err := p.apply(pending, pending, rules.Event{Kind: rules.TxnEnded})
		return err == nil, err
	case ok:
		return p.classifyRange(g, pending, pending.Offset, pending.End())
	case p.Table.Next() < g.End:
		return p.classifyRange(g, jobtable.Job{}, p.Table.Next(), g.End)
	}
	return false, nil
}

// classifier gives neighbouring records their states.
type classifier struct {
	p *partition
	// source is what is left of the span that contains the records. It is the zero Job if the records begin at the table's Next.
	source jobtable.Job
	// span collects the latest records, which are not in the table yet. Its state is Finished if there are none.
	span jobtable.Job
	// spanIsPlain says that the next record joins the span if it is plain too, and has the same key.
	spanIsPlain bool
	lastKey     []byte
	lastHash    int64
}

// classifyRange classifies records of [from, to), as far as the budget lasts. It continues into the next batch only to extend a span of
// plain records, since a producer that waits for each record writes one batch per record.
func (p *partition) classifyRange(g *ledger.Goal, source jobtable.Job, from, to int64) (worked bool, err error) {
	c := classifier{p: p, source: source}
	for {
		b, next, err := p.BatchAt(from)
		if err != nil {
			if err := c.flush(); err != nil {
				return false, err
			}
			passed, err := c.passOver(from, to, err)
			return worked || passed, err
		}
		p.EndFailure(from, next)
		if err := c.addBatch(g, b, from, min(to, next)); errors.Is(err, ids.ErrUnfinished) {
			return true, c.flush()
		} else if err != nil {
			return false, cmp.Or(c.flush(), err)
		}
		worked = true
		from = next
		if from >= to || !c.spanIsPlain || !p.Queue.HasBudget() {
			return true, c.flush()
		}
	}
}

// addBatch classifies the offsets [from, to) of a batch, as far as the budget lasts.
func (c *classifier) addBatch(g *ledger.Goal, b *records.Batch, from, to int64) error {
	p := c.p
	if b == nil { // a marker, an aborted transaction, or damage that has been given up
		return c.flushAndFinishUpTo(to)
	}
	if b.Transactional() && from >= p.Bounds.Stable && ledger.HasOpenTxn(g.OpenTxns, b.ProducerID(), from) {
		if err := c.flush(); err != nil {
			return err
		}
		return c.store(jobtable.Job{Offset: from, Followers: to - from - 1, State: jobtable.Uncommitted, Key: b.ProducerID()})
	}
	if p.expectsStartSoon() {
		p.Records.Keep(b)
	}

	rec := records.Record{TopicPartition: p.TP, Batch: b.Batch}
	for from < to {
		if !b.Find(from, &rec.Record) || rec.Offset >= to {
			p.noteGap(from, to)
			return c.flushAndFinishUpTo(to)
		}
		p.noteGap(from, rec.Offset)
		if err := c.add(&rec); err != nil {
			return err
		}
		from = rec.Offset + 1
		if !p.Queue.HasBudget() {
			break
		}
	}
	return nil
}

// expectsStartSoon reports whether a job that is classified now is likely to need its record before the cache drops it.
func (p *partition) expectsStartSoon() bool {
	const shortBacklog = 4096
	q := p.queue
	waiting := p.Table.Count(jobtable.Fresh.Index()) + p.Table.Count(jobtable.Held.Index())
	return q.ledger.IsOpen && !q.ledger.Settings.Paused && waiting < shortBacklog
}

// noteGap counts the offsets [from, to) of a batch, whose records compaction has removed, in Removed. It leaves out what compaction had
// removed before the queue began, since those records were never the queue's jobs.
func (p *partition) noteGap(from, to int64) {
	if from < to {
		p.Removed += max(to-max(from, p.cleanedBefore, p.Log.GCWatermark()), 0)
	}
}

// add classifies the next record.
func (c *classifier) add(rec *records.Record) error {
	p := c.p
	q := p.queue
	q.ledger.Spend(ledger.RecordCost)
	q.hasWorked = q.hasWorked || rec.Offset >= p.endAtAttach
	hasSameKey := !q.ledger.NeedsKeys() || ((rec.Key == nil) == (c.lastKey == nil) && bytes.Equal(rec.Key, c.lastKey))
	hasNotes, err := q.notes.HasKeptNotes(p.Partition, rec.Offset)
	if err != nil {
		return err
	}
	isPlain := rules.IsPlain(&rec.Record) && !hasNotes
	if isPlain && c.spanIsPlain && hasSameKey && c.span.Extend(rec.Offset, rec.Timestamp) {
		return nil
	}

	job, invalid := q.ledger.JobOf(rec)
	deadline, badDeadline := rules.DeadlineOf(&rec.Record)
	invalid = cmp.Or(invalid, badDeadline)
	if !hasSameKey {
		c.lastKey = rec.Key
		c.lastHash = keys.Hash(rec.Key)
	}
	job.Key = c.lastHash
	if hasNotes {
		job.Set(jobtable.HasNotes)
	}
	if job.ID != "" || job.NotBefore != 0 {
		q.throttle.NoteClassified()
		p.Log.NoteJobs()
	}
	e := rules.Event{Kind: rules.Classified}
	if invalid != nil {
		e.Reason = invalid.Error()
	}
	// Looking up an id can end its job, if that is replaced or has lost its record. The job's slot is passed on only to a held job that is
	// in the table.
	if job.ID != "" && c.span.State == jobtable.Held {
		if err := c.flush(); err != nil {
			return err
		}
	}
	switch {
	case job.Is(jobtable.Replaces) && invalid == nil:
		err = q.ids.Take(p.Partition, &job, rec, &e)
	case job.ID != "" && !job.Is(jobtable.Replaces):
		err = p.checkID(&job, rec, &e)
	}
	if err != nil {
		return err
	}
	if e.Reason != "" && invalid == nil { // only a note can tell it a success of its own kind from one of the other
		job.Set(jobtable.HasNotes)
	}

	job, err = p.decide(&jobtable.Job{}, job, &e)
	if err == nil && deadline != 0 && job.IsOpen() {
		return c.storeWithDeadline(job, &e, deadline)
	}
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

// checkID completes the event that classifies a job, if another job blocks its id. The job is then a duplicate, or dead if the other job
// is of another kind. A child takes its id from an orphan instead.
func (p *partition) checkID(job *jobtable.Job, rec *records.Record, e *rules.Event) error {
	q := p.queue
	isValid := e.Reason == ""
	for mayReplace := isValid && job.Is(jobtable.IsChild); ; mayReplace = false {
		blocker, err := q.ids.Blocker(p.Partition, job.ID, rec, isValid)
		if blocker.Partition == nil {
			return err
		}
		if refusal := blocker.Refusal(ids.KindsOf(rec)); refusal != "" {
			e.Reason = cmp.Or(e.Reason, refusal)
			return nil
		}
		if mayReplace {
			if isReplaced, err := q.unwinder.ReplaceOrphan(p.Partition, job); err != nil {
				return err
			} else if isReplaced {
				continue
			}
		}
		e.IsDuplicate = true
		q.Intake.NoteDuplicate(job.ID, p.Key(job.Offset), blocker.Key)
		return q.starter.TakeBack(p.Partition, rec, job.ID)
	}
}

func (c *classifier) storeWithDeadline(job jobtable.Job, e *rules.Event, deadline int64) error {
	totals, err := notes.TotalsOf(c.p.Partition, &job)
	job.Set(jobtable.HasNotes)
	if err := cmp.Or(err, c.flush()); err != nil {
		return err
	}
	if err := c.storeAfter(job, e); err != nil {
		return err
	}
	c.p.queue.unwinder.AddDeadline(c.p.Partition, job.Offset, totals, deadline)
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
	return c.storeAfter(job, &rules.Event{Kind: rules.Classified})
}

// storeAfter puts a job into the table, in the state that the event e has given it. The remaining offsets before the job hold no job.
func (c *classifier) storeAfter(job jobtable.Job, e *rules.Event) error {
	p := c.p
	var err error
	switch {
	case job.State == jobtable.Finished:
		err = c.finishUpTo(job.End())
	case c.source.State == jobtable.Finished:
		err = p.Table.Append(job)
	default:
		err = cmp.Or(c.finishUpTo(job.Offset), c.replace(job))
	}
	if err != nil {
		return err
	}
	if !rules.IsUnread(&job) {
		p.queue.ids.DropSuccessors(p.Partition, job.Offset, job.End())
	}
	p.afterChange(&jobtable.Job{}, &job, e)
	return nil
}

// finishUpTo finishes the offsets that are left below end.
func (c *classifier) finishUpTo(end int64) error {
	c.p.MarkUnsaved()
	switch {
	case c.source.State == jobtable.Finished:
		c.p.Table.SetNext(max(end, c.p.Table.Next()))
	case c.source.Offset < end:
		return c.replace(jobtable.Job{Offset: c.source.Offset, Followers: end - c.source.Offset - 1})
	}
	return nil
}

// replace puts a job in the place of the first offsets of the source.
func (c *classifier) replace(job jobtable.Job) error {
	if err := c.p.Table.Put(c.source, job); err != nil {
		return err
	}
	c.p.queue.Waits.OutdateUnread(c.p.Partition, &job)
	if job.End() < c.source.End() {
		c.source = c.source.Cut(job.End(), c.source.End())
	} else {
		c.source = jobtable.Job{}
	}
	return nil
}

// passOver handles an error in reading at from, and reports whether classifying can continue. Damaged records are set aside for a later
// retry, so that they do not hold up the others.
func (c *classifier) passOver(from, to int64, err error) (worked bool, _ error) {
	p := c.p
	if errors.Is(err, kafka.ErrOffsetOutOfRange) && p.Refresh() && from < p.Bounds.Start {
		return p.dropTrimmed() // retention has removed it meanwhile
	}
	end := min(records.DamageEnd(from, err), to, p.Bounds.Stable)
	if end <= from {
		p.Fail(from, err)
		return false, nil
	}

	p.EndFailure(from, end)
	e := p.damageEvent(err)
	span := rules.UnclassifiedSpan(from, end)
	return true, c.storeAfter(rules.Transition(span, &e, p.Rules()), &e)
}
