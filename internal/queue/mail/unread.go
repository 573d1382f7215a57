package mail

import (
	"cmp"

	"github.com/runnelmq/runnel/internal/base/sabotage"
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

// UnreadEvents returns the timeline events for the fatal messages that a job keeps. With hasID, it appends the events for the mail of the
// job's id.
func UnreadEvents(p *ledger.Partition, job *jobtable.Job, hasID bool) ([]jobtable.Event, error) {
	kept, err := keptMessages(p, job)
	if err != nil || !hasID {
		return eventsOf(kept, true), err
	}
	m, err := find(p.Queue, job.ID)
	if m.topic == nil {
		return eventsOf(kept, true), err
	}
	ofID, err := m.events(true)
	return append(eventsOf(kept, true), ofID...), err
}

func eventsOf(messages []jobtable.Message, withValues bool) (events []jobtable.Event) {
	for _, message := range messages {
		e := jobtable.Event{
			Kind: jobtable.EventMessage, Outcome: jobtable.OutcomeUnread, Box: message.Box, Time: message.Time, Message: message.Number,
		}
		if withValues {
			e.Value = timeline.Clip(message.Value)
		}
		events = append(events, e)
	}
	return events
}

// events returns an event for each of the first maxShown messages, and one event that counts the rest.
func (m *mailbox) events(withValues bool) ([]jobtable.Event, error) {
	messages, err := m.topic.Jobs.Messages(&m.Mailbox, maxShown)
	events := eventsOf(messages, withValues)
	if others := m.Messages - int64(len(messages)); others > 0 {
		events = append(events, jobtable.Event{Kind: jobtable.EventGap, Name: jobtable.EventMessage, Count: others})
	}
	return events, err
}

// AfterChange updates the mail of an id after a change of its job. A job that opens inherits the mail, and the mail is dropped when
// the id's last job ends. The change cannot fail any more, so after an error the messages stay for the next job of the id. AfterChange
// opens no log.
func AfterChange(p *ledger.Partition, starter *Starter, old, job *jobtable.Job, e *rules.Event) {
	id := cmp.Or(old.ID, job.ID)
	if id == "" {
		return
	}
	q := p.Queue
	switch wasOpen, wasDead := old.IsOpen(), old.State.IsDead(); {
	case !wasOpen && job.IsOpen():
		if m, _ := find(q, id); m.topic != nil {
			wasDue, _ := starter.IsDue(id)
			_ = starter.endDue(id)
			_ = m.inherit(q, old, !wasDue && !job.Is(jobtable.Replaces))
		}
	case wasOpen && job.State.IsDead():
		_ = NoteSentToDead(q, id)
	case (wasOpen || wasDead) && !job.IsOpen() && !job.State.IsDead():
		dropKept(p, old, job)
		if e.Kind != rules.Replaced {
			closeIfLast(p, starter, old, job, e)
		}
	}
}

// dropKept logs the fatal messages of a job that has ended, adds them to its timeline, and frees their keys. They are removed with the
// job's other notes.
func dropKept(p *ledger.Partition, old, job *jobtable.Job) {
	if kept, _ := keptMessages(p, old); len(kept) > 0 {
		warnOfUnread(p.Queue, old.ID, int64(len(kept)))
		addToTimeline(p, job, eventsOf(kept, p.Queue.Settings.KeepValues))
		for _, message := range kept {
			freeKey(p, old.ID, message.Number)
		}
	}
}

// closeIfLast drops the unread messages of an id if the job that has just ended was the id's last. It logs a warning, and adds them to
// the job's timeline. If the job succeeded or aborted, and an unread message has a start, it makes that start due instead.
func closeIfLast(p *ledger.Partition, starter *Starter, old, job *jobtable.Job, e *rules.Event) {
	q := p.Queue
	m, _ := find(q, old.ID)
	if m.topic == nil {
		return
	}
	if e.Kind == rules.Accepted || e.Kind == rules.Aborted {
		from := m.DeadUpTo + 1 // what was sent to a job that has died starts no other
		// A spent start must stay while its record may be unread, since Starter.TakeBack needs it if that is a duplicate.
		mayComeBack := starter.ids.HasLoadedSuccessor(old.ID) || starter.isComingBack(old.ID)
		if start, err := m.skipSpentStarts(q, from, mayComeBack); start != nil || err != nil {
			starter.MakeDue(m.topic, old.ID, from) // if a next round comes, the due start ends without a record
			return
		}
	}
	if isDue, err := starter.IsDue(old.ID); isDue || err != nil || starter.isComingBack(old.ID) {
		return
	}
	goesOn, err := starter.ids.HasNextHolder(old.ID, old.State.IsDead())
	if sabotage.On(sabotage.MailNotPassedOn) {
		goesOn = goesOn && e.Kind != rules.Accepted
	}
	if goesOn || err != nil {
		return
	}
	if events, err := m.events(q.Settings.KeepValues); err == nil {
		addToTimeline(p, job, events)
	}
	freeKeysInBoxes(p, old)
	m.close(q)
}

// close drops the messages.
func (m *mailbox) close(q *ledger.Queue) {
	warnOfUnread(q, m.id, m.Messages)
	m.topic.Jobs.CloseMailbox(m.id, m.Mailbox)
	q.MarkUnsaved(m.topic)
	m.topic.Partitions[0].NeedsMaintenance() // for Tidy
}

func warnOfUnread(q *ledger.Queue, id string, messages int64) {
	q.Drops.Warn("job has ended without reading its messages", "queue", q.Name, "id", id, "messages", messages)
}

// addToTimeline gives events to a job that has just ended, as far as that is possible.
func addToTimeline(p *ledger.Partition, job *jobtable.Job, events []jobtable.Event) {
	totals, err := notes.TotalsOf(p, job)
	if err != nil || (job.State != jobtable.Finished && !job.Is(jobtable.HasNotes)) {
		return
	}
	job.Set(jobtable.HasNotes)
	for _, event := range events {
		timeline.Add(p, job.Offset, &totals, event)
	}
	p.Table.SetNoteTotals(job.Offset, totals)
}
