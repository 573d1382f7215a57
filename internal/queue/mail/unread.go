package mail

import (
	"cmp"

	"github.com/runnelmq/runnel/internal/base/sabotage"
	"github.com/runnelmq/runnel/internal/queue/ids"
	"github.com/runnelmq/runnel/internal/queue/ledger"
	"github.com/runnelmq/runnel/internal/queue/notes"
	"github.com/runnelmq/runnel/internal/queue/rules"
	"github.com/runnelmq/runnel/internal/queue/timeline"
	"github.com/runnelmq/runnel/internal/storage/jobtable"
)

// maxShown is how many unread messages a timeline has.
const maxShown = 50

// HasUnread reports whether an id has a message in any box.
func HasUnread(q *ledger.Queue, id string) (bool, error) {
	m, err := find(q, id)
	return m.topic != nil, err
}

// UnreadEvents returns the events for the first messages of an id, and one that counts the others.
func UnreadEvents(q *ledger.Queue, id string, withValues bool) ([]jobtable.Event, error) {
	m, err := find(q, id)
	if m.topic == nil {
		return nil, err
	}
	return m.events(withValues)
}

func (m *mailbox) events(withValues bool) (events []jobtable.Event, _ error) {
	messages, err := m.topic.Jobs.Messages(&m.Mailbox, maxShown)
	for _, message := range messages {
		e := jobtable.Event{
			Kind: jobtable.EventMessage, Outcome: jobtable.OutcomeUnread, Box: message.Box, Time: message.Time, Message: message.Number,
		}
		if withValues {
			e.Value = timeline.Clip(message.Value)
		}
		events = append(events, e)
	}
	if others := m.Messages - int64(len(messages)); others > 0 {
		events = append(events, jobtable.Event{Kind: jobtable.EventGap, Name: jobtable.EventMessage, Count: others})
	}
	return events, err
}

// NoteEnd follows any change of a job. If that has ended the last job of an id, the unread messages go to the log and to the job's
// timeline. The change cannot fail any more, so after an error they stay for the next job of the id.
func NoteEnd(p *ledger.Partition, registry *ids.Registry, old, job *jobtable.Job, e *rules.Event) {
	hasID := func(job *jobtable.Job) bool { return job.IsOpen() || job.State.IsDead() }
	if old.ID == "" || !hasID(old) || hasID(job) || e.Kind == rules.Replaced {
		return
	}
	q := p.Queue
	m, _ := find(q, old.ID)
	if m.topic == nil {
		return
	}
	goesOn, err := registry.GoesOn(old.ID, old.State.IsDead())
	if sabotage.On(sabotage.MailNotPassedOn) {
		goesOn = goesOn && e.Kind != rules.Accepted
	}
	if goesOn || err != nil {
		return
	}

	q.Drops.Warn("job has ended without reading its messages", "queue", q.Name, "id", old.ID, "messages", m.Messages)
	events, eventsErr := m.events(q.Settings.KeepValues)
	totals, err := notes.TotalsOf(p, job)
	if cmp.Or(eventsErr, err) == nil && (job.State == jobtable.Finished || job.Is(jobtable.HasNotes)) {
		job.Set(jobtable.HasNotes)
		for _, event := range events {
			timeline.Add(p, job.Offset, &totals, event)
		}
		p.Table.SetNoteTotals(job.Offset, totals)
	}
	m.topic.Jobs.CloseMailbox(old.ID, m.Mailbox)
	q.MarkUnsaved(m.topic)
	m.topic.Partitions[0].NeedsMaintenance() // for Tidy
}
