package outbox

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/runnelmq/runnel/internal/backend"
	"github.com/runnelmq/runnel/internal/base/clockguard"
	"github.com/runnelmq/runnel/internal/base/sabotage"
	"github.com/runnelmq/runnel/internal/bound"
	"github.com/runnelmq/runnel/internal/storage/vfs"
	"github.com/runnelmq/runnel/stream"
)

const (
	// maxRows and maxBytes limit a round. Its last row may exceed maxBytes.
	maxRows  = 500
	maxBytes = 8 << 20

	// maintenanceInterval is the time between two checks of the marks, each of which starts the pruning.
	maintenanceInterval = time.Minute
	// prunePause lets SQLite's other writers in between two steps of the pruning.
	prunePause = 10 * time.Millisecond

	// maxIdle is how long a producer may go unused. A transactional id expires after 7 days, and then fences no other relay.
	maxIdle = 24 * time.Hour
)

// session relays rows with one producer, until the first error.
type session struct {
	*relay

	id       int64
	producer stream.Producer
	usedAt   time.Time // of the producer, by the wall clock, which keeps running while the machine sleeps

	newest     position        // the last list that this session has found at its start, or committed
	claims     map[int64]int64 // those of other engines at the last check of the marks
	nextOffset int64           // in listTopic, after this session's last list
	highestID  int64           // of the rows that were sent; only for sabotage.OutboxCursor

	turns bound.Turns // at full topics
	lanes lanes

	topicsCheckedAt time.Time
	maintainedAt    time.Time
	pruning         bool // old rows may be left

	swept chan struct{} // closed when the last sweep has ended; nil before the first
}

func (s *session) run(ctx context.Context) (err error) {
	// The new producer ends the last transaction of the old one, so the lists are final before they are read.
	if s.producer, err = s.client.NewProducer(bound.Terms{Turns: &s.turns}.Mark(backend.WithRelay(ctx)), s.config.Producer); err != nil {
		return err
	}
	defer s.closeProducer(ctx)
	defer func() { s.missingTopics = nil }()
	ctx, cancel := context.WithCancel(ctx)
	defer func() {
		cancel()
		if s.swept != nil {
			<-s.swept
		}
	}()
	s.usedAt = time.Now().Round(0)
	if err := s.loadLists(ctx); err != nil {
		return err
	}
	s.isInDoubt = false
	s.newest = s.held.newest.position()
	s.membership.self.session = s.id
	if err := s.beat(ctx); err != nil {
		return err
	}
	if err := s.markLastRounds(ctx); err != nil {
		return err
	}
	for {
		if err := s.maintain(ctx); err != nil {
			return err
		}
		more, err := s.round(ctx)
		if err != nil {
			return err
		}
		if err := s.noteProgress(ctx); err != nil {
			return err
		}
		if !more {
			if err := s.awaitRound(ctx); err != nil {
				return err
			}
		}
	}
}

func (s *session) closeProducer(ctx context.Context) {
	ctx, cancel := cleanupContext(ctx)
	defer cancel()
	_ = s.producer.Close(ctx) // the next session ends what is left open
}

// awaitRound waits for the next poll, or for Notify.
func (s *session) awaitRound(ctx context.Context) error {
	if s.pruning {
		sleep(ctx, min(s.config.Poll, prunePause), s.signals.notified)
		return ctx.Err()
	}
	pollAt := time.Now().Add(s.turns.Shorten(s.config.Poll, s.lanes.fullTopics()...))
	for s.nextBeat().Before(pollAt) {
		if s.idle(ctx, s.nextBeat(), s.signals.notified) || ctx.Err() != nil {
			return ctx.Err()
		}
		if err := s.beat(ctx); err != nil {
			return err
		}
		// The calls of Notify in other instances do not reach this one, and a program may rely on them with a long Poll.
		if len(s.membership.peers) > 0 || !time.Now().Before(pollAt) {
			return nil
		}
		if err := s.noteProgress(ctx); err != nil {
			return err
		}
	}
	s.idle(ctx, pollAt, s.signals.notified)
	return ctx.Err()
}

// round sends the next pending rows. more reports whether the next round should start at once.
func (s *session) round(ctx context.Context) (more bool, err error) {
	if len(s.lanes.full) > 0 {
		return s.roundInLanes(ctx)
	}
	rows, more, err := s.tables.readPending(ctx, rowFilter{}, s.rowLimit, s.config.Producer.MaxMessageBytes)
	if err != nil {
		return false, fmt.Errorf("read the pending rows: %w", err)
	}
	more, err = s.sendFirst(ctx, rows, more)
	if s.openLanes(err) {
		return true, nil
	}
	return more, err
}

// sendFirst sends as many of some rows as fit into a transaction. more says that other rows follow them. hasMore reports whether rows are
// left.
func (s *session) sendFirst(ctx context.Context, rows []row, more bool) (hasMore bool, _ error) {
	if sabotage.On(sabotage.OutboxCursor) {
		rows = slices.DeleteFunc(rows, func(r row) bool { return r.id <= s.highestID })
	}
	// Rows that have waited for their topic go before the newer rows of that topic.
	if retried, err := s.retryMissingTopics(ctx, rows); retried || err != nil {
		return true, err
	}
	if len(rows) > 0 && time.Since(s.usedAt) > maxIdle {
		return false, errRestart
	}
	if count := countWithin(rows, s.txnSize.Limit()); count < len(rows) {
		rows = rows[:count]
		more = true
	}
	if err := s.send(ctx, rows); err != nil {
		return false, err
	}
	if more {
		// PostgreSQL transfers all the rows that were asked for, so ask for fewer while they are large.
		s.rowLimit = min(2*len(rows), maxRows)
	}
	return more, nil
}

// sentBytes returns about what a row adds to a transaction. Its token is in a header, and in the list.
func (r row) sentBytes() int {
	const framing = 32
	return len(r.record) + 2*len(r.token) + framing
}

// countWithin returns how many of the first rows fit into a size. The first always does.
func countWithin(rows []row, limit int) int {
	bytes := 0
	for i, r := range rows {
		bytes += r.sentBytes()
		if i > 0 && bytes > limit {
			return i
		}
	}
	return len(rows)
}

// maintain does the periodic work that is due. It prunes in steps, so that new rows do not wait for it.
func (s *session) maintain(ctx context.Context) (err error) {
	if err := s.keepAlive(ctx); err != nil {
		return err
	}
	now := time.Now()
	if now.Sub(s.maintainedAt) >= maintenanceInterval || !maps.Equal(s.claims, s.membership.claims()) {
		if err := s.check(ctx); err != nil {
			return err
		}
		s.maintainedAt = now
		s.lanes.rewind() // check, or a program's own SQL, may have made old rows pending again
		// A row whose list is lost must be found before it is pruned.
		s.pruning = !s.membership.awaitsAnEngine()
	}
	if !s.pruning {
		return nil
	}
	reached := s.clock.reached(clockguard.Reading{Wall: now.UnixMilli(), At: now, Asleep: vfs.Asleep()})
	s.pruning, err = s.tables.prune(ctx, reached.Add(-s.config.Keep))
	if err == nil && !s.pruning {
		err = s.startSweep(ctx, reached)
	}
	if err != nil {
		return fmt.Errorf("delete old rows: %w", err)
	}
	return nil
}

// check compares the database with the engines, since either may have changed without an error.
func (s *session) check(ctx context.Context) error {
	// An idle leader would go on claiming the lists of a server that is gone, and keep their rows from another engine.
	if s.membership.has(s.membership.vouches) {
		if _, err := endOfLists(ctx, s.client); err != nil {
			return fmt.Errorf("topic %s: %w", listTopic, err)
		}
	}
	marks, err := s.tables.lastMarks(ctx)
	if err != nil {
		return fmt.Errorf("read the marks: %w", err)
	}
	if err := s.unmarkLostLists(ctx, marks); err != nil {
		return err
	}
	if err := s.forgetGone(ctx); err != nil {
		return err
	}
	if err := s.retireLists(ctx, marks); err != nil {
		return err
	}
	return s.loadMissingTopics(ctx)
}
