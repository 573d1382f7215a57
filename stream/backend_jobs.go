package stream

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"iter"
	"slices"
	"strings"
	"time"

	"github.com/runnelmq/runnel/internal/backend"
	"github.com/runnelmq/runnel/internal/bound"
	"github.com/runnelmq/runnel/internal/client"
	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/queue"
	"github.com/runnelmq/runnel/internal/queue/ledger"
	"github.com/runnelmq/runnel/internal/queue/mail"
	"github.com/runnelmq/runnel/internal/queue/notes"
	"github.com/runnelmq/runnel/internal/queue/operator"
	"github.com/runnelmq/runnel/internal/queue/query"
	"github.com/runnelmq/runnel/internal/queue/rules"
	"github.com/runnelmq/runnel/internal/queue/timeline"
	"github.com/runnelmq/runnel/internal/queue/wait"
	"github.com/runnelmq/runnel/internal/storage/jobtable"
)

// This file has the methods of an engine's backend.Backend that find and change jobs.

func (a admin) GetJob(ctx context.Context, name, id string) (Job, error) {
	if id == "" {
		return Job{}, fmt.Errorf("%w: %q in queue %q", kafka.ErrUnknownJob, id, name)
	}
	q, err := a.queue(ctx, name)
	if err != nil {
		return Job{}, err
	}
	found, err := q.Reader.Get(ctx, id)
	if err != nil {
		return Job{}, err
	}
	return newJob(&found), nil
}

func (a admin) FindOpenJob(ctx context.Context, topic, id string) (name, state string, err error) {
	for _, q := range a.e.b.Queues().QueuesOf(topic) {
		found, err := a.GetJob(ctx, q.Name(), id)
		switch {
		case errors.Is(err, ErrUnknownJob), errors.Is(err, ErrUnknownGroup): // finished, or the queue is gone
		case err != nil:
			return "", "", err
		case found.Ended.IsZero():
			return q.Name(), found.State.String(), nil
		}
	}
	return "", "", nil
}

func (a admin) WaitForJob(ctx context.Context, name string, t wait.Ticket) (Job, error) {
	q, err := a.queue(ctx, name)
	if err != nil {
		return Job{}, err
	}
	found, err := q.Waits.Wait(ctx, t)
	if found.Topic == "" {
		return Job{}, err
	}
	if err := a.e.b.Remote.Await(ctx); err != nil {
		return Job{}, kafka.Certain(err) // the call has changed nothing
	}
	return newJob(&found), err
}

// selection looks up a queue, and converts f to the filter that the queue uses.
func (a admin) selection(ctx context.Context, name string, f *JobFilter) (*queue.Queue, query.Filter, error) {
	filter, err := f.toQueue()
	if err != nil {
		return nil, filter, err
	}
	q, err := a.queue(ctx, name)
	return q, filter, err
}

func (a admin) ListJobs(ctx context.Context, name string, f JobFilter) iter.Seq2[Job, error] {
	return func(yield func(Job, error) bool) {
		q, filter, err := a.selection(ctx, name, &f)
		if err != nil {
			yield(Job{}, err)
			return
		}
		for found, err := range q.Reader.Scan(ctx, query.Query{Filter: filter}) {
			var job Job
			if err == nil {
				job = newJob(&found)
			}
			if !yield(job, err) {
				return
			}
		}
	}
}

// cursorFormat formats a query.Position as the cursor of Jobs.Page. %s can read the topic back, since its name has no space.
const cursorFormat = "%d %d %d %d %s"

func (a admin) PageJobs(ctx context.Context, name string, state JobState, from string, limit int) (jobs []Job, next string, err error) {
	if err := checkJobLimit(limit); err != nil {
		return nil, "", err
	}
	var at query.Position
	if from != "" {
		_, err := fmt.Sscanf(from, cursorFormat, &at.List, &at.At, &at.Offset, &at.Partition, &at.Topic)
		if err != nil || at.Offset < 0 {
			return nil, "", fmt.Errorf("%w: %.60q is not the start of a page of jobs", kafka.ErrInvalidConfig, from)
		}
	}
	q, filter, err := a.selection(ctx, name, &JobFilter{States: []JobState{state}})
	if err != nil {
		return nil, "", err
	}

	query := query.Query{Filter: filter, Order: query.ByState, From: at, Expected: limit + 1}
	for found, unreadable := range q.Reader.Scan(ctx, query) {
		if unreadable != nil {
			err = cmp.Or(err, unreadable)
			continue
		}
		if len(jobs) == limit {
			at = found.Position
			return jobs, fmt.Sprintf(cursorFormat, at.List, at.At, at.Offset, at.Partition, at.Topic), err
		}
		jobs = append(jobs, newJob(&found))
	}
	return jobs, "", err
}

// busiestKeys is how many keys Explain and the page name.
const busiestKeys = 5

func (a admin) BusiestKeys(ctx context.Context, name string) (keys []backend.BusyKey[Job], _ error) {
	q, err := a.queue(ctx, name)
	if err != nil {
		return nil, err
	}
	found, _, err := q.Reader.BusiestKeys(ctx, busiestKeys)
	for _, key := range found {
		keys = append(keys, backend.BusyKey[Job]{Jobs: key.Jobs, IsAtLeast: key.IsAtLeast, Job: Job{Record: ownRecord(&key.Record)}})
	}
	return keys, err
}

func (a admin) CountDeadJobs(ctx context.Context, name string, limit int) ([]backend.DeadCount, error) {
	if err := checkJobLimit(limit); err != nil {
		return nil, err
	}
	q, err := a.queue(ctx, name)
	if err != nil {
		return nil, err
	}
	jobs := map[string]int{}
	query := query.Query{States: rules.DeadStates, Order: query.ByState, NoRecords: true, Sample: limit}
	for job, err := range q.Reader.Scan(ctx, query) {
		if err != nil {
			return nil, err
		}
		jobs[rules.KindOf(job.Status.Reason)] += int(job.Status.Len())
	}

	var counts []backend.DeadCount
	for kind, n := range jobs {
		counts = append(counts, backend.DeadCount{ErrorKind: kind, Jobs: n})
	}
	slices.SortFunc(counts, func(a, b backend.DeadCount) int {
		return cmp.Or(cmp.Compare(b.Jobs, a.Jobs), strings.Compare(a.ErrorKind, b.ErrorKind))
	})
	return counts, nil
}

func (a admin) ChangeJobs(ctx context.Context, name string, change backend.Change, f JobFilter, at time.Time) (int, error) {
	if err := f.checkForChange(); err != nil {
		return 0, err
	}
	q, filter, err := a.selection(ctx, name, &f)
	if err != nil {
		return 0, err
	}
	var n int64
	switch order, cancels := change.Order(); {
	case cancels:
		n, err = q.Operator.CancelBy(ctx, filter, order)
	case change == backend.Erase:
		return a.e.eraseJobs(ctx, q, &f, filter)
	case change == backend.RunNow:
		n, err = q.Operator.RunNow(ctx, filter)
	case change == backend.Reschedule:
		n, err = q.Operator.Reschedule(ctx, filter, at)
	}
	return a.e.confirmCount(ctx, n, err)
}

func (a admin) SignalJob(ctx context.Context, queueName, id, name string, value []byte) error {
	q, err := a.queue(ctx, queueName)
	if err != nil {
		return err
	}
	return a.e.confirm(ctx, q.Operator.Signal(ctx, id, name, value))
}

func (a admin) SendMessage(ctx context.Context, name string, letter mail.Letter) error {
	q, err := a.queue(ctx, name)
	if err != nil {
		return err
	}
	return letter.SendWithin(ctx, a.e.b.QueueGates, func(l mail.Letter) error {
		var gates *bound.Set
		isCounted := l.Admission == mail.IsAdmitted && letter.Admission != mail.IsAdmitted // by SendWithin, at these very gates
		if l.Start != nil && !isCounted {
			gates = a.e.b.QueueGates(l.Start.Topic)
		}
		return a.e.confirm(ctx, q.Operator.Send(ctx, &l, gates))
	})
}

func (a admin) RepairJob(ctx context.Context, name string, r operator.Repair) (repeated []string, _ error) {
	q, err := a.queue(ctx, name)
	if err != nil {
		return nil, err
	}
	repeated, err = q.Operator.Repair(ctx, r)
	if r.IsDryRun {
		return repeated, err
	}
	return repeated, a.e.confirm(ctx, err)
}

func (a admin) JobTimeline(ctx context.Context, name string, at ledger.Place, id string) ([]timeline.Entry, error) {
	q, err := a.queue(ctx, name)
	if err != nil {
		return nil, err
	}
	return q.Operator.Timeline(ctx, at, id)
}

func (a admin) JobNote(ctx context.Context, queueName, id, name string) ([]byte, bool, error) {
	q, err := a.queue(ctx, queueName)
	if err != nil {
		return nil, false, err
	}
	return q.Reader.Note(ctx, id, name)
}

func (a admin) JobNotes(ctx context.Context, name, id string, at *ledger.Place) (map[string][]byte, error) {
	q, err := a.queue(ctx, name)
	if err == nil && at == nil {
		at = new(ledger.Place)
		*at, err = q.Reader.PlaceOf(ctx, id)
	}
	if err != nil {
		return nil, err
	}
	notes := map[string][]byte{}
	for kind, prefix := range map[jobtable.NoteKind]string{jobtable.HandlerNote: "", jobtable.SignalNote: kafka.SignalPrefix} {
		for n, err := range q.Reader.Notes(ctx, *at, kind, "") {
			if err != nil {
				return nil, err
			}
			notes[prefix+n.Name] = n.Value
		}
	}
	return notes, nil
}

func (a admin) ListNotes(
	ctx context.Context, name string, at ledger.Place, kind jobtable.NoteKind, first string,
) iter.Seq2[client.Note, error] {
	return func(yield func(client.Note, error) bool) {
		q, err := a.queue(ctx, name)
		if err != nil {
			yield(client.Note{}, err)
			return
		}
		q.Reader.Notes(ctx, at, kind, first)(func(n jobtable.Note, err error) bool {
			return yield(client.Note{Name: n.Name, Value: n.Value}, err)
		})
	}
}

func (a admin) PageUndos(ctx context.Context, name string, from query.UndoCursor) (query.UndoPage, error) {
	q, err := a.queue(ctx, name)
	if err != nil {
		return query.UndoPage{}, err
	}
	return q.Reader.Undos(ctx, from)
}

func (a admin) ListChildren(ctx context.Context, name string, parent ledger.Place, first string) iter.Seq2[ChildJob, error] {
	return func(yield func(ChildJob, error) bool) {
		q, err := a.queue(ctx, name)
		if err != nil {
			yield(ChildJob{}, err)
			return
		}
		q.Reader.Children(ctx, parent, first)(func(c notes.Child, err error) bool { return yield(newChildJob(&c), err) })
	}
}

func (a admin) CountChildren(ctx context.Context, name string, parent ledger.Place) (all, open int64, err error) {
	q, err := a.queue(ctx, name)
	if err != nil {
		return 0, 0, err
	}
	totals, err := q.Reader.NoteTotals(ctx, parent)
	return totals.Children, totals.OpenChildren, err
}
