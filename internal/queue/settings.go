package queue

import (
	"cmp"
	"context"
	"strings"

	"github.com/runnelmq/runnel/internal/client"
	"github.com/runnelmq/runnel/internal/meta"
)

// adoptSettings makes a member's settings the queue's. The topics, a pause and what only Kafka clients can set stay.
func (q *Queue) adoptSettings(of *Member, settings meta.Queue, backoff *client.JobBackoff) {
	q.warnOfChanges(of, settings)
	settings.Paused = q.settings.Paused
	settings.GroupConfig = q.settings.GroupConfig
	settings.Topics = q.settings.Topics
	q.settings = settings
	q.settingsUnsaved = true
	q.backoff = cmp.Or(backoff, q.backoff)
}

// warnOfChanges logs the settings that a member is about to change for the others.
func (q *Queue) warnOfChanges(by *Member, to meta.Queue) {
	others := q.memberCount()
	if _, hasJoined := q.members[by]; hasJoined {
		others--
	}
	if others == 0 {
		return
	}
	from := q.settings
	var changes []string
	for _, s := range meta.QueueSettings {
		changes = client.AppendChange(changes, s.Name, s.Text(&from), s.Text(&to))
	}
	if q.sessions > 0 { // each member in this process has its own
		changes = client.AppendChange(changes, "MaxRunTime", MaxRunTime(from), MaxRunTime(to))
	}
	if len(changes) > 0 {
		q.logger.Warn(client.WarnChangedSettings, "queue", q.name, "changes", strings.Join(changes, ", "))
	}
}

// deferredSettings are those of a member with MemberOptions.DefersSettings.
type deferredSettings struct {
	settings meta.Queue
	backoff  *client.JobBackoff
}

// applyDeferred adopts the member's deferred settings, if it has any.
func (m *Member) applyDeferred() {
	q, deferred := m.queue, m.deferred
	if deferred == nil || m.draining {
		return
	}
	m.deferred = nil
	if err := q.checkDeadLetter(deferred.settings.DeadLetter); err != nil { // a member has joined on it meanwhile
		q.logger.Error("the queue keeps its DeadLetter", "queue", q.name, "error", err)
		deferred.settings.DeadLetter = q.settings.DeadLetter
	}
	q.begin()
	q.adoptSettings(m, deferred.settings, deferred.backoff)
	for _, p := range q.partitions() {
		p.resume() // PerKey and the windows have their tasks
	}
	q.commitWithin(0)
}

// StoreDeferred durably adopts the member's deferred settings, if it has any.
func (m *Member) StoreDeferred(ctx context.Context) error {
	m.queue.mu.Lock()
	m.applyDeferred()
	m.queue.unlock()
	return m.queue.Flush(ctx)
}
