package job

import (
	"context"
	"errors"
	"fmt"

	"github.com/runnelmq/runnel/internal/internals"
	"github.com/runnelmq/runnel/internal/queue/callnote"
	"github.com/runnelmq/runnel/internal/queue/ledger"
	"github.com/runnelmq/runnel/internal/queue/query"
	"github.com/runnelmq/runnel/stream"
)

// rehearseUndos yields each job that has an undo which no handler would run as it is. It leaves out the jobs in isReported, and adds
// its own.
func (q *Queue) rehearseUndos(ctx context.Context, isReported map[ledger.Place]bool, yield func(Finding, error) bool) {
	jobs, err := internals.BackendOfJobs(q.jobs)
	if err != nil { // the list of jobs has failed in the same way
		return
	}
	for page := (query.UndoPage{}); !page.IsLast; {
		switch page, err = jobs.PageUndos(ctx, q.config.Group, page.Next); {
		case errors.Is(err, stream.ErrUnsupported):
			q.logger.Warn("the process that runs the queue has an older Runnel, so a rehearsal cannot check the undos", "queue", q.config.Group)
			return
		case err != nil:
			yield(Finding{}, fmt.Errorf("the undos: %w", err))
			return
		}
		for _, undo := range page.Undos {
			if isReported[undo.Job] {
				continue
			}
			if finding := q.rehearseUndo(ctx, &undo); finding.Err != nil {
				isReported[undo.Job] = true
				if !yield(finding, nil) {
					return
				}
			}
		}
	}
}

// rehearseUndo checks the kind and the arguments of the job that an undo would become.
func (q *Queue) rehearseUndo(ctx context.Context, undo *query.HeldUndo) Finding {
	record := stream.Record{Topic: undo.Topic, Key: undo.Key, Value: undo.Value, Headers: undo.Headers}
	misfit := q.rehearse(&rehearsal{job: stream.Job{Record: record}}).Err
	if misfit == nil {
		return Finding{}
	}
	return Finding{
		Job:  q.jobAt(ctx, undo.Job),
		Call: callnote.Name(callnote.Undo, undo.Name),
		Err:  fmt.Errorf("its undo %.100q of kind %.255q: %w", undo.Name, lastHeader(undo.Headers, stream.HeaderKind), misfit),
	}
}

// jobAt returns the job at a place. Of one that no list has, it returns only the place.
func (q *Queue) jobAt(ctx context.Context, at ledger.Place) stream.Job {
	filter := stream.JobFilter{Topic: at.Topic, Partition: &at.Partition, Offset: &at.Offset}
	for _, filter.States = range [][]stream.JobState{nil, {stream.JobFinished}} {
		for job, err := range q.jobs.List(ctx, filter) {
			if err == nil {
				return job
			}
		}
	}
	return stream.Job{Record: stream.Record{Topic: at.Topic, Partition: at.Partition, Offset: at.Offset}}
}
