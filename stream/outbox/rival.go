package outbox

import (
	"context"
	"fmt"
	"time"
)

// rivalTimeout is how long a row waits for a relay without the lease, before the leader takes over again. That relay probably has
// the same Config.Poll. The upper limit is for a program that relies on Notify, whose rows would wait for hours after a deploy.
func (s *session) rivalTimeout() time.Duration {
	return max(5*time.Second, 2*min(s.config.Poll, time.Minute))
}

// rival is what is known of a relay that has fenced the holder of the lease.
type rival int8

const (
	unknownRival  rival = iota // it has sent nothing, or only rows that may have been pruned
	formerLeader               // it has opened its producer late, and stands by now
	leaselessTwin              // it sends the rows of this table without the lease, as release 4 does
	otherDatabase
)

// handleFencing decides what to do after a session was fenced. It returns errRestart when this relay may continue. It returns fenced if
// the rival has sent the rows of another database, since the two relays would fence each other for ever. If such a rival has sent nothing
// yet, this relay continues, and the rival finds this relay's list.
func (s *session) handleFencing(ctx context.Context, fenced error) error {
	rival, err := s.identifyRival(ctx)
	if err == nil && (rival == unknownRival || rival == leaselessTwin) {
		// A twin would end with ErrFenced if it were fenced in turn. So it gets the rows for as long as it sends them.
		s.logger.Info("outbox: a relay without the lease has started; standing by while it sends the rows")
		if err = s.awaitStalledRow(ctx); err == nil {
			rival, err = s.identifyRival(ctx)
		}
	}
	switch {
	case err != nil:
		return err
	case rival == otherDatabase:
		return fenced
	}
	return errRestart
}

// identifyRival finds out what kind of relay has fenced this session. It returns errLeaseLost if the rival has the lease.
func (s *session) identifyRival(ctx context.Context) (rival, error) {
	if err := s.beat(ctx); err != nil {
		return 0, err
	}
	if err := s.loadLists(ctx); err != nil {
		return 0, err
	}
	if l := s.held.newest; l.Number != 0 && l.Session != s.id && l.position() != s.newest {
		_, isOwnRow, err := s.tables.stateOf(ctx, l.IDs[0], l.Tokens[0])
		switch {
		case err != nil:
			return 0, fmt.Errorf("look for the rows of another relay: %w", err)
		case isOwnRow:
			return leaselessTwin, nil
		case time.Since(s.held.newestAt) > s.config.Keep/2: // the other half allows for the rival's clock
			return unknownRival, nil
		}
		return otherDatabase, nil
	}
	if s.membership.has(func(p *peer) bool { return p.engine == s.membership.self.engine }) {
		return formerLeader, nil
	}
	return unknownRival, nil
}

// awaitStalledRow keeps the lease, and returns when the same row has been the first pending one for rivalTimeout.
func (s *session) awaitStalledRow(ctx context.Context) error {
	var first row
	for since := time.Now(); first.token == "" || time.Since(since) < s.rivalTimeout(); {
		s.idle(ctx, s.nextBeat(), nil)
		if err := s.beat(ctx); err != nil {
			return err
		}
		if err := s.noteProgress(ctx); err != nil {
			return err
		}
		// A row that waits for its topic is not pending, and would stay behind if the rival had gone.
		if err := s.loadMissingTopics(ctx); err != nil {
			return err
		}
		if _, err := s.retryMissingTopics(ctx, nil); err != nil {
			return err
		}
		rows, _, err := s.tables.readPending(ctx, 1, 0)
		if err != nil {
			return fmt.Errorf("read the pending rows: %w", err)
		}
		if len(rows) == 0 {
			first = row{}
		} else if rows[0].token != first.token {
			first = rows[0]
			since = time.Now()
		}
	}
	return nil
}
