package outbox

import (
	"context"
	"database/sql"
	"fmt"
	"strconv"
	"strings"
	"time"

	"github.com/runnelmq/runnel/internal/base/hidden"
	"github.com/runnelmq/runnel/internal/base/usercode"
	"github.com/runnelmq/runnel/internal/queue/identity"
	"github.com/runnelmq/runnel/stream"
)

// Once records in tx that the job of d makes its change, and reports whether this is the first time. If it is not, an earlier transaction
// with the change has committed, and the handler should return without it. If such a transaction is still open, Once waits for its
// outcome.
//
// A job has one change in each queue, in each round of job.Job.Continue, and in each step of job.Try. A goroutine that a step starts
// belongs to the step if it passes the step's context. The change is remembered for Config.KeepOnce, and beyond that while the job is
// open or dead.
//
// Once identifies a job by its topic and the token of its row, so a row that is produced again is the same job. So is a next job, a
// child, a tick or a processor's job that is enqueued again after a restore; see stream.Delivery.Token. Any other job is identified by its
// topic, partition and timestamp, and by the offset that it had before any move.
//
// The token is in the header runnel.outbox. If you produce a copy of a job to the same topic as a new job, remove that header; Add,
// Finish, Save and job.Kind.Record do that by themselves. A job that a handler enqueues with Enqueue is a new job in each attempt. A job
// keeps its identity after a move to a cluster, except in a Delivery that you make from a consumer's record.
func (o *Outbox) Once(ctx context.Context, tx *sql.Tx, d *stream.Delivery) (first bool, err error) {
	ctx = usercode.OrBackground(ctx)
	query, args, err := o.onceStatement(ctx, d)
	if err != nil {
		return false, err
	}
	if tx == nil {
		return false, errNilTx
	}
	inserted, err := rowsAffected(tx.ExecContext(ctx, query, args...))
	if err != nil {
		return false, fmt.Errorf("outbox: insert into %s_once: %w", o.config.Name, err)
	}
	return inserted == 1, nil
}

// OnceStatement returns the insert of Once, for a transaction that is not a *sql.Tx. The statement affects one row the
// first time, and none after that. For the change of a step, call it on the goroutine of the step's function.
func (o *Outbox) OnceStatement(d *stream.Delivery) (query string, args []any, err error) {
	return o.onceStatement(context.Background(), d)
}

func (o *Outbox) onceStatement(ctx context.Context, d *stream.Delivery) (query string, args []any, err error) {
	if o.invalid != nil {
		return "", nil, o.invalid
	}
	if d == nil {
		return "", nil, fmt.Errorf("outbox: %w: the delivery is nil", stream.ErrInvalidRecord)
	}
	inside := hidden.Of(d)
	step := ""
	if inside.Steps != nil {
		step = inside.Steps.Current(ctx)
	}
	// The job is identified by the fields of its delivery, which the caller may have made from a consumer's record.
	record := inside.Identity(d)
	short := fmt.Sprintf("%+q %s", o.scope, record.Name())
	return o.tables.insertOnce(), []any{onceKey(inside.Queue(), step, short), time.Now().UnixMilli(), short}, nil
}

// Scope returns the same outbox with a memory of its own for Once. Use it for a second transaction in one handler or step, and for
// each consumer group that makes deliveries from the same records.
func (o *Outbox) Scope(name string) *Outbox {
	scoped := *o
	scoped.scope = name
	return &scoped
}

// The key of a change is its queue and its step, followed by its short key: the scope and the job. Tables also have rows with only a
// short key, which stand for the job in all queues and steps.

// oncePrefix keeps the keys apart from the short keys in the index. Otherwise PostgreSQL would fail serializable transactions that insert
// into the page in which each other has looked for a short key.
const oncePrefix = "in "

func onceKey(queue, step, short string) string {
	if step != "" {
		step = identity.Digest(step) // the name may be too long for an index
	}
	return fmt.Sprintf("%s%+q %q %s", oncePrefix, queue, step, short)
}

// onceJob is the job that a key names.
type onceJob struct {
	queue      string // "": the delivery was made from a consumer's record, or the key is short
	inAnyQueue bool   // the key is short
	record     identity.Record
}

// parseOnceKey reads a key or a short key. It leaves the record's offset out.
func parseOnceKey(key string) (j onceJob, ok bool) {
	rest, isLong := strings.CutPrefix(key, oncePrefix)
	j.inAnyQueue = !isLong
	if isLong {
		j.queue, rest = cutQuoted(rest)
		_, rest = cutQuoted(rest) // the step
	}
	_, rest = cutQuoted(rest) // the scope

	r := &j.record
	if fields := strings.Fields(rest); len(fields) == 2 {
		r.Topic = fields[0]
		r.Row = fields[1]
		return j, true
	}
	_, err := fmt.Sscanf(rest, "%s %d %d %d", &r.Topic, &r.Partition, new(int64), &r.Timestamp)
	return j, err == nil
}

// cutQuoted splits a quoted string and a space off a text. Both results are empty if the text begins otherwise.
func cutQuoted(text string) (value, rest string) {
	quoted, err := strconv.QuotedPrefix(text)
	if err != nil {
		return "", ""
	}
	value, _ = strconv.Unquote(quoted) // QuotedPrefix has checked it
	return value, strings.TrimPrefix(text[len(quoted):], " ")
}
