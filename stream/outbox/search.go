package outbox

import (
	"context"
	"iter"
	"strings"

	"github.com/runnelmq/runnel/internal/client"
	"github.com/runnelmq/runnel/stream"
)

// rowsPerSearch is how many records a search has in memory.
const rowsPerSearch = 32

// findUnsent yields the failed and pending rows whose job id begins with text, or whose key is text. It is a client.RowFinder. The column
// record contains the id and the key verbatim, so the database can select the rows that may match.
func (t tables) findUnsent(ctx context.Context, text string) iter.Seq2[client.UnsentRow, error] {
	return func(yield func(client.UnsentRow, error) bool) {
		for _, which := range []string{"error IS NOT NULL", "session IS NULL AND error IS NULL"} { // each has an index
			for after, isLast := int64(-1), false; !isLast; {
				rows, err := t.readContaining(ctx, which, text, after)
				if err != nil {
					yield(client.UnsentRow{}, err)
					return
				}
				for _, r := range rows {
					if found, ok := r.match(text); ok && !yield(found, nil) {
						return
					}
					after = r.id
				}
				isLast = len(rows) < rowsPerSearch
			}
		}
	}
}

// readContaining returns the next rows that meet a condition, and whose column record has a text.
func (t tables) readContaining(ctx context.Context, condition, text string, after int64) ([]failure, error) {
	contains := "instr(record, ?) > 0"
	if t.dialect == Postgres {
		contains = "position(CAST(? AS bytea) IN record) > 0"
	}
	query := `SELECT id, topic, record, coalesce(error, '') FROM {rows} WHERE ` + condition + ` AND id > ? AND ` + contains +
		` ORDER BY id LIMIT (SELECT CAST(? AS INTEGER))`
	fields := func(f *failure) []any { return []any{&f.id, &f.topic, &f.record, &f.reason} }
	return selectAll(ctx, t, fields, query, after, []byte(text), rowsPerSearch)
}

// match returns the row if its id begins with the text, or if that is its key.
func (f *failure) match(text string) (_ client.UnsentRow, ok bool) {
	r, err := decodeRecord(f.record)
	ok = err == nil && (strings.HasPrefix(headerOf(r, stream.HeaderJobID), text) || string(r.Key) == text)
	return client.UnsentRow{ID: f.id, Topic: f.topic, Key: r.Key, Value: r.Value, Headers: r.Headers, Failure: f.reason}, ok
}
