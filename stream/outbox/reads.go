package outbox

import (
	"context"
	"database/sql"
	"errors"
	"fmt"
	"slices"
	"strings"
)

// Every read of this package goes through selectUpTo. A standby of PostgreSQL lags behind: it shows rows as pending that were sent,
// a lease with its former holder, and no row for a ticket whose transaction has committed.

// onPrimary wraps each query for PostgreSQL, so that it goes to the primary.
//
// A standby cannot lock rows, so proxies that send reads there keep a query with FOR UPDATE on the primary. That clause does not apply to
// the queries of a WITH, so the wrapped query locks nothing and needs no further right. A comment would serve only one proxy, and a
// transaction would cost two more round trips without holding Pgpool-II back.
//
// The wrapper also tells which kind of server has answered: a standby returns one row whose first column is true, and nothing else.
// PostgreSQL has the setting in_hot_standby from version 14 on. pg_is_in_recovery would need a right that some databases revoke. The
// format's arguments are a NULL for each column of the query, and the query.
const onPrimary = `WITH answer AS (
	SELECT true%s WHERE current_setting('in_hot_standby', true) = 'on'
	UNION ALL SELECT false, q.* FROM (%s) AS q WHERE current_setting('in_hot_standby', true) IS DISTINCT FROM 'on')
	SELECT * FROM answer FOR UPDATE`

const standbyRemedy = "connect to the primary, or make the proxy send SELECT ... FOR UPDATE there"

// errStandby is the error of a read that has not reached the primary.
var errStandby = errors.New("a standby of PostgreSQL has answered, and may lag behind; " + standbyRemedy)

// querier is a *sql.DB or a *sql.Tx.
type querier interface {
	QueryContext(ctx context.Context, query string, args ...any) (*sql.Rows, error)
}

// selection is a query whose rows become values of T.
type selection[T any] struct {
	query    string
	args     []any
	fields   func(*T) []any // returns the destinations of the columns
	size     func(*T) int   // nil: the rows do not count towards maxBytes
	isFramed bool           // the query is in onPrimary
}

// selectUpTo returns the rows of a query, up to the one whose size fills maxBytes. If only a standby answers, it returns errStandby.
func selectUpTo[T any](ctx context.Context, t tables, s selection[T]) ([]T, error) {
	s.query = t.expand(s.query)
	s.isFramed = t.dialect == Postgres && !t.acceptsStandby
	if s.isFramed {
		s.query = fmt.Sprintf(onPrimary, strings.Repeat(", NULL", len(s.fields(new(T)))), s.query)
	}
	return within(ctx, t.timeout, func(ctx context.Context) ([]T, error) {
		rows, err := s.run(ctx, t.db)
		if !errors.Is(err, errStandby) {
			return rows, err
		}
		// Some proxies overlook FOR UPDATE, but keep a transaction on the primary.
		t.warnOfStandby()
		tx, err := t.db.BeginTx(ctx, nil)
		if err != nil { // as behind a pooler that allows no transaction
			return nil, fmt.Errorf("%w; a transaction has failed too: %w", errStandby, err)
		}
		defer tx.Rollback()
		return s.run(ctx, tx)
	})
}

func (s selection[T]) run(ctx context.Context, db querier) (all []T, _ error) {
	result, err := db.QueryContext(ctx, s.query, s.args...)
	if err != nil {
		return nil, err
	}
	defer result.Close()
	for bytes := 0; bytes < maxBytes && result.Next(); {
		var value T
		fields := s.fields(&value)
		if s.isFramed && len(all) == 0 { // a standby returns only one row
			if err := checkServer(result, len(fields)); err != nil {
				return nil, err
			}
		}
		if s.isFramed {
			fields = append([]any{skipped{}}, fields...)
		}
		if err := result.Scan(fields...); err != nil {
			return nil, err
		}
		all = append(all, value)
		if s.size != nil {
			bytes += s.size(&value)
		}
	}
	return all, result.Err()
}

// checkServer returns errStandby if the current row is the one with which a standby answers onPrimary.
func checkServer(result *sql.Rows, queryColumns int) error {
	var isStandby bool
	fields := append([]any{&isStandby}, slices.Repeat([]any{skipped{}}, queryColumns)...)
	if err := result.Scan(fields...); err != nil {
		return err
	}
	if isStandby {
		return errStandby
	}
	return nil
}

// skipped is the destination of a column that is not wanted.
type skipped struct{}

func (skipped) Scan(any) error { return nil }

// selectAll returns the rows of a query. fields returns the destinations of its columns.
func selectAll[T any](ctx context.Context, t tables, fields func(*T) []any, query string, args ...any) ([]T, error) {
	return selectUpTo(ctx, t, selection[T]{query: query, args: args, fields: fields})
}

// selectOne is selectAll for a query with at most one row. Without one, the value is zero.
func selectOne[T any](ctx context.Context, t tables, fields func(*T) []any, query string, args ...any) (value T, found bool, _ error) {
	all, err := selectAll(ctx, t, fields, query, args...)
	if err != nil || len(all) == 0 {
		return value, false, err
	}
	return all[0], true, nil
}

// oneColumn is the argument fields for a query with one column.
func oneColumn[T any](value *T) []any { return []any{value} }
