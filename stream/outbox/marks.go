package outbox

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/runnelmq/runnel/internal/base/sabotage"
	"github.com/runnelmq/runnel/stream"
)

// markLastRounds marks the rows of the last list of earlier sessions, both in this engine and in the last leader's engine. All older
// lists are marked already, because a session marks each list before it commits the next.
func (s *session) markLastRounds(ctx context.Context) error {
	if s.held.newest.Number != 0 && !sabotage.On(sabotage.OutboxListIgnored) {
		if err := s.mark(ctx, s.held.newest, ofCommittedList); err != nil {
			return err
		}
	}
	// That leader may not know yet whether its commit has succeeded. If it has not, the rows lose their marks again.
	l, err := s.tables.announcedList(ctx)
	if err != nil {
		return fmt.Errorf("read the lease: %w", err)
	}
	if l.Number == 0 || l.Number > s.membership.claims()[l.Session] {
		return nil
	}
	return s.mark(ctx, l, ofAnnouncedList)
}

func (s *session) mark(ctx context.Context, l list, which string) error {
	if err := s.tables.mark(ctx, l, which); err != nil {
		return fmt.Errorf("mark the rows that were sent: %w", err)
	}
	s.signals.announceMarks()
	return nil
}

// unmarkLostLists makes the rows pending again whose lists no living engine has. It is repeated during a session, because
// the pool of connections can hide that the database was restored.
func (s *session) unmarkLostLists(ctx context.Context, marks map[int64]int64) error {
	if len(s.lostLists(marks)) == 0 {
		return nil
	}
	// Another relay may have started, and sent and marked rows, since the lists and the claims were read. It makes its claim and
	// commits a list before it marks the rows. So only a list that is missing after its mark was seen is lost.
	if err := s.loadLists(ctx); err != nil {
		return err
	}
	if err := s.beat(ctx); err != nil {
		return err
	}
	for _, kept := range s.lostLists(marks) {
		rows, err := s.inSteps(ctx, func() (int64, error) { return s.tables.unmark(ctx, kept.session, kept.number) })
		s.status.Repeated += rows
		if err != nil {
			return fmt.Errorf("unmark the rows that the engine lacks: %w", err)
		}
		s.logger.Warn("outbox: the engine lacks rows that were sent, as after a restore; sending them again", "rows", rows)
	}
	return nil
}

// lostLists finds the sessions that have marks for lists which no engine has. For each, it returns the last list that still exists.
func (s *session) lostLists(marks map[int64]int64) (kept []position) {
	s.claims = s.membership.claims()
	if sabotage.On(sabotage.OutboxMarksTrusted) {
		return nil
	}
	for session, number := range marks {
		if last := max(s.held.lastOf(session), s.claims[session]); number > last {
			kept = append(kept, position{session, last})
		}
	}
	return kept
}

// retireLists deletes the lists of the sessions whose rows have all been pruned.
func (s *session) retireLists(ctx context.Context, marks map[int64]int64) error {
	records := s.held.retirement(marks)
	if records == nil || time.Now().Before(s.retireAt) {
		return nil
	}
	err := s.transact(ctx, func(tx stream.Txn) error {
		_, err := tx.ProduceAll(ctx, records, nil)
		return err
	})
	if err != nil {
		s.retireAt = time.Now().Add(time.Hour) // or each session would end here, before it sends a row
		if errors.Is(err, stream.ErrFenced) {  // that matters only once there are rows to send
			return nil
		}
		return fmt.Errorf("delete old lists: %w", err)
	}
	for _, r := range records {
		_ = s.held.read(r) // they are valid
	}
	return nil
}
