package outbox

import (
	"context"
	"crypto/rand"
	"database/sql"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/runnelmq/runnel/internal/base/hidden"
	"github.com/runnelmq/runnel/internal/base/usercode"
	"github.com/runnelmq/runnel/internal/internals"
	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/job"
)

var (
	// ErrOtherEngine: the row was sent, but the engine of the ticket's queue does not have it. Another instance holds the lease and has
	// an engine of its own, where the job runs. Or this engine has been restored, and the relay has yet to send the row again.
	ErrOtherEngine = errors.New("outbox: the row has gone to the engine of another instance")
	// ErrRowFailed: the relay cannot produce the row, which stays in the table with its error.
	ErrRowFailed = errors.New("outbox: the row cannot be produced")
)

// markBackoff gives the pauses between the polls of a row that another process sends.
var markBackoff = kafka.Backoff{First: 10 * time.Millisecond, Longest: 250 * time.Millisecond}

// Ticket names a job that was added to an outbox. To use it after a restart, store it, for example as JSON, and set Outbox and Queue
// again. Call its methods only after the transaction has committed.
type Ticket struct {
	Row       int64  // the column id
	Token     string // the column token
	ID        string // of the job
	UnixMilli int64  // the timestamp of its record
	Replaces  bool   // it has stream.Replace

	Outbox *Outbox    `json:"-"`
	Queue  *job.Queue `json:"-"`
}

// Enqueue is job.Kind.Enqueue in a transaction: the job exists if and only if tx commits. A job without stream.JobID gets the token of
// its row as its id, except in a share group. To enqueue a job without such an id, use Add.
//
// Errors: those of job.Kind.Record and of Add; stream.ErrUnsupported in a share group, for a header such as stream.JobID. Enqueue also
// needs the right to select the column id.
func Enqueue[A any](
	ctx context.Context, box *Outbox, tx *sql.Tx, q *job.Queue, kind job.Kind[A], args A, headers ...stream.Header,
) (Ticket, error) {
	query, values, t, err := EnqueueStatement(box, q, kind, args, headers...)
	if err != nil {
		return Ticket{}, err
	}
	if tx == nil {
		return Ticket{}, errNilTx
	}
	if err := tx.QueryRowContext(usercode.OrBackground(ctx), query, values...).Scan(&t.Row); err != nil {
		return Ticket{}, fmt.Errorf("outbox: insert into %s: %w", box.config.Name, err)
	}
	return t, nil
}

// EnqueueStatement returns the insert of Enqueue, for a transaction that is not a *sql.Tx. The statement returns one row with one column,
// which the caller scans into the ticket's Row. Call EnqueueStatement again for each execution.
func EnqueueStatement[A any](
	box *Outbox, q *job.Queue, kind job.Kind[A], args A, headers ...stream.Header,
) (query string, values []any, _ Ticket, _ error) {
	if box == nil || q == nil {
		return "", nil, Ticket{}, fmt.Errorf("outbox: %w: the outbox or the queue is nil", stream.ErrInvalidConfig)
	}
	record, err := kind.Record(q, args, headers...)
	if err != nil {
		return "", nil, Ticket{}, err
	}
	if err := hidden.Of(q).CheckTopic(q, kind.Name, record.Topic); err != nil {
		return "", nil, Ticket{}, err
	}

	t := Ticket{
		Token: rand.Text(), ID: headerOf(record, stream.HeaderJobID), UnixMilli: time.Now().UnixMilli(),
		Replaces: headerOf(record, stream.HeaderReplace) != "", Outbox: box, Queue: q,
	}
	record.Timestamp = time.UnixMilli(t.UnixMilli) // the history knows a job by it when its record has left the log
	if _, err := internals.BackendOfJobs(q.Jobs()); err != nil {
		// A relay in another process does not know that the queue is a share group.
		if i := slices.IndexFunc(record.Headers, kafka.IsJobOption); i >= 0 {
			return "", nil, Ticket{}, kafka.JobOptionUnsupported(record.Headers[i])
		}
	} else if t.ID == "" {
		t.ID = t.Token
		record.Headers = append(record.Headers, stream.JobID(t.ID))
	}
	if values, err = box.insertArgs([]stream.Record{record}, func() string { return t.Token }); err != nil {
		return "", nil, Ticket{}, err
	}
	return box.tables.insertRows(1) + " RETURNING id", values, t, nil
}

// Wait waits until the relay has sent the row, and then waits for the job as job.Ticket.Wait does. Errors: those of Ticket.Job and of
// job.Ticket.Wait.
func (t Ticket) Wait(ctx context.Context) error {
	_, err := Result[struct{}](ctx, t)
	return err
}

// Result waits until the relay has sent the row, and then returns the job's result as job.Result does. Errors: those of Ticket.Job and of
// job.Result.
func Result[R any](ctx context.Context, t Ticket) (R, error) {
	found, err := t.Job(ctx)
	if err != nil {
		var zero R
		return zero, err
	}
	return job.Result[R](ctx, found)
}

// Job waits until the row is sent, and returns the ticket of its job. The ticket never names an earlier job of the same id, unless the
// row was a duplicate of that job. Job calls Notify. While the relay is in another process, Job polls the row up to 100 times a second at
// first, and later 4 times a second.
//
// Errors: ErrOtherEngine; ErrRowFailed; stream.ErrUnknownJob if the transaction has not committed, or the job has left the history;
// stream.ErrUnsupported in a share group; stream.ErrInvalidConfig; those of the database; ctx's. If only a standby of
// PostgreSQL answers, the row of a ticket that is less than an hour old gets Config.StatementTimeout to arrive there.
func (t Ticket) Job(ctx context.Context) (job.Ticket, error) {
	ctx = usercode.OrBackground(ctx)
	if err := t.check(); err != nil {
		return job.Ticket{}, err
	}
	state, isKept, err := t.awaitMark(ctx)
	if err != nil {
		return job.Ticket{}, err
	}
	if own, _, err := t.findOwn(ctx); err != nil || own != nil {
		return t.ticketOf(own), err
	}
	if !isKept {
		return job.Ticket{}, fmt.Errorf("%w: outbox %s has no row %d with this token; it is not committed, or older than Keep",
			stream.ErrUnknownJob, t.Outbox.config.Name, t.Row)
	}
	listedAt, isHere, err := findList(ctx, hidden.Of(t.Queue).Client, t.Outbox.config.Name, state.position)
	if err != nil {
		return job.Ticket{}, fmt.Errorf("outbox: read topic %s: %w", listTopic, err)
	}
	if !isHere {
		return job.Ticket{}, fmt.Errorf("%w: row %d of %s", ErrOtherEngine, t.Row, t.Outbox.config.Name)
	}
	sent := sendTime{earliest: time.UnixMilli(t.UnixMilli), latest: time.UnixMilli(state.sentAt)}
	// A move to a cluster stamps each list with its own time, which says nothing about the send.
	if listedAt.After(sent.earliest) && !listedAt.After(sent.latest) {
		sent.earliest = listedAt
	}
	return t.findWithoutToken(ctx, sent)
}

func (t Ticket) check() error {
	if t.Outbox == nil || t.Queue == nil || t.Outbox.tables.db == nil || t.Row == 0 {
		return fmt.Errorf("outbox: %w: the ticket needs its Row, a Queue, and an Outbox with a database", stream.ErrInvalidConfig)
	}
	if t.Outbox.invalid != nil {
		return t.Outbox.invalid
	}
	if _, err := internals.BackendOfJobs(t.Queue.Jobs()); err != nil {
		return err
	}
	if t.ID == "" {
		return fmt.Errorf("outbox: %w: the ticket has no ID", stream.ErrInvalidConfig)
	}
	return nil
}

// awaitMark returns when the row is marked, or is not in the table.
func (t Ticket) awaitMark(ctx context.Context) (_ rowState, isKept bool, _ error) {
	box := t.Outbox
	box.Notify()
	began := time.Now()
	for pause := markBackoff.First; ; pause = markBackoff.Next(pause) {
		marked := box.signals.nextMarks()
		state, isKept, err := box.tables.stateOf(ctx, t.Row, t.Token)
		if errors.Is(err, errStandby) {
			state, isKept, err = t.stateOnStandby(ctx, began)
		}
		switch {
		case ctx.Err() != nil:
			return state, false, ctx.Err()
		case err != nil:
			return state, false, fmt.Errorf("outbox: read %s: %w", box.config.Name, err)
		case !isKept || state.session != 0:
			return state, isKept, nil
		case state.failure != "":
			return state, true, fmt.Errorf("%w: row %d of %s: %s", ErrRowFailed, t.Row, box.config.Name, state.failure)
		}
		sleep(ctx, pause, marked)
	}
}

// longestTransaction is the age from which a ticket's row counts as committed long ago, or never.
const longestTransaction = time.Hour

// stateOnStandby is stateOf for a ticket that cannot reach the primary. A row without a mark may have been sent since, so the engine is
// asked for the job. The row of a new ticket may not have reached the standby yet. If it is missing, it counts as pending until
// Config.StatementTimeout after began, the start of the wait.
func (t Ticket) stateOnStandby(ctx context.Context, began time.Time) (_ rowState, isKept bool, _ error) {
	standby := t.Outbox.tables
	standby.acceptsStandby = true
	state, isKept, err := standby.stateOf(ctx, t.Row, t.Token)
	if err != nil || state.session != 0 {
		return state, isKept, err
	}
	if own, _, err := t.findOwn(ctx); err != nil || own != nil { // the engine has the job, so the row no longer matters
		return rowState{}, false, err
	}
	isOld := time.Since(time.UnixMilli(t.UnixMilli)) > longestTransaction
	switch {
	case isKept || isOld:
		return state, isKept, nil
	case time.Since(began) < standby.timeout:
		return rowState{}, true, nil
	}
	return state, false, fmt.Errorf("%w: row %d is missing, but %w", stream.ErrUnknownJob, t.Row, errStandby)
}
