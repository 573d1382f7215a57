package member

import (
	"cmp"
	"context"
	"strings"

	"github.com/runnelmq/runnel/internal/client"
	"github.com/runnelmq/runnel/internal/queue/lease"
	"github.com/runnelmq/runnel/internal/storage/meta"
)

// Configure makes a new member's settings the queue's, now or later or not at all, as its options say.
func (s *Set) Configure(m *Member, settings meta.Queue, options Options) {
	hasSettings := s.queue.CheckSettingsKnown() == nil
	switch {
	case hasSettings && options.DefersSettings:
		m.deferred = &deferredSettings{settings, options.Backoff}
		s.backoff = cmp.Or(s.backoff, options.Backoff)
	case !hasSettings || !options.Rejoins:
		s.adoptSettings(m, settings, options.Backoff)
	}
}

// adoptSettings makes a member's settings the queue's. The queue keeps its topics, its pause, and the settings that only Kafka clients
// can set.
func (s *Set) adoptSettings(of *Member, settings meta.Queue, backoff *client.JobBackoff) {
	q := s.queue
	s.warnOfChanges(of, settings)
	settings.Paused = q.Settings.Paused
	settings.GroupConfig = q.Settings.GroupConfig
	settings.Topics = q.Settings.Topics
	q.SetSettings(settings)
	q.AreSettingsUnsaved = true
	s.backoff = cmp.Or(backoff, s.backoff)
}

// warnOfChanges logs the settings that a member is about to change for the others.
func (s *Set) warnOfChanges(by *Member, to meta.Queue) {
	q := s.queue
	others := s.Count()
	if _, hasJoined := s.members[by]; hasJoined {
		others--
	}
	if others == 0 {
		return
	}
	from := q.Settings
	var changes []string
	for _, s := range meta.QueueSettings {
		changes = client.AppendChange(changes, s.Name, s.Text(&from), s.Text(&to))
	}
	if s.sessions > 0 { // each member in this process has its own
		changes = client.AppendChange(changes, "MaxRunTime", lease.MaxRunTime(from), lease.MaxRunTime(to))
	}
	if len(changes) > 0 {
		q.Logger.Warn(client.WarnChangedSettings, "queue", q.Name, "changes", strings.Join(changes, ", "))
	}
}

// deferredSettings holds the settings of a member with Options.DefersSettings, until applyDeferred adopts them.
type deferredSettings struct {
	settings meta.Queue
	backoff  *client.JobBackoff
}

// applyDeferred adopts the member's deferred settings, if it has any.
func (m *Member) applyDeferred() {
	q, deferred := m.set.queue, m.deferred
	if deferred == nil || m.draining {
		return
	}
	m.deferred = nil
	if err := m.set.CheckDeadLetter(deferred.settings.DeadLetter); err != nil { // a member has joined on it meanwhile
		q.Logger.Error("the queue keeps its DeadLetter", "queue", q.Name, "error", err)
		deferred.settings.DeadLetter = q.Settings.DeadLetter
	}
	q.Begin()
	m.set.adoptSettings(m, deferred.settings, deferred.backoff)
	m.set.core.NoteSettings()
	q.CommitWithin(0)
}

// StoreDeferred durably adopts the member's deferred settings, if it has any.
func (m *Member) StoreDeferred(ctx context.Context) error {
	q := m.set.queue
	q.Mu.Lock()
	m.applyDeferred()
	q.Unlock()
	return q.Flush(ctx)
}
