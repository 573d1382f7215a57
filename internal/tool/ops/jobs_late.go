package ops

import (
	"context"
	"time"

	"github.com/runnelmq/runnel/internal/queue/query"
	"github.com/runnelmq/runnel/internal/queue/rules"
	"github.com/runnelmq/runnel/internal/storage/jobtable"
	"github.com/runnelmq/runnel/stream"
)

// This file warns of changes that can make undos late; see stream.QueueConfig.HoldLateUndos.

// fateOfLateUndos returns a sentence on what a queue does with late undos. It follows a sentence that names the later job.
func fateOfLateUndos(info *stream.QueueInfo) string {
	if info.HoldLateUndos {
		return "However, an undo that could reverse the work of that job does not run, but is held as a dead job for you to run or cancel."
	}
	return "An undo that goes by the id, and not by a token, reverses the work of that job."
}

// lateUndosWarning returns a warning if a filter selects a dead workflow whose id has had a later job, and otherwise "".
func lateUndosWarning(ctx context.Context, b backendClient, queue Text, f stream.JobFilter) string {
	info, _ := b.PeekQueue(ctx, string(queue)) // after an error, the graver warning applies
	ctx, cancel := context.WithTimeout(ctx, lateUndosTime)
	defer cancel()
	f.States = onlyDead
	jobs := b.jobs(queue)
	isUncertain := false
	for job, err := range jobs.List(ctx, f) {
		if ctx.Err() != nil {
			break
		}
		if err != nil || job.ID == "" || !job.HasNotes {
			continue
		}
		if holder, err := jobs.Get(ctx, job.ID); err == nil && placeOf(&holder) != placeOf(&job) {
			return "A later job has had the id of one of these dead jobs, which may have undos. " + fateOfLateUndos(&info)
		}
		isUncertain = isUncertain || isOlderThanHistory(&job, &info)
	}
	if isUncertain || ctx.Err() != nil {
		return "Not all dead jobs could be checked for a later job of their id. " + fateOfLateUndos(&info)
	}
	return ""
}

// isOlderThanHistory reports whether a later job of a dead job's id may have succeeded, and have left the history since.
func isOlderThanHistory(dead *stream.Job, info *stream.QueueInfo) bool {
	return time.Since(dead.Ended) >= info.KeepFinished
}

// lateUndosTime limits the time of lateUndosWarning, which makes a lookup for each dead workflow with an id.
const lateUndosTime = repeatsTime / 4

// staysHeld reports whether a job is a held undo that RunNow with this filter leaves out.
func staysHeld(job *stream.Job, f *stream.JobFilter) bool {
	filter := query.Filter{Offset: f.Offset, Error: f.Error, ErrorKind: f.ErrorKind}
	return job.State == stream.JobDead && rules.IsHeldUndo(job.LastError) && !filter.ReleasesHeldUndos()
}

// staysOpen reports whether a job is an open undo that Cancel with this filter leaves out.
func staysOpen(job *stream.Job, f *stream.JobFilter) bool {
	filter := query.Filter{Offset: f.Offset, Kind: f.Kind}
	return job.IsUndo && job.State != stream.JobDead && !filter.CancelsOpenUndos()
}

// warnOfLateUndosAfterRun adds an effect if bringing the dead job back can lead to a late undo, or if the job is one.
func (r *repair) warnOfLateUndosAfterRun(ctx context.Context) {
	switch {
	case rules.IsHeldUndo(string(r.job.lastError())):
		r.effectf("It is a held undo. Unless it finds its effect by a token, it reverses the work of a later job with its workflow's id.")
	case len(r.job.undosLeft()) > 0:
		if r.job.ID != "" && r.info.DedupWindow > 0 {
			r.effectf("But if a later job with its id has succeeded within DedupWindow, this job is dropped, and its undos with a token run.")
		}
		r.warnOfLaterJob(ctx)
	}
}

// warnOfLaterJob adds an effect if the undos of the job would be late.
func (r *repair) warnOfLaterJob(ctx context.Context) {
	if r.job.State == stream.JobDead && r.hasLaterJob(ctx, r.job) {
		r.effectf("A later job has had its id. %s", fateOfLateUndos(&r.info))
		return
	}
	if r.job.State == stream.JobDead && r.job.ID != "" {
		if self, err := r.jobs(r.queue).Get(ctx, string(r.job.ID)); err != nil || isOlderThanHistory(&self, &r.info) {
			r.effectf("A later job may have had its id, and have left the history. %s", fateOfLateUndos(&r.info))
			return
		}
	}
	link := r.job.last(jobtable.EventParent)
	if link == nil {
		return
	}
	if parent := r.get(ctx, link.Job); parent != nil && parent.Outcome != stream.JobAccepted && r.hasLaterJob(ctx, parent) {
		r.effectf("A later job has had the id of its parent. %s", fateOfLateUndos(&r.info))
	}
}

// hasLaterJob reports whether another job is known to have the id of a job now.
func (r *repair) hasLaterJob(ctx context.Context, job *tracedJob) bool {
	if job.ID == "" {
		return false
	}
	holder, err := r.jobs(r.queue).Get(ctx, string(job.ID))
	return err == nil && placeOf(&holder) != job.Ref().place()
}
