package stream

import (
	"context"
	"time"

	"github.com/runnelmq/runnel/internal/client"
	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/queue"
	"github.com/runnelmq/runnel/internal/queue/identity"
	"github.com/runnelmq/runnel/internal/queue/lease"
	"github.com/runnelmq/runnel/internal/queue/notes"
	"github.com/runnelmq/runnel/internal/storage/jobtable"
)

// engineAttempt implements backend.Attempt on an engine. It contains its delivery, so that a job costs one allocation for both.
type engineAttempt struct {
	delivery Delivery
	lease    *lease.Lease
	queue    *queueClient
}

func (q *queueClient) newAttempt(lease *lease.Lease, r Record) *engineAttempt {
	return &engineAttempt{delivery: Delivery{Record: r, ID: lease.JobID(), Attempt: int(lease.Attempt)}, lease: lease, queue: q}
}

// leaseOf returns the lease of a delivery, or nil if no engine has made the delivery. A queue refuses a nil lease as it refuses
// the lease of another queue.
func leaseOf(d *Delivery) *lease.Lease {
	if a, ok := d.attempt().(*engineAttempt); ok {
		return a.lease
	}
	return nil
}

func (a *engineAttempt) Finish(ctx context.Context, result []byte, records []Record) error {
	if err := a.finish(ctx, result, records); err != nil {
		return err
	}
	a.queue.interceptAccept(a.lease)
	return nil
}

func (a *engineAttempt) finish(ctx context.Context, result []byte, records []Record) (err error) {
	nextRounds := a.prepareNextRounds(records)
	if len(nextRounds) > 0 {
		// The queue may not yet have read a record that replaces this job. The lookup makes the queue read it, so that a replaced
		// job cannot finish with a next round.
		_, _ = queue.OfLease(a.lease).Reader.GetUnfinished(ctx, a.lease.JobID()) // a partition that cannot be read must not end the chain
		if err := kafka.ContextError(ctx); err != nil {
			return err
		}
	}
	observed := a.observe(true, records)
	defer func() { observed.returned(err) }()
	if len(records) == 0 {
		commit, err := a.lease.Finish(ctx, result)
		if err != nil {
			return err
		}
		return a.queue.engine.confirm(ctx, commit.Wait(ctx))
	}

	pin, err := a.lease.PinFinish(ctx, result)
	if err != nil {
		return err
	}
	return a.queue.txns.call(ctx, &txnCall{pin: pin, records: records, linked: nextRounds, observed: observed})
}

// prepareNextRounds adds the header Replace to each record that is a next round of the job, so that the record can take over the
// job's id. A record of another kind also gets the job's kind as a former name. It returns the indexes of those records.
func (a *engineAttempt) prepareNextRounds(records []Record) (indexes []int) {
	for i := range records {
		r := &records[i]
		if !a.isNextRound(r) {
			continue
		}
		indexes = append(indexes, i)
		if kinds := identity.KindsOf(r.Headers); kinds != nil {
			r.Headers = append(r.Headers, identity.Kinds(a.lease.Kinds()).HandOver(kinds)...)
		}
		if !r.hasHeader(HeaderReplace) {
			r.Headers = append(r.Headers, Replace(0))
		}
	}
	return indexes
}

// isNextRound reports whether a record goes to the queue of the job that produces it, under the same id.
func (a *engineAttempt) isNextRound(r *Record) bool {
	id := a.lease.JobID()
	return id != "" && r.jobID() == id && queue.OfLease(a.lease).Intake.CheckTopic(r.Topic) == nil
}

func (a *engineAttempt) Save(ctx context.Context, note client.Note, records []Record) (err error) {
	var undos []jobtable.Undo
	if note.IsUndo {
		undos = undosOf(note.Name, records)
		records = nil
	}
	observed := a.observe(false, records)
	defer func() { observed.returned(err) }()

	if len(records) == 0 {
		commit, err := a.lease.Save(note, undos...)
		if err != nil {
			return err
		}
		return a.queue.engine.confirm(ctx, commit.Wait(ctx))
	}

	call := &txnCall{records: records, observed: observed}
	var children []notes.NewChild
	for i, r := range call.records {
		if name, ok := r.header(kafka.HeaderChild); ok {
			call.linked = append(call.linked, i)
			children = append(children, notes.NewChild{Name: string(name), Topic: r.Topic})
		}
	}
	if call.pin, err = a.lease.PinSave(note, children); err != nil {
		return err
	}
	return a.queue.txns.call(ctx, call)
}

func (a *engineAttempt) Continue(ctx context.Context, round jobtable.Round) error {
	a.observeContinue()
	commit, err := a.lease.Continue(ctx, round)
	if err != nil {
		return err
	}
	return a.queue.engine.confirm(ctx, commit.Wait(ctx))
}

func (a *engineAttempt) Saved(name string) ([]byte, bool, error) { return a.lease.Note(name) }

func (a *engineAttempt) Recall(from string) (client.Memory, error) { return a.lease.Recall(from) }

func (a *engineAttempt) PeekSignal(name string) (client.Arrival, error) {
	return a.lease.PeekSignal(name)
}

func (a *engineAttempt) PeekMessage(box string) (client.Arrival, error) {
	return a.lease.PeekMessage(box)
}

func (a *engineAttempt) BeginStep(step client.RunningStep) { a.lease.BeginStep(step) }

func (a *engineAttempt) Children(names []string) ([]ChildJob, error) {
	found, err := a.lease.Children(names)
	children := make([]ChildJob, len(found))
	for i := range found {
		children[i] = newChildJob(&found[i])
	}
	return children, err
}

func (a *engineAttempt) Now() (earliest, latest time.Time) {
	now := admin{a.queue.engine}.WallClock()
	return now, now
}
