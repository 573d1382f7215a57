package job

import (
	"context"
	"encoding/json"
	"fmt"
	"slices"

	"github.com/runnelmq/runnel/internal/internals"
	"github.com/runnelmq/runnel/internal/queue/callnote"
	"github.com/runnelmq/runnel/internal/queue/ledger"
	"github.com/runnelmq/runnel/internal/queue/query"
	"github.com/runnelmq/runnel/stream"
)

// A program may refuse to start on any finding. So an undo that does not fit is a finding only where this program would have to run it
// for an open job. Any other is logged.

// undoCheck is the part of one call of Rehearse that checks the undos.
type undoCheck struct {
	queue      *Queue
	isReported map[ledger.Place]bool // the jobs that have had a finding
	isForeign  map[string]bool       // the kinds that replays have left to another program
	workers    map[string][]string   // see stream.QueueInfo.Kinds
	holder     *stream.Job           // the job that holds the last undo that did not fit
}

// replayUndo records which kinds of a replayed Undo belong to another program. If the program had no handler for the records when it
// saved the note, and this release still passes them to Undo, they are meant for another program, which need not be running now.
func (r *rehearsal) replayUndo(saved []byte, records []stream.Record) {
	var note callnote.Undos
	if json.Unmarshal(saved, &note) != nil || note.IsHandled {
		return
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, record := range records {
		r.mu.foreignKinds = append(r.mu.foreignKinds, kindOf(record.Headers))
	}
}

// learnFrom takes over what a replay has found out about the kinds of undos.
func (c *undoCheck) learnFrom(r *rehearsal) {
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, kind := range r.mu.foreignKinds {
		c.isForeign[kind] = true
	}
}

// run checks all undos, and yields each job, not yet reported, that has an undo which the handlers would not run as it is. Call it after
// the replays, from which it learns the kinds of other programs.
func (c *undoCheck) run(ctx context.Context, yield func(Finding, error) bool) {
	q := c.queue
	jobs, err := internals.BackendOfJobs(q.jobs)
	if err != nil { // the list of jobs has failed in the same way
		return
	}
	for page := (query.UndoPage{}); !page.IsLast; {
		page, err = jobs.PageUndos(ctx, q.config.Group, page.Next)
		if err == nil && len(page.Undos) > 0 {
			var info stream.QueueInfo
			info, err = jobs.PeekQueue(ctx, q.config.Group)
			c.workers = info.Kinds
		}
		if err != nil {
			yield(Finding{}, fmt.Errorf("the undos: %w", err))
			return
		}
		for _, undo := range page.Undos {
			if finding := c.check(ctx, &undo); finding.Err != nil && !yield(finding, nil) {
				return
			}
		}
	}
}

// check tries the kind and the arguments of the job that an undo would become. It returns a finding without an Err if they fit, or
// if it has logged that they do not.
func (c *undoCheck) check(ctx context.Context, undo *query.HeldUndo) Finding {
	q := c.queue
	if c.isReported[undo.Job] {
		return Finding{}
	}
	record := stream.Record{Topic: undo.Topic, Key: undo.Key, Value: undo.Value, Headers: undo.Headers}
	misfit := q.rehearse(&rehearsal{job: stream.Job{Record: record}}).Err
	if misfit == nil {
		return Finding{}
	}
	if c.holder == nil || placeOf(c.holder) != undo.Job {
		c.holder = new(q.jobAt(ctx, undo.Job))
	}

	kind := kindOf(undo.Headers)
	misfit = fmt.Errorf("its undo %.100q of kind %.255q: %w", undo.Name, kind, misfit)
	if cause := c.exemption(kind); cause != "" {
		q.logger.Warn("this program cannot run an undo of a job, which the rehearsal does not report as a finding", "queue", q.config.Group,
			"id", c.holder.ID, "cause", cause, "error", misfit)
		return Finding{}
	}
	c.isReported[undo.Job] = true
	return Finding{Job: *c.holder, Call: callnote.Name(callnote.Undo, undo.Name), Err: misfit}
}

// exemption returns why a misfit of c.holder's undo of this kind is no finding, or "" if it is one.
func (c *undoCheck) exemption(kind string) string {
	holderKind := kindOf(c.holder.Headers)
	switch {
	case !slices.Contains(openStates, c.holder.State):
		return "the job is dead or has ended"
	case !c.queue.handles(holderKind):
		return "the job belongs to another program"
	case c.queue.handles(kind):
		return ""
	case c.isForeign[kind]:
		return "this release leaves that kind to another program"
	}
	for _, kinds := range c.workers {
		// A worker that has the holder's kind too may be an old instance of this program.
		if slices.Contains(kinds, kind) && !slices.Contains(kinds, holderKind) {
			return "another program handles that kind"
		}
	}
	return ""
}

// jobAt returns the job at a place. If the job cannot be listed, the result has only its topic, partition and offset.
func (q *Queue) jobAt(ctx context.Context, at ledger.Place) stream.Job {
	filter := stream.JobFilter{Topic: at.Topic, Partition: &at.Partition, Offset: &at.Offset}
	for _, filter.States = range [][]stream.JobState{nil, {stream.JobFinished}} {
		for job, err := range q.jobs.List(ctx, filter) {
			if err == nil {
				return job
			}
		}
	}
	return stream.Job{Topic: at.Topic, Partition: at.Partition, Offset: at.Offset}
}
