package outbox

import (
	"context"
	"crypto/rand"
	"database/sql"
	"fmt"
	"log/slog"
	"slices"
	"sync"

	"github.com/runnelmq/runnel/internal/base/chans"
	"github.com/runnelmq/runnel/internal/base/usercode"
	"github.com/runnelmq/runnel/internal/client"
	"github.com/runnelmq/runnel/stream"
)

const (
	// insertColumns is the number of arguments for each record of an insert.
	insertColumns = 3
	// maxStatementRecords keeps a statement below SQLite's limit of 32766 arguments.
	maxStatementRecords = 10_000
	// recordsPerInsert is how many records Add puts into one statement. Some drivers take quadratic time to bind.
	recordsPerInsert = 100
)

var errNilTx = fmt.Errorf("outbox: %w: the transaction is nil", stream.ErrInvalidConfig)

// Outbox is a set of tables in one database. It is safe for concurrent use. In all its calls, a nil context counts
// as context.Background.
type Outbox struct {
	config  Config // with its defaults
	invalid error  // why the configuration cannot be used
	tables  tables
	scope   string
	signals *signals
}

// New returns the outbox in db, without touching the database. Create its tables with Schema. Only Run and the wait of a Ticket use db,
// so a process that does neither may pass nil. If c is invalid, the methods return the error of Config.Validate.
func New(db *sql.DB, c Config) *Outbox {
	box := &Outbox{config: c.withDefaults(), signals: newSignals()}
	if err := c.Validate(); err != nil {
		box.invalid = fmt.Errorf("outbox: %w", err)
	}
	box.tables = tables{db: db, dialect: c.Dialect, schema: c.Schema, name: box.config.Name, timeout: box.config.StatementTimeout}
	box.tables.warnOfStandby = sync.OnceFunc(func() {
		box.logger().Warn("outbox: a standby of PostgreSQL has answered a read; trying such reads again in a transaction",
			"remedy", standbyRemedy)
	})
	return box
}

func (o *Outbox) logger() *slog.Logger {
	return client.LoggerOrDefault(o.config.Logger).With("outbox", o.config.Name)
}

// Schema returns the statements that create the tables and their indexes, unless they exist. Execute them in one call,
// at each start or in a migration. It returns "" if the configuration is invalid.
//
// No statement contains a semicolon. For PostgreSQL there is only one, a DO block. If all tables exist, it takes no lock and needs
// no right. Instances may run it at once. If a table is missing and the role may not create it, the block fails, and changes nothing.
// Without Config.Schema, the tables go into the first schema of the search_path. A role that may not create any there uses those of
// a later schema.
func (o *Outbox) Schema() string {
	if o.invalid != nil {
		return ""
	}
	return o.tables.creation()
}

// Add inserts records in tx. The relay produces them, in this order, if tx commits. Add keeps none of their bytes. It
// ignores Acks and Sequence, and replaces a header runnel.outbox with the new row's token.
//
// Errors: stream.ErrInvalidTopic, stream.ErrInvalidRecord and stream.ErrRecordTooLarge, after which nothing is
// inserted. After an error of the database, roll tx back.
func (o *Outbox) Add(ctx context.Context, tx *sql.Tx, records ...stream.Record) error {
	args, err := o.insertArgs(records, rand.Text)
	if err != nil {
		return err
	}
	if tx == nil {
		return errNilTx
	}
	for chunk := range slices.Chunk(args, recordsPerInsert*insertColumns) {
		query := o.tables.insertRows(len(chunk) / insertColumns)
		if _, err := tx.ExecContext(usercode.OrBackground(ctx), query, chunk...); err != nil {
			return fmt.Errorf("outbox: insert into %s: %w", o.config.Name, err)
		}
	}
	return nil
}

// Statement returns the insert of Add, for a transaction that is not a *sql.Tx, such as one of pgx. The arguments belong to the caller.
// They contain the rows' tokens, so call Statement again for each execution. It has the errors of Add, and stream.ErrInvalidConfig for
// more than 10 000 records.
func (o *Outbox) Statement(records ...stream.Record) (query string, args []any, err error) {
	if len(records) > maxStatementRecords {
		return "", nil, fmt.Errorf("outbox: %w: a statement has room for %d records, not %d",
			stream.ErrInvalidConfig, maxStatementRecords, len(records))
	}
	if args, err = o.insertArgs(records, rand.Text); err != nil {
		return "", nil, err
	}
	return o.tables.insertRows(len(records)), args, nil
}

// insertArgs checks the records, and returns the token, topic and encoding of each.
func (o *Outbox) insertArgs(records []stream.Record, newToken func() string) ([]any, error) {
	if o.invalid != nil {
		return nil, o.invalid
	}
	args := make([]any, 0, insertColumns*len(records))
	for i, record := range records {
		token := newToken()
		if err := checkRecord(withToken(record, token), o.config.Producer.MaxMessageBytes); err != nil {
			return nil, fmt.Errorf("outbox: record %d: %w", i, err)
		}
		args = append(args, token, record.Topic, encodeRecord(record))
	}
	o.signals.announceRows()
	return args, nil
}

// Notify makes the relay of this Outbox look for rows at once, instead of at its next poll. Call it after the commit.
// It never blocks. While the relay stands by, the rows wait for the poll of the leader.
func (o *Outbox) Notify() {
	wakeups.Add(1)
	chans.Signal(o.signals.notified)
}
