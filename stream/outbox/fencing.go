package outbox

import (
	"context"
	"fmt"
	"time"
)

// handleFencing decides what follows after another producer has fenced this session. It returns fenced if that was the relay of another
// database, since the two would fence each other for ever. If such a relay has sent nothing yet, this one continues, and the other finds
// this one's list.
func (s *session) handleFencing(ctx context.Context, fenced error) error {
	if err := s.beat(ctx); err != nil { // most often, the other relay has the lease
		return err
	}
	switch isForeign, err := s.hasForeignList(ctx); {
	case err != nil:
		return err
	case isForeign:
		return fenced
	case s.membership.has(func(p *peer) bool { return p.engine == s.membership.self.engine }):
		return errRestart // a former leader has opened its producer late, and stands by now
	}
	// This error does not end Run. The pause that follows it lets one of two relays get through.
	return fmt.Errorf("an unknown relay has used the same Config.Name: %v", fenced)
}

// hasForeignList reports whether another session has sent rows since this one, and those are not from this database.
func (s *session) hasForeignList(ctx context.Context) (bool, error) {
	if err := s.loadLists(ctx); err != nil {
		return false, err
	}
	l := s.held.newest
	mayBePruned := time.Since(s.held.newestAt) > s.config.Keep/2 // the other half allows for the other relay's clock
	if l.Number == 0 || l.Session == s.id || l.position() == s.newest || mayBePruned {
		return false, nil
	}
	_, isOwnRow, err := s.tables.stateOf(ctx, l.IDs[0], l.Tokens[0])
	if err != nil {
		return false, fmt.Errorf("look for the rows of another relay: %w", err)
	}
	return !isOwnRow, nil
}
