package outbox

import (
	"context"
	"strings"
)

// This file has the statements with which the relay gets past the rows of full topics.

// rowFilter is a further condition on pending rows. The zero value lets all pass.
type rowFilter struct {
	condition string // it begins with AND
	args      []any
}

func ofTopic(topic string) rowFilter { return rowFilter{" AND topic = ?", []any{topic}} }

// exceptTopics takes the names of topics that exist, which have neither commas nor quotes. They are passed as in mark.
func (t tables) exceptTopics(topics []string) rowFilter {
	condition := ` AND topic NOT IN (SELECT value FROM json_each('["' || replace(?, ',', '","') || '"]'))`
	if t.dialect == Postgres {
		condition = ` AND topic <> ALL ((SELECT string_to_array(?, ','))::text[])`
	}
	return rowFilter{condition, []any{strings.Join(topics, ",")}}
}

// between narrows a filter to the ids from first to last.
func (f rowFilter) between(first, last int64) rowFilter {
	return rowFilter{" AND id >= ? AND id <= ?" + f.condition, append([]any{first, last}, f.args...)}
}

// newestRow returns the id and the token of the row with the highest id. They are zero if the table is empty.
func (t tables) newestRow(ctx context.Context) (row, error) {
	fields := func(r *row) []any { return []any{&r.id, &r.token} }
	newest, _, err := selectOne(ctx, t, fields, `SELECT id, token FROM {rows} ORDER BY id DESC LIMIT 1`)
	return newest, err
}

// firstPending returns the lowest id of a pending row, from an id on.
func (t tables) firstPending(ctx context.Context, from int64) (id int64, found bool, _ error) {
	const query = `SELECT id FROM {rows} WHERE session IS NULL AND error IS NULL AND id >= ? ORDER BY id LIMIT 1`
	return selectOne(ctx, t, oneColumn[int64], query, from)
}

// openWriters names the open transactions that may have taken an id below that of a committed row. SQLite has none. PostgreSQL locks the
// table before it takes an id. A prepared transaction has lost its name, and is "".
func (t tables) openWriters(ctx context.Context) ([]string, error) {
	if t.dialect != Postgres {
		return nil, nil
	}
	const query = `SELECT CASE WHEN pid IS NULL THEN '' ELSE virtualtransaction END FROM pg_locks
		WHERE relation = to_regclass(CAST(? AS TEXT)) AND mode = 'RowExclusiveLock'
		AND database = (SELECT oid FROM pg_database WHERE datname = current_database())`
	return selectAll(ctx, t, oneColumn[string], query, t.quoted(""))
}
