package outbox

import (
	"context"
	"database/sql"
	"errors"
	"fmt"
	"strconv"
	"strings"
	"time"
)

// driverTimeout is how long a driver gets to end a statement whose context has ended.
const driverTimeout = time.Second

// errSilent is the error of a statement that has exceeded Config.StatementTimeout.
var errSilent = errors.New("the database has not answered")

// tables runs the SQL of one outbox. tables.go has the statements for rows, and lease_tables.go those for the lease.
type tables struct {
	db      *sql.DB
	dialect Dialect
	schema  string // "": that of the connection
	name    string
	timeout time.Duration

	warnOfStandby  func() // logs at its first call
	acceptsStandby bool   // reads go wherever the connection takes them
}

// quoted returns the name of the table with this suffix, for a statement.
func (t tables) quoted(suffix string) string {
	name := `"` + t.name + suffix + `"`
	if t.schema == "" {
		return name
	}
	return `"` + t.schema + `".` + name
}

// expand fills in the names of the tables, and numbers the placeholders for PostgreSQL.
func (t tables) expand(query string) string {
	query = strings.ReplaceAll(query, "{rows}", t.quoted(""))
	query = strings.ReplaceAll(query, "{once}", t.quoted("_once"))
	query = strings.ReplaceAll(query, "{relays}", t.quoted("_relays"))
	query = strings.ReplaceAll(query, "{lease}", t.quoted("_lease"))
	if t.dialect != Postgres {
		return query
	}
	var numbered strings.Builder
	for i, part := range strings.Split(query, "?") {
		if i > 0 {
			numbered.WriteString("$" + strconv.Itoa(i))
		}
		numbered.WriteString(part)
	}
	return numbered.String()
}

// within gives a call of the database a deadline. Some drivers keep reading a silent connection after their context has ended, so within
// abandons such a call after driverTimeout. call must therefore change no variable of its caller.
func within[T any](ctx context.Context, timeout time.Duration, call func(context.Context) (T, error)) (T, error) {
	type outcome struct {
		value T
		err   error
	}
	limited, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	done := make(chan outcome, 1)
	go func() {
		value, err := call(limited)
		done <- outcome{value, err}
	}()

	var o outcome
	select {
	case o = <-done:
	case <-limited.Done():
		select {
		case o = <-done:
		case <-time.After(driverTimeout):
			o.err = limited.Err()
		}
	}
	if o.err != nil && limited.Err() != nil && ctx.Err() == nil {
		o.err = fmt.Errorf("%w within %v", errSilent, timeout)
	}
	return o.value, o.err
}

func rowsAffected(result sql.Result, err error) (int64, error) {
	if err != nil {
		return 0, err
	}
	return result.RowsAffected()
}

// exec executes a statement in a transaction of its own, and returns the number of rows that it has changed.
func (t tables) exec(ctx context.Context, query string, args ...any) (int64, error) {
	return within(ctx, t.timeout, func(ctx context.Context) (int64, error) {
		return rowsAffected(t.db.ExecContext(ctx, t.expand(query), args...))
	})
}
