package member

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/runnelmq/runnel/internal/base/wheel"
	"github.com/runnelmq/runnel/internal/client"
	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/queue/lease"
	"github.com/runnelmq/runnel/internal/queue/ledger"
	"github.com/runnelmq/runnel/internal/storage/meta"
)

// A queue has one set of settings, and each worker has a wish for them. The queue combines the wishes of its workers (wish.go) whenever
// one comes or goes. While it has none, it keeps the settings that it had last.

const (
	// shorteningDelay is how long the queue goes on remembering ids and jobs for a worker that has gone. The worker may only be
	// restarting, and what is forgotten cannot be brought back.
	shorteningDelay = 10 * time.Minute
	// rejoinTime is how long the wishes of workers in other processes count after the keeper has lost their sessions by stopping. The
	// workers come back one by one, and the first must not run jobs without the limits of the others.
	rejoinTime = 45 * time.Second
)

// wishes is what decides the queue's settings.
type wishes struct {
	workers []*Member      // the members whose wishes count, the newest last
	former  map[wish]lapse // of workers that have gone
	// rejoinUntil is until when workers may rejoin whose sessions this process has ended, by Clock.Elapsed.
	rejoinUntil int64

	timer     wheel.Timer
	recheckAt int64 // when timer fires, by Clock.Elapsed; ledger.Never if it is not set
}

// lapse says until when the wish of a worker that has gone counts, by Clock.Elapsed.
type lapse struct {
	whole  int64
	memory int64 // see wish.withMemoryOf
}

// Configure has the settings of a new member count, now or later, as its options say.
func (s *Set) Configure(m *Member, settings meta.Queue, options Options) {
	hasSettings := s.queue.CheckSettingsKnown() == nil
	switch {
	case hasSettings && options.DefersSettings:
		m.deferred = &deferredSettings{settings, options.Backoff}
		s.backoff = cmp.Or(s.backoff, options.Backoff)
	case hasSettings && options.Rejoins:
		s.addWorker(m, settings)
	default:
		s.addNewWorker(m, settings, options.Backoff)
	}
}

// addNewWorker is addWorker for a member that has not joined before. Kafka clients get its backoff and its MaxRunTime.
func (s *Set) addNewWorker(m *Member, settings meta.Queue, backoff *client.JobBackoff) {
	q := s.queue
	before := q.Settings
	q.Settings.MaxRunTime = settings.MaxRunTime
	q.Settings.ExternalOnly = false
	q.AreSettingsUnsaved = true
	s.backoff = cmp.Or(backoff, s.backoff)
	s.addWorker(m, settings)
	s.warnOfChanges(m, before)
	s.warnOfOverruling(m)
}

// addWorker makes a member's wish count.
func (s *Set) addWorker(m *Member, settings meta.Queue) {
	if len(s.wishes.workers) == 0 {
		s.resumeWishes()
	}
	m.wish = wishOf(&settings)
	s.wishes.workers = append(s.wishes.workers, m)
	s.combineWishes()
}

// resumeWishes takes the stored settings for the wish of workers that have just gone.
func (s *Set) resumeWishes() {
	q := s.queue
	s.wishes.former = map[wish]lapse{}
	if q.CheckSettingsKnown() != nil {
		return
	}
	// The end of the delay is stored, since a program that never runs for that long could otherwise never shorten anything.
	q.Settings.ShortensAt = cmp.Or(q.Settings.ShortensAt, q.Now.Wall+shorteningDelay.Milliseconds())
	until := lapse{memory: q.Clock.ElapsedAfter(q.Now, min(kafka.Elapsed(q.Now.Wall, q.Settings.ShortensAt), shorteningDelay))}
	if q.Settings.HasWorkers {
		until.whole = q.Clock.ElapsedAfter(q.Now, rejoinTime)
	}
	s.wishes.former[wishOf(&q.Settings)] = until
}

// removeWorker ends the wish of a member that leaves, if it has one. See Member.LeaveToRejoin for mayRejoin.
func (s *Set) removeWorker(m *Member, mayRejoin bool) {
	q := s.queue
	i := slices.Index(s.wishes.workers, m)
	if i < 0 {
		return
	}
	s.wishes.workers = slices.Delete(s.wishes.workers, i, i+1)
	until := s.wishes.former[m.wish]
	until.memory = q.Clock.ElapsedAfter(q.Now, shorteningDelay)
	if mayRejoin {
		until.whole = q.Clock.ElapsedAfter(q.Now, rejoinTime)
		s.wishes.rejoinUntil = until.whole
	}
	s.wishes.former[m.wish] = until
	if !mayRejoin {
		s.updateSettings()
	}
}

// updateSettings is combineWishes for a change that no caller stores and applies.
func (s *Set) updateSettings() {
	if s.combineWishes() {
		s.core.NoteSettings()
		s.queue.CommitWithin(0)
	}
}

// combineWishes sets the queue's settings from the wishes that count now, and the timer for the next wish that lapses. It reports whether
// the settings have changed.
func (s *Set) combineWishes() (hasChanged bool) {
	q := s.queue
	now := q.Now.Elapsed
	maps.DeleteFunc(s.wishes.former, func(_ wish, until lapse) bool { return max(until.whole, until.memory) <= now })
	s.wishes.recheckAt = ledger.Never
	q.Clock.Cancel(&s.wishes.timer)

	settings := q.Settings
	settings.HasWorkers = now < s.wishes.rejoinUntil || slices.ContainsFunc(s.wishes.workers, func(m *Member) bool { return m.external != nil })
	if len(s.wishes.workers) > 0 {
		present := s.wishOfWorkers()
		combined, recheckAt := s.withFormerWishes(present)
		meta.CopyQueueSettings(&settings, &combined)
		if present.withMemoryOf(combined) == present || settings.ShortensAt <= q.Now.Wall {
			settings.ShortensAt = 0
		}
		s.wishes.recheckAt = recheckAt
		if recheckAt != ledger.Never {
			q.Clock.ScheduleAt(&s.wishes.timer, recheckAt)
		}
	}

	hasChanged = wishOf(&settings) != wishOf(&q.Settings) || settings.HasWorkers != q.Settings.HasWorkers ||
		settings.ShortensAt != q.Settings.ShortensAt
	q.SetSettings(settings)
	q.AreSettingsUnsaved = q.AreSettingsUnsaved || hasChanged
	return hasChanged
}

// wishOfWorkers combines the wishes of the workers, of which there must be one.
func (s *Set) wishOfWorkers() wish {
	combined := s.wishes.workers[len(s.wishes.workers)-1].wish
	for _, m := range slices.Backward(s.wishes.workers) {
		combined = combined.with(m.wish)
	}
	return s.withoutLoop(combined)
}

// withFormerWishes adds the wishes of workers that have gone. recheckAt is when the first lapses that makes a difference.
func (s *Set) withFormerWishes(present wish) (combined wish, recheckAt int64) {
	combined = present
	recheckAt = ledger.Never
	for former, until := range s.wishes.former {
		counted := present.withMemoryOf(former)
		lapsesAt := until.memory
		if until.whole > s.queue.Now.Elapsed {
			counted = s.withoutLoop(present.with(former))
			lapsesAt = until.whole
		}
		if counted != present {
			combined = combined.with(counted)
			recheckAt = min(recheckAt, lapsesAt)
		}
	}
	return combined, recheckAt
}

// withoutLoop drops a dead-letter topic that a member has come to work on; see CheckDeadLetter.
func (s *Set) withoutLoop(w wish) wish {
	newest := s.wishes.workers[len(s.wishes.workers)-1] // it may not be admitted yet
	if w.DeadLetter != "" && (slices.Contains(newest.topicNames, w.DeadLetter) || s.CheckDeadLetter(w.DeadLetter) != nil) {
		w.DeadLetter = ""
	}
	return w
}

// Overrule has the settings in which to differs from the queue's replace the wishes so far. Call it before an operator's change, which
// the next worker that leaves would otherwise reverse.
func (s *Set) Overrule(to *meta.Queue) {
	overruled := func(w wish) wish {
		for _, setting := range meta.QueueSettings {
			if text := setting.Text(to); text != setting.Text(&s.queue.Settings) {
				setting.Set(&w, setting.Number(to), text)
			}
		}
		return w
	}
	for _, m := range s.wishes.workers {
		m.wish = overruled(m.wish)
	}
	former := map[wish]lapse{}
	for w, until := range s.wishes.former {
		w = overruled(w)
		former[w] = lapse{max(until.whole, former[w].whole), max(until.memory, former[w].memory)}
	}
	s.wishes.former = former
}

// warnOfChanges logs the settings that a member has changed for the others.
func (s *Set) warnOfChanges(by *Member, from meta.Queue) {
	q := s.queue
	others := s.Count()
	if _, hasJoined := s.members[by]; hasJoined {
		others--
	}
	if others == 0 {
		return
	}
	var changes []string
	for _, s := range meta.QueueSettings {
		changes = client.AppendChange(changes, s.Name, s.Text(&from), s.Text(&q.Settings))
	}
	if s.sessions > 0 { // each member in this process has its own
		changes = client.AppendChange(changes, "MaxRunTime", lease.MaxRunTime(from), lease.MaxRunTime(q.Settings))
	}
	if len(changes) > 0 {
		q.Logger.Warn(client.WarnChangedSettings, "queue", q.Name, "changes", strings.Join(changes, ", "))
	}
}

// warnOfOverruling logs the settings of a member that do not apply because of the other workers.
func (s *Set) warnOfOverruling(m *Member) {
	combined := s.wishOfWorkers()
	var kept []string
	for _, s := range meta.QueueSettings {
		if own, applied := s.Text(&m.wish), s.Text(&combined); own != applied {
			kept = append(kept, fmt.Sprintf("%s is %s and not %s", s.Name, cmp.Or(applied, "none"), cmp.Or(own, "none")))
		}
	}
	if len(kept) > 0 {
		s.queue.Logger.Warn("a new worker differs from the queue's other workers, whose settings apply until they have gone",
			"queue", s.queue.Name, "settings", strings.Join(kept, ", "))
	}
}

// deferredSettings holds the settings of a member with Options.DefersSettings, until applyDeferred has them count.
type deferredSettings struct {
	settings meta.Queue
	backoff  *client.JobBackoff
}

// applyDeferred has the member's deferred settings count, if it has any.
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
	m.set.addNewWorker(m, deferred.settings, deferred.backoff)
	m.set.core.NoteSettings()
	q.CommitWithin(0)
}

// StoreDeferred is applyDeferred, and makes the result durable.
func (m *Member) StoreDeferred(ctx context.Context) error {
	q := m.set.queue
	q.Mu.Lock()
	m.applyDeferred()
	q.Unlock()
	return q.Flush(ctx)
}
