package ops

import (
	"cmp"
	"context"
	"slices"
	"time"

	"github.com/runnelmq/runnel/internal/queue/query"
	"github.com/runnelmq/runnel/stream"
)

// A dead job frees its id. If another job of that id has succeeded since, bringing the dead one back does the work a second time.

// isRepeat reports whether RunNow would bring a dead job back although another job of its id has succeeded since it died. The other
// job may be an older job that was brought back. isRepeat returns false if the history cannot be read.
func isRepeat(ctx context.Context, jobs *stream.Jobs, dead *Job, dedupWindow time.Duration, now time.Time) bool {
	if dead.State != stream.JobDead || dead.ID == "" || dead.Ended == nil {
		return false
	}
	hasSucceeded := false
	for later, err := range jobs.List(ctx, stream.JobFilter{ID: string(dead.ID), States: []stream.JobState{stream.JobFinished}}) {
		if err != nil || later.Ended.UnixMilli() < *dead.Ended {
			break
		}
		isEarlier := later.Topic == dead.Topic && later.Partition == dead.Record.Partition && later.Offset < dead.Record.Offset
		if later.Outcome != stream.JobAccepted || (isEarlier && later.Ended.UnixMilli() == *dead.Ended) {
			continue
		}
		if now.Sub(later.Ended) < dedupWindow { // it still blocks the id
			return false
		}
		// A replacement keeps the dead job from coming back. A next round has the header of a replacement too, but its first round may not.
		isReplacement := slices.ContainsFunc(later.Headers, func(h stream.Header) bool { return h.Key == stream.HeaderReplace })
		hasSucceeded = hasSucceeded || !isReplacement
	}
	if !hasSucceeded {
		return false
	}
	holder, err := jobs.Get(ctx, string(dead.ID))
	return err == nil && holder.Outcome != 0 // an open job would block the id
}

// hasDeadTwin reports whether the job is dead, and another dead job has the same id.
func (r *repair) hasDeadTwin(ctx context.Context) bool {
	if r.job.State != stream.JobDead || r.job.ID == "" {
		return false
	}
	for other, err := range r.jobs(r.queue).List(ctx, stream.JobFilter{ID: string(r.job.ID), States: onlyDead}) {
		if err == nil && placeOf(&other) != r.job.Ref().place() {
			return true
		}
	}
	return false
}

// repeatsTime limits the time of countRepeats, which makes a lookup for each dead job with an id.
const repeatsTime = 2 * time.Second

// countRepeats returns for how many ids of the selected dead jobs isRepeat is true, and says so in a note.
func countRepeats(ctx context.Context, b backendClient, queue Text, f stream.JobFilter, o Observer) (ids int, mayBeMore bool) {
	info, err := b.PeekQueue(ctx, string(queue))
	if err != nil || info.KeepFinished == 0 { // only the history could tell
		return 0, false
	}
	ctx, cancel := context.WithTimeout(ctx, repeatsTime)
	defer cancel()

	f.States = []stream.JobState{stream.JobDead}
	jobs := b.jobs(queue)
	isCounted := map[string]bool{}
	var first Text
	for job, err := range jobs.List(ctx, f) {
		if ctx.Err() != nil {
			break
		}
		if err == nil && job.ID != "" && !isCounted[job.ID] && isRepeat(ctx, jobs, new(jobOf(&job)), info.DedupWindow, b.now()) {
			isCounted[job.ID] = true
			first = cmp.Or(first, Text(job.ID))
		}
	}
	if len(isCounted) > 0 {
		o.Notef("another job has succeeded since for %s of the dead jobs, such as %s, so that work is done twice; "+
			"cancel such a job instead, with cancel-job --skip-undos unless its undos go by a token", count(len(isCounted), "id"), quoted(first))
	}
	if ctx.Err() != nil {
		o.Notef("not all dead jobs could be checked for another job of their id that has succeeded")
	}
	return len(isCounted), ctx.Err() != nil
}

// holdsUndos reports whether any job of a queue is known to have an undo. It also returns true if the search runs out of time.
func holdsUndos(ctx context.Context, b backendClient, queue Text) bool {
	ctx, cancel := context.WithTimeout(ctx, repeatsTime)
	defer cancel()
	for page := (query.UndoPage{}); !page.IsLast; {
		var err error
		if page, err = b.PageUndos(ctx, string(queue), page.Next); err != nil {
			return ctx.Err() != nil
		}
		if len(page.Undos) > 0 {
			return true
		}
	}
	return false
}
