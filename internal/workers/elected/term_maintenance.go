package elected

import (
	"errors"
	"time"

	"github.com/runnelmq/runnel/internal/kafka"
)

// warnNoDeleteRecords is logged when a queue is opened on such a cluster, and when the cluster first refuses the request in a term.
const warnNoDeleteRecords = "the cluster does not support DeleteRecords, so the queue's state topic and its topics with DeleteFinished " +
	"grow without limit; do not give the state topic a retention"

// maintain keeps the state topic short and whole, until the term ends.
func (t *term) maintain() {
	needsTrim := true // the last keeper may not have got to it
	isUnsupported := false
	for {
		select {
		case <-time.After(t.slowed(maintenanceInterval)):
			if err := t.checkState(t.ctx); needsOperator(err) {
				t.Logger.Error("no instance could take over the queue", "queue", t.queue, "error", err)
			}
		case <-t.writer.Grown():
		case <-t.needsTrim:
			needsTrim = true
		case <-t.ctx.Done():
			return
		}
		if t.rewriteIf(t.isCut) || t.rewriteIf(t.writer.NeedsRewrite) || needsTrim {
			if t.writer.Extract(t.surveyRecords) != nil {
				return
			}
			err := t.writer.Trim()
			needsTrim = err != nil
			wasUnsupported := isUnsupported
			isUnsupported = errors.Is(err, kafka.ErrUnsupported)
			switch {
			case err == nil || t.ctx.Err() != nil:
			case !isUnsupported:
				t.Logger.Warn("cannot trim the state topic; will retry", "queue", t.queue, "topic", t.state, "error", err)
			case !wasUnsupported:
				t.Logger.Warn(warnNoDeleteRecords, "queue", t.queue, "topic", t.state, "error", err)
			}
		}
	}
}

func (t *term) isCut() bool {
	isCut := t.writer.IsCut()
	if isCut {
		t.Logger.Error("records were deleted from the state topic; writing the state again", "queue", t.queue, "topic", t.state)
	}
	return isCut
}

// rewriteIf rewrites the state topic if isNeeded returns true, and reports whether it has done so. A failure ends the term.
func (t *term) rewriteIf(isNeeded func() bool) bool {
	if t.rewriting.LockWithin(t.ctx) != nil {
		return false
	}
	defer t.rewriting.Unlock()
	if !isNeeded() {
		return false
	}
	err := t.collect()
	if err == nil {
		err = t.writer.Rewrite()
	}
	if err != nil {
		t.end(err)
	}
	return err == nil
}

func (t *term) collect() error {
	if q := t.coordinator().Queue(t.queue); q != nil {
		return t.mirror.Collect(t.ctx, q, t.writer.Confirm)
	}
	return nil
}

// rewriteIfCut rewrites the state topic if it has been cut. The cache of a keeper that leaves would otherwise be discarded
// while it holds the only complete state.
func (t *term) rewriteIfCut() {
	if t.isServing() && t.enter() {
		defer t.users.Done()
		if t.writer.IsCut() { // otherwise it need not wait for a rewrite that is running
			t.rewriteIf(t.isCut)
		}
	}
}
