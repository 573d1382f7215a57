package outbox

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"slices"
	"time"

	"github.com/runnelmq/runnel/internal/backend"
	"github.com/runnelmq/runnel/internal/base/chans"
	"github.com/runnelmq/runnel/internal/base/usercode"
	"github.com/runnelmq/runnel/internal/client"
	"github.com/runnelmq/runnel/internal/internals"
	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/stream"
)

const (
	closeTimeout = 5 * time.Second
	// listTimeout is how long a read of the lists may go without a record, before it counts as a failure.
	listTimeout = 30 * time.Second
)

// fatal are the errors that end Run, because a new session would not cure them or would fence another relay.
var fatal = []error{
	stream.ErrFenced, stream.ErrClosed, stream.ErrReadOnly, stream.ErrInvalidConfig, stream.ErrUnsupported,
}

// errRestart ends a session that has not failed, but has to be replaced.
var errRestart = errors.New("the relay needs a new session")

func isAny(err error, kinds []error) bool {
	return slices.ContainsFunc(kinds, func(kind error) bool { return errors.Is(err, kind) })
}

// Run is the relay. It produces the committed rows until ctx ends, and returns ctx's error. It also deletes the rows
// and the jobs of Once that are no longer kept. It creates the topic _runnel_outbox, but not those of the records. It reports to
// the client's Metrics.Outboxes.
//
// Before it deletes rows of Once, Run lists the open and dead jobs of their queues, at most 24 times in a KeepOnce. It cannot see those
// of a share group on Kafka, of another instance's engine, or of a queue that it has no right to ask.
//
// On a cluster, Run sends rows with a header such as stream.JobID or stream.NotBefore, even if this process never opens their queue. A
// share group would ignore these, so such a row fails with cluster.Options.ShareGroups, or if the client has opened a share group with
// the row's topic.
//
// Every instance may call Run. A lease in the database chooses the one that sends, and the others stand by. One of them takes over
// within 2 s after the leader has returned, and about 10 s after it has died. A relay that starts with the leader's engine takes
// the lease at once, so a restart does not wait. Rows that another living engine has are not sent again; see Config.Grace.
//
// The lease needs the tables <Name>_relays and <Name>_lease, with the rights SELECT, INSERT, UPDATE and DELETE. If Run starts, and can use
// the table of rows but not those two, it returns stream.ErrInvalidConfig. Execute Schema as a role that may create tables, which keeps
// the rows. Add and Once work meanwhile, and the next Run sends the rows.
//
// Run logs the errors of the database and of storage, and tries again after a pause that grows from 0.1 s to 10 s. It returns
// stream.ErrFenced if the relay of another database has sent rows under the same Config.Name, as soon as this relay has rows to send. Its
// other errors are stream.ErrClosed, stream.ErrReadOnly, stream.ErrInvalidConfig and stream.ErrUnsupported.
//
// In the virtual time of testing/synctest, an idle relay looks less and less often, until the process calls Add, Statement or Notify.
// Call Notify there after you have changed rows with SQL of your own.
//
// Behind a slow link, the relay sends fewer rows at a time. A single row must cross the link within Producer.TransactionTimeout
// (10 s), which at 128 kbit/s is less than 160 kB. A larger row holds up the later ones until you raise that setting, and the relay
// logs which row it is.
//
// # Behind a proxy
//
// Run reads only from the primary of PostgreSQL. The outbox ends each read with a FOR UPDATE that locks no row, and Pgpool-II sends
// such statements to the primary. Other proxies may ignore the FOR UPDATE. When a standby answers a read, the outbox repeats the read
// inside a transaction, and logs a warning the first time. If the proxy sends the transaction to a standby too, you have to act:
// connect to the primary directly, or make the proxy send SELECT ... FOR UPDATE there. Until you do:
//
//   - The relay sends nothing and logs the cause, and the alert RunnelOutboxFailing fires.
//   - Waiting for a ticket still returns the job's result. If the ticket is less than an hour old and the standby lacks its row, the
//     call waits up to StatementTimeout (10 s) for the row. It then returns ErrUnknownJob, with a message that names the standby as
//     the cause.
//
// The outbox recognizes a standby from PostgreSQL 14 on. It cannot tell a subscriber of logical replication from a primary.
func (o *Outbox) Run(ctx context.Context, client stream.Client) error {
	ctx = usercode.OrBackground(ctx)
	if o.invalid != nil {
		return o.invalid
	}
	if o.tables.db == nil || usercode.IsNil(client) {
		return fmt.Errorf("outbox: %w: Run needs a database and a client", stream.ErrInvalidConfig)
	}
	r := o.newRelay(client)
	wakeups.Add(1)
	defer wakeups.Add(1)
	err := r.run(ctx)
	r.leave(ctx)

	// The error stays in the metrics, since the program may not look at it.
	r.status.Leader = false
	r.status.Err = err
	r.report()
	if ctx.Err() != nil {
		r.reports.Delete(r.config.Name, r.membership.self.relay)
	}
	return err
}

// relay is a call of Run. Only its goroutine uses it.
type relay struct {
	config  Config
	tables  tables
	signals *signals
	client  stream.Client
	logger  *slog.Logger
	reports *internals.OutboxReports

	status     stream.OutboxMetrics
	backlog    backlog
	membership membership
	held       *holdings // as far as this relay knows
	clock      pruneClock
	quiet      quiet

	missingTopics map[string]bool // those for which rows wait, while a session runs

	rowLimit int // of the next round
	txnSize  *client.TxnSize
	backoff  time.Duration // after the last failure; 0 after a success
	retireAt time.Time     // no lists are deleted before then

	isStarting       bool // it has not yet decided whether the lease is its own
	isInDoubt        bool // the engine may have a list of the last session that held lacks
	hasCheckedSync   bool
	hasUpgradedTopic bool
}

// randomID returns the id of a relay or a session.
func randomID() int64 { return 1 + rand.Int64N(sessionLimit-1) }

func (o *Outbox) newRelay(client stream.Client) *relay {
	reports := internals.OutboxReportsOf(client)
	self := member{relay: randomID()}
	config := o.config
	if _, isEmbedded := internals.BackendOf(client).(backend.Local); isEmbedded {
		self.embedded = reports.ClientID()
	} else if config.Producer.MaxInFlight == 0 {
		// If the link slows down, the transaction times out, and its batches in flight would hold up the next one.
		config.Producer.MaxInFlight = 1
	}
	return &relay{
		config: config, tables: o.tables, signals: o.signals, client: client, reports: reports,
		logger:     o.logger(),
		membership: membership{self: self, grace: o.config.Grace},
		held:       newHoldings(o.config.Name, -1), rowLimit: maxRows, isStarting: true,
		txnSize: internals.TxnSizeFor(client, o.config.Producer.TransactionTimeout),
	}
}

func (r *relay) run(ctx context.Context) error {
	r.report()
	for {
		err := r.serve(ctx)
		switch {
		case ctx.Err() != nil:
			return ctx.Err()
		case errors.Is(err, errRestart), errors.Is(err, errLeaseLost):
			continue
		case isAny(err, fatal):
			return fmt.Errorf("outbox %s: %w", r.config.Name, err)
		}
		r.logger.Warn("outbox: cannot relay rows; trying again", "error", kafka.Printable(err.Error()))
		r.status.Err = err
		r.report()
		if errors.Is(err, errSilent) || errors.Is(err, stream.ErrTxnAborted) { // the round may be too large for a slow link
			r.rowLimit = max(r.rowLimit/2, 1)
		}
		r.backOff(ctx)
		if ctx.Err() != nil {
			return ctx.Err()
		}
	}
}

// serve waits for the lease, and then runs one session.
func (r *relay) serve(ctx context.Context) (err error) {
	if err := r.checkSync(ctx); err != nil {
		return err
	}
	if err := r.checkLease(ctx); err != nil {
		return err
	}
	// The rows may have ids and due times, even if this process never opens their queue.
	if err := internals.PreferKeeper(ctx, r.client, ""); err != nil {
		return err
	}
	if r.membership.self.engine, err = r.ensureListTopic(ctx); err != nil {
		return err
	}
	if err := r.awaitLease(ctx); err != nil {
		return err
	}
	r.status.Leader = true
	s := &session{relay: r, id: randomID()}
	err = s.run(ctx)
	if errors.Is(err, stream.ErrFenced) {
		return s.handleFencing(ctx, err)
	}
	return err
}

// checkSync warns once if the database can lose commits.
func (r *relay) checkSync(ctx context.Context) error {
	if r.hasCheckedSync {
		return nil
	}
	setting, err := r.tables.weakSync(ctx)
	if err != nil {
		return fmt.Errorf("read the settings of the database: %w", err)
	}
	if setting != "" {
		r.logger.Warn("outbox: the database does not sync each commit, so after a power cut a job can exist without its change; "+
			"use synchronous=FULL in SQLite, and synchronous_commit=on in PostgreSQL", "setting", setting)
	}
	r.hasCheckedSync = true
	return nil
}

// backOff pauses after a failure. The claim and the figures stay fresh meanwhile, in case only the engine has failed.
func (r *relay) backOff(ctx context.Context) {
	r.backoff = kafka.StorageBackoff.Next(r.backoff)
	if r.backoff > beatInterval { // so another relay looks before this one is back
		r.resign(ctx)
	}
	for end := time.Now().Add(r.backoff); time.Now().Before(end) && chans.Sleep(ctx, min(time.Until(end), beatInterval)); {
		// The next session meets these errors again, and logs them.
		if r.membership.self.engine != "" { // an engine that does not answer is away, and its claim has to run out
			_ = r.keepAlive(ctx)
		}
		_ = r.countRows(ctx)
		r.report()
	}
}

// loadLists reads what the engine has.
func (r *relay) loadLists(ctx context.Context) error {
	end, err := endOfLists(ctx, r.client)
	held := newHoldings(r.config.Name, end)
	if err == nil {
		read := internals.CatchUp{Patience: listTimeout}
		read.Watch = func(p client.CatchUpProgress) error { return r.outlastWait(ctx, p.Idle) }
		read.Visit = func(records []stream.Record) error {
			for _, record := range records {
				if err := held.read(record); err != nil {
					r.logger.Warn("outbox: ignoring a record that is not a list; rows may be produced again",
						"topic", listTopic, "offset", record.Offset, "error", kafka.Printable(err.Error()))
				}
			}
			return nil
		}
		err = readLists(ctx, r.client, 0, end, read)
	}
	if err != nil {
		return fmt.Errorf("read topic %s: %w", listTopic, err)
	}
	r.held = held
	return nil
}

// outlastWait keeps the claim and the figures fresh while the relay waits for lists.
func (r *relay) outlastWait(ctx context.Context, waited time.Duration) error {
	if waited >= beatInterval {
		if err := r.countRows(ctx); err != nil {
			return err
		}
		r.report()
	}
	return r.keepAlive(ctx)
}

// inSteps repeats a statement that changes up to rowsPerChange rows, until no row is left. It returns their number.
func (r *relay) inSteps(ctx context.Context, step func() (int64, error)) (total int64, _ error) {
	for {
		changed, err := step()
		total += changed
		if err != nil || changed == 0 {
			return total, err
		}
		if err := r.keepAlive(ctx); err != nil {
			return total, err
		}
	}
}

// cleanupContext is for calls that must be made although ctx has ended.
func cleanupContext(ctx context.Context) (context.Context, context.CancelFunc) {
	return context.WithTimeout(context.WithoutCancel(ctx), closeTimeout)
}
