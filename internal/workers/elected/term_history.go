package elected

import (
	"time"

	"github.com/runnelmq/runnel/internal/base/chans"
	"github.com/runnelmq/runnel/internal/storage/meta"
	"github.com/runnelmq/runnel/internal/workers/statelog"
)

// The history can be a thousand times the rest of a queue's state. So a term begins without it, and reads it while jobs run.

// readHistory returns the position that a reader of the whole state topic would have had at the claim.
func (t *term) readHistory() (statelog.Position, error) {
	log, err := t.openStateLog(t.ctx)
	if err != nil {
		return statelog.Position{}, err
	}
	defer log.close()
	whole, err := statelog.ReadHistory(t.ctx, log, t.store, t.claim, t.claimedAt)
	if err != nil {
		return statelog.Position{}, t.stateError(err)
	}
	return whole, nil
}

// beginBackfill reads the history into the cache in the background. It blocks all rewrites until that is done, because a rewrite
// would drop the history for good.
func (t *term) beginBackfill() {
	t.rewriting.Lock()
	t.spawn(func() {
		began := time.Now()
		whole, err := t.readHistory()
		if err != nil {
			t.end(err)
			return
		}
		t.writer.NoteHistory(whole)
		t.coordinator().NoteHistoryArrived()
		t.rewriting.Unlock()
		chans.Signal(t.historyGrew) // the last keeper may have had more room
		t.Logger.Info("the history of the queue has been read", "queue", t.queue, "took", time.Since(began))
	})
}

// writeExtracts keeps what a successor must read first near the end of the state topic, until the term ends.
func (t *term) writeExtracts() {
	for t.writer.Extract(t.surveyRecords) == nil {
		select {
		case <-t.writer.ExtractDue():
		case <-t.ctx.Done():
			return
		}
	}
}

// surveyRecords finds the copied records that the queue still needs, for statelog.Writer.Extract. It returns nil if the queue
// keeps no history.
func (t *term) surveyRecords() (meta.NeededRecords, error) {
	q := t.coordinator().Queue(t.queue)
	if q == nil {
		return nil, nil
	}
	if settings, _ := q.Use(); settings.KeepFinished <= 0 {
		return nil, nil
	}
	return t.mirror.Survey(t.ctx, q)
}
