package queue

import (
	"bytes"
	"time"

	"github.com/runnelmq/runnel/internal/jobtable"
	"github.com/runnelmq/runnel/internal/kafka"
)

// Some released calls succeed although they drop something. The lines of this file say so, at a bounded rate.

// logIfOtherKind follows the finding of a duplicate. A repeat of the same job is expected, but two kinds with one id are a mistake.
func (q *Queue) logIfOtherKind(id string, duplicate *Record) {
	kind, _ := duplicate.Header(kafka.HeaderKind)
	if len(kind) == 0 {
		return
	}
	for owner, err := range q.ownersOf(id) {
		if err != nil || !owner.partition.look() {
			return
		}
		rec, ok := owner.partition.knownRecordAt(owner.Offset)
		if !ok {
			continue
		}
		if other, _ := rec.Header(kafka.HeaderKind); !bytes.Equal(other, kind) {
			q.drops.Warn("job is dropped as a duplicate of a job of another kind; an id applies to all kinds", "queue", q.name,
				"kind", kindName(kind), "id", id, "other_kind", kindName(other))
		}
		return
	}
}

func kindName(header []byte) string { return string(header[:min(len(header), MaxKindName)]) }

func (q *Queue) logSecondSignal(id, name string) {
	q.drops.Warn("signal is dropped, since the job has one of that name with another value", "queue", q.name, "id", id, "signal", name)
}

func (q *Queue) logUnreadSignals(unread []jobtable.SignalFacts) {
	for _, s := range unread {
		q.drops.Warn("job has ended without reading a signal", "queue", q.name, "id", s.JobID, "signal", s.Name,
			"came", time.UnixMilli(s.Time))
	}
}

// logNotRevived follows a call of RunNow that has finished a dead job.
func (p *partition) logNotRevived(job *jobtable.Job, e *event) {
	message := "dead job is dropped as a duplicate, since another job has its id"
	if e.isSuperseded {
		message = "dead job is finished as replaced, since a later job has had its id"
	}
	p.queue.drops.Warn(message, "queue", p.queue.name, "id", job.ID, "partition", p.tp, "offset", job.Offset, "reason", job.Reason)
}

// logUnseenDeath tells package job of a death that none of its handlers has caused. The queue's own logger gets all deaths.
func (p *partition) logUnseenDeath(job *jobtable.Job, e *event) {
	isHandlers := e.kind == rejected || e.kind == released && !wasSilent(job)
	if q := p.queue; q.hasJobLogger && !isHandlers {
		q.drops.Error("job is dead", "queue", q.name, "id", job.ID, "partition", p.tp, "offset", job.Offset, "error", job.Reason)
	}
}
