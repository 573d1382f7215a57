package ops

import (
	"context"

	"github.com/runnelmq/runnel/internal/queue/query"
	"github.com/runnelmq/runnel/internal/queue/rules"
	"github.com/runnelmq/runnel/internal/storage/jobtable"
	"github.com/runnelmq/runnel/stream"
)

// This file tells of the undos that a change leaves out, or makes late; see stream.QueueConfig.HoldLateUndos.

// fateOfLateUndos returns a sentence on what a queue does with late undos. It follows a sentence that names the later job.
func fateOfLateUndos(info *stream.QueueInfo) string {
	if info.HoldLateUndos {
		return "However, an undo that could reverse the work of that job does not run, but is held as a dead job for you to run or cancel."
	}
	return "However, an undo that has no token, or contains the id, is then held as a dead job for you to run or cancel."
}

// staysHeld reports whether a job is a held undo that RunNow with this filter leaves out.
func staysHeld(job *stream.Job, f *stream.JobFilter) bool {
	filter := query.Filter{Offset: f.Offset, Error: f.Error, ErrorKind: f.ErrorKind}
	return job.State == stream.JobDead && rules.IsHeldUndo(job.LastError) && !filter.ReleasesHeldUndos()
}

// isSparedUndo reports whether a job is an undo that Cancel with this filter leaves out.
func isSparedUndo(job *stream.Job, f *stream.JobFilter) bool {
	filter := query.Filter{Offset: f.Offset, Kind: f.Kind, Error: f.Error, ErrorKind: f.ErrorKind}
	return job.IsUndo && !filter.CancelsUndos()
}

// warnOfLateUndosAfterRun adds an effect if bringing the dead job back can lead to a late undo, or if the job is one.
func (r *repair) warnOfLateUndosAfterRun(ctx context.Context) {
	switch {
	case rules.IsHeldUndo(string(r.job.lastError())):
		r.effectf("It is a held undo. Unless it finds its effect by a token, it reverses the work of a later job with its workflow's id.")
	case len(r.job.undosLeft()) > 0:
		if r.job.ID != "" && r.info.DedupWindow > 0 {
			r.effectf("But if a later job with its id has succeeded within DedupWindow, this job is dropped, and its undos are late.")
		}
		r.warnOfLaterJob(ctx)
	}
}

// warnOfLaterJob adds an effect if the undos of the job would be late.
func (r *repair) warnOfLaterJob(ctx context.Context) {
	if r.job.State == stream.JobDead && (r.hasLaterJob(ctx, r.job) || r.hasLaterSuccess(ctx)) {
		r.effectf("A later job has had its id. %s", fateOfLateUndos(&r.info))
		return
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
