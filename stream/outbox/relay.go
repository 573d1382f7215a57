package outbox

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"slices"
	"time"

	"github.com/runnelmq/runnel/internal/chans"
	"github.com/runnelmq/runnel/internal/clockguard"
	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/sabotage"
	"github.com/runnelmq/runnel/internal/usercode"
	"github.com/runnelmq/runnel/internal/vfs"
	"github.com/runnelmq/runnel/stream"
)

const (
	// maxRows and maxBytes limit a round. Its last row may exceed maxBytes.
	maxRows  = 500
	maxBytes = 8 << 20

	// maintenanceInterval is the least time between two checks of the marks, each of which starts the pruning.
	maintenanceInterval = time.Minute
	// prunePause lets SQLite's other writers in between two steps of the pruning.
	prunePause = 10 * time.Millisecond

	// maxIdle is how long a producer may go unused. A transactional id expires after 7 days, and then fences no other relay.
	maxIdle = 24 * time.Hour

	closeTimeout = 5 * time.Second
)

// fatal are the errors that end Run, because a new session would not cure them or would fence another relay.
var fatal = []error{
	stream.ErrFenced, stream.ErrClosed, stream.ErrReadOnly, stream.ErrInvalidConfig, stream.ErrUnsupported,
}

// errIdle ends a session whose producer has not been used for maxIdle.
var errIdle = errors.New("the producer has been idle")

func isAny(err error, kinds []error) bool {
	return slices.ContainsFunc(kinds, func(kind error) bool { return errors.Is(err, kind) })
}

// Run is the relay. It produces the committed rows until ctx ends, and returns ctx's error. It also deletes the rows
// and the jobs of Once that are no longer kept. It creates the topic _runnel_outbox, but not those of the records.
//
// Run logs the errors of the database and of storage, and tries again after a pause that grows from 0.1 s to 10 s. It
// returns stream.ErrFenced when it has rows to send after another relay with the same Config.Name has started. Its other
// errors are stream.ErrClosed, stream.ErrReadOnly, stream.ErrInvalidConfig and stream.ErrUnsupported.
func (o *Outbox) Run(ctx context.Context, client stream.Client) error {
	ctx = usercode.OrBackground(ctx)
	if o.invalid != nil {
		return o.invalid
	}
	if o.tables.db == nil || client == nil {
		return fmt.Errorf("outbox: %w: Run needs a database and a client", stream.ErrInvalidConfig)
	}
	logger := cmp.Or(o.config.Logger, slog.Default()).With("outbox", o.config.Name)
	var pause time.Duration
	clock := new(pruneClock)
	for {
		s := &session{
			config: o.config, tables: o.tables, wake: o.wake, client: client, logger: logger, clock: clock,
			id: 1 + rand.Int64N(sessionLimit-1), rowLimit: maxRows,
		}
		err := s.run(ctx)
		switch {
		case ctx.Err() != nil:
			return ctx.Err()
		case errors.Is(err, errIdle):
			continue
		case isAny(err, fatal):
			return fmt.Errorf("outbox %s: %w", o.config.Name, err)
		}
		logger.Warn("outbox: cannot relay rows; trying again", "error", kafka.Printable(err.Error()))
		if s.worked {
			pause = 0
		}
		pause = kafka.StorageBackoff.Next(pause)
		if !chans.Sleep(ctx, pause) {
			return ctx.Err()
		}
	}
}

// session relays rows with one producer, until the first error. Only the goroutine of Run uses it.
type session struct {
	config Config
	tables tables
	wake   <-chan struct{}
	client stream.Client
	logger *slog.Logger
	clock  *pruneClock

	id       int64
	producer stream.Producer
	usedAt   time.Time // of the producer, by the wall clock, which goes on while the machine sleeps
	worked   bool      // a round has ended without an error

	lastLists  map[int64]int64 // by session, the number of the last list that the engine is known to have
	nextOffset int64           // in listTopic, after this session's last list
	rowLimit   int             // of the next round
	highestID  int64           // of the rows that were sent; only for sabotage.OutboxCursor

	missingTopics   map[string]bool // those for which rows wait
	topicsCheckedAt time.Time
	maintainedAt    time.Time
	pruning         bool // old rows may be left
}

func (s *session) run(ctx context.Context) error {
	if err := ensureListTopic(ctx, s.client.Admin()); err != nil {
		return fmt.Errorf("topic %s: %w", listTopic, err)
	}
	// The new producer ends the last transaction of the old one, so the lists are final before they are read.
	var err error
	if s.producer, err = s.client.NewProducer(ctx, s.config.Producer); err != nil {
		return err
	}
	defer s.closeProducer(ctx)
	s.usedAt = time.Now().Round(0)
	if err := s.markNewestList(ctx); err != nil {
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
		s.worked = true
		if more {
			continue
		}
		pause := s.config.Poll
		if s.pruning {
			pause = min(pause, prunePause)
		}
		if !chans.SleepUnless(ctx, pause, s.wake) {
			return ctx.Err()
		}
	}
}

// cleanupContext is for calls that must be made although ctx has ended.
func cleanupContext(ctx context.Context) (context.Context, context.CancelFunc) {
	return context.WithTimeout(context.WithoutCancel(ctx), closeTimeout)
}

func (s *session) closeProducer(ctx context.Context) {
	ctx, cancel := cleanupContext(ctx)
	defer cancel()
	_ = s.producer.Close(ctx) // the next session ends what is left open
}

// round sends the next pending rows. more reports whether the next round should follow at once.
func (s *session) round(ctx context.Context) (more bool, err error) {
	rows, more, err := s.tables.readPending(ctx, s.rowLimit, s.config.Producer.MaxMessageBytes)
	if err != nil {
		return false, fmt.Errorf("read the pending rows: %w", err)
	}
	if sabotage.On(sabotage.OutboxCursor) {
		rows = slices.DeleteFunc(rows, func(r row) bool { return r.id <= s.highestID })
	}
	if more {
		// PostgreSQL transfers all the rows that were asked for, so ask for fewer while they are large.
		s.rowLimit = min(2*len(rows), maxRows)
	}
	// Rows that have waited for their topic go before the newer rows of that topic.
	if retried, err := s.retryMissingTopics(ctx, rows); retried || err != nil {
		return true, err
	}
	if len(rows) > 0 && time.Since(s.usedAt) > maxIdle {
		return false, errIdle
	}
	return more, s.send(ctx, rows)
}

// maintain does the periodic work that is due. It prunes in steps, so that new rows do not wait for it.
func (s *session) maintain(ctx context.Context) (err error) {
	now := time.Now()
	if now.Sub(s.maintainedAt) >= maintenanceInterval {
		// A row whose list is lost must be found before it is pruned.
		if err := s.unmarkLostLists(ctx); err != nil {
			return err
		}
		if err := s.loadMissingTopics(ctx); err != nil {
			return err
		}
		s.maintainedAt = now
		s.pruning = true
	}
	if !s.pruning {
		return nil
	}
	reached := s.clock.reached(clockguard.Reading{Wall: now.UnixMilli(), At: now, Asleep: vfs.Asleep()})
	if s.pruning, err = s.tables.prune(ctx, reached.Add(-s.config.Keep), reached.Add(-s.config.KeepOnce)); err != nil {
		return fmt.Errorf("delete old rows: %w", err)
	}
	return nil
}
