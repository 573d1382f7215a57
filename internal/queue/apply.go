package queue

import (
	"github.com/runnelmq/runnel/internal/queue/ids"
	"github.com/runnelmq/runnel/internal/queue/keys"
	"github.com/runnelmq/runnel/internal/queue/ledger"
	"github.com/runnelmq/runnel/internal/queue/mail"
	"github.com/runnelmq/runnel/internal/queue/notes"
	"github.com/runnelmq/runnel/internal/queue/rules"
	"github.com/runnelmq/runnel/internal/queue/timeline"
	"github.com/runnelmq/runnel/internal/queue/unwind"
	"github.com/runnelmq/runnel/internal/storage/jobtable"
)

// This file joins package rules to the table: it gathers the facts of an event, stores the result, and does what follows.

// apply is the only way to change a job; see ledger.PartitionCore.
func (p *partition) apply(old, part jobtable.Job, e rules.Event) (jobtable.Job, error) {
	job, err := p.decide(&old, part, &e)
	if err != nil {
		return job, err
	}
	change := timeline.Prepare(p.Partition, &old, &job, &e)
	if err := p.Table.Put(old, job); err != nil {
		return job, err
	}
	change.Store(p.Partition, job.Offset)
	p.afterChange(&old, &job, &e)
	return job.AsStored(), nil
}

// decide returns what apply stores. It changes no job.
func (p *partition) decide(old *jobtable.Job, part jobtable.Job, e *rules.Event) (job jobtable.Job, err error) {
	r := p.Rules()
	if e.Kind.MayAdmit() {
		e.IsBehindTxn, err = p.IsBehindTxn(part.Offset)
		if err != nil {
			return job, err
		}
	}
	job = rules.Transition(part, e, r)
	hasDied := job.State.IsDead() && !part.State.IsDead()
	if isWithdrawn := job.Is(jobtable.Cancelled) && !part.Is(jobtable.Cancelled); hasDied || isWithdrawn {
		job.Time = p.queue.ids.EndTime(job.ID, job.Time)
	}

	if job.State == jobtable.Held {
		isFree, err := keys.HasSlotFor(p.Partition, old, &job)
		if err != nil {
			return job, err
		}
		if isFree {
			job = rules.Transition(job.First(), &rules.Event{Kind: rules.GotSlot, WasHeld: old.State == jobtable.Held}, r)
		}
	}
	switch {
	case job.State == jobtable.PoisonCandidate: // each is counted by itself
		job = job.First()
	case job.State == jobtable.Ready && job.ReadyBatch == 0 && e.Kind == rules.TimeCame:
		job.ReadyBatch = p.joinReadyBatch(p.DueTime(&job))
	case job.State == jobtable.Ready && job.ReadyBatch == 0:
		job.ReadyBatch = p.joinReadyBatch(r.Wall)
	}
	return job, nil
}

// afterChange does what has to follow a change in the table. old has the status that the job had.
func (p *partition) afterChange(old, job *jobtable.Job, e *rules.Event) {
	q := p.queue
	q.ledger.Spend(ledger.JobCost)
	p.MarkUnsaved()
	q.gate.Changed()
	if key := q.tally.AfterChange(p.Partition, old, job); key != 0 {
		q.keyGate.Changed(key)
	}
	q.totals.Count(old, job, e)
	if job.State.IsDead() && !old.State.IsDead() && !e.IsDeathLogged {
		q.ledger.Logger.Warn("record is dead", "queue", q.ledger.Name, "partition", p.TP, "offset", job.Offset, "id", job.ID,
			"attempts", job.Attempts, "reason", job.Reason)
	}
	if e.Kind.IsEdit() {
		q.ledger.Edits++
	}
	p.trackCandidate(job)
	keys.TrackOverdue(p.Partition, old, job)
	q.unwinder.AfterChange(p.Partition, old, job, e)
	mail.AfterChange(p.Partition, q.starter, old, job, e)
	ids.AfterChange(p.Partition, old, job)
	p.afterEnd(old, job, e)

	switch job.State {
	case jobtable.Fresh, jobtable.Ready:
		p.activate()
		p.endRefusal()
		if rules.IsAside(job) {
			q.kinds.AfterChange(p.Partition, job)
		}
	case jobtable.Unclassified:
		p.activate()
		p.needsClassifying()
	case jobtable.InWork:
		q.leases.AfterChange(p.Partition, job)
	case jobtable.CopyPending:
		q.copier.CopyFrom(p.Partition)
	case jobtable.Scheduled, jobtable.Retrying, jobtable.Dead:
		p.needsMaintenance() // for its timer
	}
	if old.Is(jobtable.HasSlot) && p.Table.Spans(jobtable.FreedSlots) > 0 {
		p.needsMaintenance()
	}
	if old.State == jobtable.Held && job.State == jobtable.Ready {
		p.parts.holdEnds.Note(p.Partition, p.readyBatch.number, p.readyBatch.due)
	}
	// A job whose record has left the log has never been there, as far as its id goes. A replaced one passes its id on. One whose
	// work is about to be undone blocks no record.
	hasEnded := old.IsOpen() && !job.IsOpen() && e.Kind != rules.RecordRemoved && e.Kind != rules.Replaced
	if old.ID != "" && hasEnded && !unwind.WillBeUndone(p.Partition, old, e) {
		q.ids.End(p.Partition, old, e)
	}
}

func (p *partition) trackCandidate(job *jobtable.Job) {
	if isNew := p.queue.poison.Track(p.Partition, job); isNew {
		p.queue.wake()
	}
}

// afterEnd tells the history, the callers of Wait and the job's parent if a change has ended the job. It cannot fail, so that an
// acknowledgement needs no read.
func (p *partition) afterEnd(old, job *jobtable.Job, e *rules.Event) {
	q := p.queue
	outcome := rules.OutcomeOf(old, job, e)
	if outcome == jobtable.NoOutcome {
		return
	}
	ended := rules.EndOf(job, outcome, q.ledger.Now.Wall)
	ended.Started = e.StartedAt
	ended.RecordTime = e.RecordTime
	hasEndedInWork := old.Is(jobtable.Cancelled) && outcome != jobtable.Succeeded
	switch {
	case hasEndedInWork:
		ended.Time = old.Time
	case outcome == jobtable.Died:
		ended.Value = []byte(job.Reason)
		ended.Time = job.Time
	case outcome == jobtable.Succeeded:
		ended.Value = e.Result
		if e.Voucher != nil {
			ended.Time = e.Voucher.Time
		}
	}
	if !hasEndedInWork && rules.IsKeptInHistory(outcome) {
		ended.Time = q.ids.EndTime(job.ID, ended.Time)
	}

	if outcome == jobtable.WasReplaced {
		q.totals.Counts.Replaced++
	}
	if outcome == jobtable.WasReplaced || outcome == jobtable.WasCancelled {
		unwind.WarnOfDoubt(p.Partition, old, e)
	}
	q.history.Add(p.Partition, &ended)
	ids.NoteOutcome(p.Partition, job, outcome, ended.Time)
	if !hasEndedInWork || old.MayStillSucceed() { // otherwise its lease has told them
		q.Waits.Tell(p.Partition, &ended, job.State)
	}
	if cause := rules.CauseOf(job.Reason); outcome == jobtable.WasCancelled && cause != "" {
		ended.Value = []byte(cause)
	}
	notes.ReportEnd(p.Partition, job, ended.End)
}

// readyBatch is the jobs that become ready together. Ready jobs go batch by batch, and by offset within one, so a record
// batch is read once for all its jobs. While one is delivered the next one fills, so they grow when reading is slow.
type readyBatch struct {
	number int64 // jobtable.Job.ReadyBatch; 0: the next job begins a new one
	due    int64 // wall clock in ms at which its first job was due
}

// readyBatchSpan is the most that the due times of one readyBatch differ from its first, in ms.
const readyBatchSpan = 1000

// joinReadyBatch returns the number for a job that has been due since that time.
func (p *partition) joinReadyBatch(due int64) int64 {
	b := &p.readyBatch
	if b.number == 0 || max(due-b.due, b.due-due) >= readyBatchSpan {
		*b = readyBatch{number: p.Table.Sequence(), due: due}
	}
	return b.number
}
