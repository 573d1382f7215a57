package outbox

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/stream"
)

// A topic that a bound has refused gets a lane of its own, until its pending rows are sent. All other topics share a lane. Each lane has
// its own transactions, and that of a full topic waits for its turn at the bound. Nothing of this is stored.
//
// The table has no index by topic, which would slow down each Add. So a lane remembers the id below which it has no pending row, and
// does not go through the rows of the other lanes again in each round.

// idsPerRead limits the rows that one statement goes through, so that a backlog of any size stays within Config.StatementTimeout.
const idsPerRead = 100_000

// lane is the pending rows of some topics.
type lane struct {
	floor int64 // none has a lower id
}

// lanes is a session's lanes. It is not used while full is empty.
type lanes struct {
	full     map[string]*lane // by topic
	others   lane
	loggedAt time.Time

	// No further row can appear with an id up to that of settled, as long as that row exists. candidate takes its place when the
	// transactions in writers have ended. Both are zero if there is no such row.
	settled, candidate row
	writers            []string
}

func (ls *lanes) fullTopics() []string { return slices.Sorted(maps.Keys(ls.full)) }

// rewind has all lanes read from the start again.
func (ls *lanes) rewind() {
	ls.others.floor = 0
	for _, l := range ls.full {
		l.floor = 0
	}
}

// openLanes gives a lane to each topic that has newly been refused, if err is a refusal. It reports whether there was one.
func (s *session) openLanes(err error) (hasOpened bool) {
	if !errors.Is(err, stream.ErrFull) {
		return false
	}
	ls := &s.lanes
	if len(ls.full) == 0 {
		*ls = lanes{full: map[string]*lane{}, loggedAt: ls.loggedAt}
	}
	for _, topic := range s.turns.Refused() {
		if ls.full[topic] == nil {
			ls.full[topic] = &lane{floor: ls.others.floor}
			hasOpened = true
		}
	}
	if hasOpened && time.Since(ls.loggedAt) >= maintenanceInterval {
		ls.loggedAt = time.Now()
		s.logger.Info("outbox: rows wait for room, and those of other topics go ahead", "error", kafka.Printable(err.Error()))
	}
	return hasOpened
}

// roundInLanes is round while a topic is full.
func (s *session) roundInLanes(ctx context.Context) (more bool, err error) {
	newest, err := s.tables.newestRow(ctx)
	if err == nil {
		err = s.settleIDs(ctx, newest)
	}
	if err != nil {
		return false, fmt.Errorf("read the newest row: %w", err)
	}

	more, err = s.sendLane(ctx, &s.lanes.others, s.tables.exceptTopics(s.lanes.fullTopics()), newest.id)
	if s.openLanes(err) {
		more = true
	} else if err != nil {
		return false, err
	}

	for _, topic := range s.lanes.fullTopics() {
		if !s.turns.Ask(ctx, topic) {
			continue
		}
		hasMore, err := s.sendLane(ctx, s.lanes.full[topic], ofTopic(topic), newest.id)
		if errors.Is(err, stream.ErrFull) {
			continue
		}
		if err != nil {
			return false, err
		}
		s.turns.Done(topic)
		if !hasMore {
			delete(s.lanes.full, topic)
		}
		more = true
	}
	return more, nil
}

// settleIDs brings lanes.settled up to date. newest has just been read.
func (s *session) settleIDs(ctx context.Context, newest row) error {
	ls := &s.lanes
	if ls.settled.id != 0 {
		// Ids are used again after a restore, and in SQLite after the newest rows were deleted. The floors rest on this row, so it is
		// checked before another takes its place.
		_, exists, err := s.tables.stateOf(ctx, ls.settled.id, ls.settled.token)
		if err != nil {
			return err
		}
		if !exists {
			ls.settled, ls.candidate = row{}, row{}
			ls.rewind()
		}
	}

	if newest.id-ls.settled.id > maxRows { // fewer rows are quick to go through again
		// Without an answer, the floors stay where they are. That costs only time.
		writers, err := s.tables.openWriters(ctx)
		holdsUp := func(writer string) bool { return writer == "" || slices.Contains(ls.writers, writer) }
		switch {
		case err != nil, slices.ContainsFunc(writers, holdsUp):
		case len(writers) == 0:
			ls.settled = newest
			ls.candidate = newest
		default:
			ls.settled = ls.candidate
			ls.candidate = newest
			ls.writers = writers
		}
	}
	return nil
}

// sendLane sends the first rows of a lane, and reports whether it may have more up to the id last. That id must have been read before the
// call. Otherwise a row that commits behind one statement could be overtaken by a row that is added after it, and found by the next.
func (s *session) sendLane(ctx context.Context, l *lane, only rowFilter, last int64) (more bool, _ error) {
	for from := l.floor; from <= last; {
		rows, more, end, err := s.readFrom(ctx, only, from, last)
		if err != nil {
			return false, fmt.Errorf("read the pending rows: %w", err)
		}
		if len(rows) > 0 {
			l.floor = min(rows[0].id, s.lanes.settled.id+1)
			more, err = s.sendFirst(ctx, rows, more)
			return more || end < last, err
		}
		from = end + 1
		l.floor = min(from, s.lanes.settled.id+1)
		if err := s.keepAlive(ctx); err != nil {
			return false, err
		}
	}
	return false, nil
}

// readFrom is readPending for the ids from first to end, which it chooses up to last.
func (s *session) readFrom(ctx context.Context, only rowFilter, first, last int64) (rows []row, more bool, end int64, _ error) {
	first, found, err := s.tables.firstPending(ctx, first)
	if err != nil || !found {
		return nil, false, last, err
	}
	end = min(first+idsPerRead, last)
	rows, more, err = s.tables.readPending(ctx, only.between(first, end), s.rowLimit, s.config.Producer.MaxMessageBytes)
	return rows, more, end, err
}
