package operator

import (
	"cmp"
	"context"
	"fmt"

	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/queue/callnote"
	"github.com/runnelmq/runnel/internal/queue/ids"
	"github.com/runnelmq/runnel/internal/queue/ledger"
	"github.com/runnelmq/runnel/internal/queue/mail"
	"github.com/runnelmq/runnel/internal/queue/notes"
	"github.com/runnelmq/runnel/internal/queue/query"
	"github.com/runnelmq/runnel/internal/queue/rules"
	"github.com/runnelmq/runnel/internal/storage/jobtable"
)

// Repair is a change of what one job remembers.
type Repair struct {
	Kind RepairKind
	At   ledger.Place
	ID   string // of the job, which is checked unless it is ""
	// Name names the step, the sleep, the signal or the box.
	Name    string
	Message int64 // the number of the message
	// IsDryRun only checks the repair.
	IsDryRun bool
}

// RepairKind says what a Repair does. The numbers are sent to other processes.
type RepairKind int8

const (
	// Rewind drops a call and all later ones, and has the job run.
	Rewind RepairKind = 1
	// EndSleep ends a sleep early.
	EndSleep RepairKind = 2
	// RemoveSignal makes room for another signal of the name.
	RemoveSignal RepairKind = 3
	// RemoveMessage takes an unread message out of its box.
	RemoveMessage RepairKind = 4
	// RetryStep gives new attempts to the step that a job has died of, and makes the job run.
	RetryStep RepairKind = 5
	// RewindWithoutSignals is Rewind, and also removes the signals that the dropped calls have got.
	RewindWithoutSignals RepairKind = 6
)

// revives reports whether the repair brings a dead job back.
func (k RepairKind) revives() bool { return k == Rewind || k == RewindWithoutSignals || k == RetryStep }

// Repair durably changes an open or dead job. For a rewind or a retry, it returns the steps whose functions are called again.
// Errors: kafka.ErrUnknownJob; ErrInvalidConfig if the repair is not possible, or would change nothing.
func (o *Operator) Repair(ctx context.Context, r Repair) (repeated []string, _ error) {
	q := o.queue
	if q.IsReadOnly && !r.IsDryRun {
		return nil, kafka.ErrReadOnly
	}
	if r.Kind.revives() {
		o.classifyForRevival(ctx, &query.Filter{ID: r.ID})
	}
	err := o.reader.WithPartition(ctx, r.At, func(p *ledger.Partition) error {
		job, err := p.Table.Get(r.At.Offset)
		switch {
		case err != nil:
			return err
		case (!job.IsOpen() && !job.State.IsDead()) || q.HasExpired(&job) || (r.ID != "" && r.ID != job.ID):
			return fmt.Errorf("%w: it is finished", q.UnknownPlace(r.At))
		case r.Kind == RemoveMessage:
			return removeMessage(p, &job, &r)
		case job.State == jobtable.InWork:
			return notes.Refuse("the job is in work; wait for the end of its attempt, or pause the queue")
		}
		repeated, err = o.changeNotes(p, &job, &r)
		return err
	})
	if err != nil || r.IsDryRun {
		return repeated, err
	}
	return repeated, q.Flush(ctx)
}

// changeNotes applies a repair to a job's notes. It then makes the job due at once if it is suspended or retrying, or if it is dead and
// the repair revives it.
func (o *Operator) changeNotes(p *ledger.Partition, job *jobtable.Job, r *Repair) (repeated []string, err error) {
	switch {
	case !job.Is(jobtable.HasNotes):
		err = notes.Refuse("the job has no steps and no signals")
	case r.Kind == Rewind || r.Kind == RewindWithoutSignals:
		repeated, err = o.rewind(p, job, r)
	case r.Kind == RetryStep:
		repeated, err = o.retryStep(p, job, r)
	case r.Kind == EndSleep:
		err = notes.EndSleep(p, job, r.Name, r.IsDryRun)
	case r.Kind == RemoveSignal:
		err = notes.RemoveSignal(p, job, r.Name, r.IsDryRun)
	default:
		err = fmt.Errorf("%w: this release does not know the repair %d", kafka.ErrUnsupported, r.Kind)
	}
	isWaiting := job.Is(jobtable.Suspended) || job.State == jobtable.Retrying || (job.State.IsDead() && r.Kind.revives())
	if err == nil && isWaiting && !r.IsDryRun {
		_, err = o.endWait(p, *job, *job, rules.Event{Kind: rules.RanNow, IsRepair: true})
	}
	return repeated, err
}

func (o *Operator) rewind(p *ledger.Partition, job *jobtable.Job, r *Repair) (repeated []string, _ error) {
	plan, err := notes.PlanRewind(p, job, r.Name)
	if err == nil && job.State.IsDead() && job.ID != "" {
		err = o.checkRevivable(p, job)
	}
	if err != nil {
		return nil, err
	}
	for _, e := range plan.Dropped {
		if e.Kind == callnote.Step {
			repeated = append(repeated, e.Name)
		}
	}
	if r.IsDryRun {
		return repeated, nil
	}
	plan.DropsSignals = r.Kind == RewindWithoutSignals
	return repeated, plan.Apply(p, job)
}

func (o *Operator) retryStep(p *ledger.Partition, job *jobtable.Job, r *Repair) (retried []string, _ error) {
	plan, err := notes.PlanStepRetry(p, job)
	if err == nil && job.ID != "" {
		err = o.checkRevivable(p, job)
	}
	if err == nil && !r.IsDryRun {
		err = plan.Apply(p, job)
	}
	if err != nil {
		return nil, err
	}
	return plan.Steps(), nil
}

// checkRevivable returns an error for a dead job that RunNow would finish instead of reviving, because a later job has had its id.
func (o *Operator) checkRevivable(p *ledger.Partition, job *jobtable.Job) error {
	_, err := ids.SupersedeEarlierVersions(p, job, nil)
	if err != nil {
		return err
	}
	if *job, err = p.Table.GetSingle(job.Offset); err != nil {
		return err
	}
	blocker, err := o.ids.Blocker(p, job.ID, nil, false)
	if blocker.Partition != nil || job.Is(jobtable.Superseded) {
		return notes.Refuse("a later job has had the id %.100q", job.ID)
	}
	return err
}

func removeMessage(p *ledger.Partition, job *jobtable.Job, r *Repair) error {
	message, err := mail.Peek(p, job, r.Name, r.Message)
	switch {
	case message == nil:
		return cmp.Or(err, notes.Refuse("the box %.100q has no such message", r.Name))
	case r.IsDryRun:
		return nil
	}
	removal := jobtable.Event{Kind: jobtable.EventChange, Outcome: jobtable.OutcomeMessageRemoved, Box: r.Name, Message: message.Number}
	if err := notes.AddEvent(p, job, removal); err != nil {
		return err
	}
	message.Remove(p.Queue)
	return nil
}
