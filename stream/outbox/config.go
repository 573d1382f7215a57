package outbox

import (
	"cmp"
	"errors"
	"fmt"
	"log/slog"
	"math"
	"regexp"
	"time"

	"github.com/runnelmq/runnel/internal/client"
	"github.com/runnelmq/runnel/stream"
)

// Dialect is the kind of database.
type Dialect int8

const (
	// SQLite is SQLite 3.38 or later. It is the default.
	SQLite Dialect = iota
	// Postgres is PostgreSQL.
	Postgres
)

// Config configures an outbox. The zero value is valid, and is for SQLite.
type Config struct {
	// Dialect is the kind of database.
	Dialect Dialect
	// Name names the relay and the tables: <Name>, <Name>_once, <Name>_relays and <Name>_lease; "": runnel_outbox. It has up to
	// 48 lower-case letters, digits and underscores, and does not start with a digit. Two outboxes that share an engine or a
	// cluster need different names, even in different databases or schemas. Under a new name, the relay produces all kept rows again.
	Name string
	// Poll is how often the relay looks for rows without a call of Notify; 0: 1 s.
	Poll time.Duration
	// Keep is how long a row stays in the table after it was sent; 0: 24 h. An engine that is restored from a backup of
	// at most this age loses no row.
	Keep time.Duration
	// KeepOnce is how long Once remembers a job, at least; 0: 7 times Keep. It must be at least Keep. The row of a job that is still open
	// or dead by then stays for another KeepOnce, if the relay's client can list the job: see Run. If the wall clock jumps ahead while Run
	// runs, Keep and KeepOnce ignore the jump for a day.
	KeepOnce time.Duration
	// Producer configures the relay's producer, such as its Partitioner and MaxMessageBytes. Leave Name and
	// TransactionalID empty: the relay uses the transactional id _runnel.outbox.<Name>. A TransactionTimeout of 0 means 10 s
	// here, since all jobs wait that long for a relay that has died in its transaction. On a cluster, a MaxInFlight of 0 means 1.
	Producer stream.ProducerConfig
	// Logger gets the errors after which Run retries, rows that cannot be produced, restores, and reads that a standby has answered.
	// Default: warnings and errors go to slog.Default.
	Logger *slog.Logger
	// Schema is the schema of PostgreSQL that has the tables; "": each statement uses the search_path of its connection. Set it if that
	// differs between connections. It has up to 63 letters, digits, underscores and hyphens, whose case counts, and must exist.
	Schema string
	// StatementTimeout limits each statement of Run and of a Ticket, with its wait for a connection; 0: 10 s. Add and Once are limited
	// only by their context.
	StatementTimeout time.Duration
	// Grace is how long an instance with an engine of its own may be away, as for a restart; 0: 1 minute. After that, the relay of
	// another instance sends again all kept rows that only the absent engine had. Only those rows wait meanwhile.
	//
	// Suppose that instance A has been the leader, and has sent rows to its own engine within Keep:
	//
	//   - If A restarts with its data directory, within Grace, A's rows are not sent again.
	//   - If A is removed, or stays down for longer than Grace, while another instance runs, A's rows are sent again, to the leader's
	//     engine.
	//   - If a deploy discards A's data directory, A's rows are sent again.
	//   - If A is the only instance, and B starts for the first time while A is down, A's rows are sent again without a wait for
	//     Grace, because B assumes that it replaces A.
	Grace time.Duration
}

const (
	defaultName = "runnel_outbox"
	defaultPoll = time.Second
	defaultKeep = 24 * time.Hour

	defaultStatementTimeout = 10 * time.Second
	defaultGrace            = time.Minute

	keepOnceFactor = 7

	// minMessageBytes leaves room for a list of maxRows rows.
	minMessageBytes = 32 << 10
)

// validName leaves room for the suffixes of the indexes in PostgreSQL's 63 bytes.
var validName = regexp.MustCompile(`^[a-z_][a-z0-9_]{0,47}$`)

// validSchema allows nothing that a statement would have to escape.
var validSchema = regexp.MustCompile(`^[\p{L}0-9_-]*$`)

func (c Config) withDefaults() Config {
	c.Name = cmp.Or(c.Name, defaultName)
	c.Poll = cmp.Or(c.Poll, defaultPoll)
	c.Keep = cmp.Or(c.Keep, defaultKeep)
	c.StatementTimeout = cmp.Or(c.StatementTimeout, defaultStatementTimeout)
	c.Grace = cmp.Or(c.Grace, defaultGrace)
	if c.KeepOnce == 0 {
		c.KeepOnce = math.MaxInt64
		if c.Keep < math.MaxInt64/keepOnceFactor {
			c.KeepOnce = keepOnceFactor * c.Keep
		}
	}
	c.Producer.TransactionalID = "_runnel.outbox." + c.Name
	c.Producer.FailWhenFull = true // a transaction that waited would hold up the queues of its other topics
	c.Producer.TransactionTimeout = cmp.Or(c.Producer.TransactionTimeout, client.OwnTransactionTimeout)
	c.Producer.MaxMessageBytes = cmp.Or(c.Producer.MaxMessageBytes, client.DefaultMaxMessageBytes)
	return c
}

// Validate reports all invalid settings at once. The error matches stream.ErrInvalidConfig.
func (c *Config) Validate() error {
	full := c.withDefaults()
	errs := []error{full.Producer.Validate()}
	wrong := func(bad bool, format string, args ...any) {
		if bad {
			errs = append(errs, fmt.Errorf("%w: %s", stream.ErrInvalidConfig, fmt.Sprintf(format, args...)))
		}
	}
	wrong(c.Dialect != SQLite && c.Dialect != Postgres, "Dialect is %d", c.Dialect)
	wrong(!validName.MatchString(full.Name),
		"Name, %q, is not up to 48 lower-case letters, digits and underscores, or starts with a digit", c.Name)
	wrong(!validSchema.MatchString(c.Schema) || len(c.Schema) > 63,
		"Schema, %q, is not up to 63 letters, digits, underscores and hyphens", c.Schema)
	wrong(c.Schema != "" && c.Dialect == SQLite, "Schema is set, but SQLite has none")
	wrong(c.StatementTimeout < 0, "StatementTimeout, %v, is negative", c.StatementTimeout)
	wrong(c.Grace < 0, "Grace, %v, is negative", c.Grace)
	wrong(c.Poll < 0, "Poll, %v, is negative", c.Poll)
	wrong(c.Keep < 0, "Keep, %v, is negative", c.Keep)
	wrong(c.Keep >= 0 && full.KeepOnce < full.Keep, "KeepOnce, %v, is less than Keep, %v", full.KeepOnce, full.Keep)
	wrong(c.Producer.TransactionalID != "", "Producer.TransactionalID is set, but the relay has its own")
	wrong(full.Producer.MaxMessageBytes < minMessageBytes,
		"Producer.MaxMessageBytes, %d, is less than %d", full.Producer.MaxMessageBytes, minMessageBytes)
	return errors.Join(errs...)
}
