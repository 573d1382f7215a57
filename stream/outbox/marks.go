package outbox

import (
	"context"
	"fmt"

	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/sabotage"
	"github.com/runnelmq/runnel/stream"
)

// loadLists sets lastLists, and returns the newest list. Its number is 0 if there is none.
func (s *session) loadLists(ctx context.Context) (newest list, err error) {
	lastLists := map[int64]int64{}
	err = readLists(ctx, s.client, s.config.Name, func(r stream.Record) {
		l, err := parseList(r.Value)
		if err != nil {
			s.logger.Warn("outbox: ignoring a record that is not a list; rows may be produced again",
				"topic", listTopic, "offset", r.Offset, "error", kafka.Printable(err.Error()))
			return
		}
		lastLists[l.Session] = l.Number
		newest = l
	})
	if err != nil {
		return list{}, fmt.Errorf("read topic %s: %w", listTopic, err)
	}
	s.lastLists = lastLists
	return newest, nil
}

// markNewestList marks the rows that an earlier session has produced last. All older lists are marked, because no
// session commits a list before the one before it is marked.
func (s *session) markNewestList(ctx context.Context) error {
	newest, err := s.loadLists(ctx)
	if err != nil || newest.Number == 0 {
		return err
	}
	if sabotage.On(sabotage.OutboxListIgnored) {
		return nil
	}
	return s.mark(ctx, newest)
}

func (s *session) mark(ctx context.Context, l list) error {
	if err := s.tables.mark(ctx, l); err != nil {
		return fmt.Errorf("mark the rows that were sent: %w", err)
	}
	return nil
}

// unmarkLostLists makes the rows pending again whose lists the engine lacks. It is repeated during a session, because
// the pool of connections can hide that the database was restored.
func (s *session) unmarkLostLists(ctx context.Context) error {
	marks, err := s.tables.lastMarks(ctx)
	if err != nil {
		return fmt.Errorf("read the marks: %w", err)
	}
	if len(s.aheadOfLists(marks)) == 0 {
		return nil
	}
	// Another relay may have started, and sent and marked rows, since the lists were read. It commits a list before it
	// marks the rows. So only a list that is missing after its mark was seen is lost.
	if _, err := s.loadLists(ctx); err != nil {
		return err
	}
	for _, session := range s.aheadOfLists(marks) {
		rows, err := s.tables.unmark(ctx, session, s.lastLists[session])
		if err != nil {
			return fmt.Errorf("unmark the rows that the engine lacks: %w", err)
		}
		s.logger.Warn("outbox: the engine lacks rows that were sent, as after a restore; sending them again", "rows", rows)
	}
	return nil
}

// aheadOfLists returns the sessions that have marks beyond their last list.
func (s *session) aheadOfLists(marks map[int64]int64) (sessions []int64) {
	if sabotage.On(sabotage.OutboxMarksTrusted) {
		return nil
	}
	for session, number := range marks {
		if number > s.lastLists[session] {
			sessions = append(sessions, session)
		}
	}
	return sessions
}
