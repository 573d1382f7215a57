package outbox

import (
	"context"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"
)

// This file has the statements for rows. A row is pending while it has neither a session nor an error, and marked once it has a
// session.

const (
	// rowsPerChange limits an update or delete of many rows, because SQLite's other writers wait for it.
	rowsPerChange = 1000
	// maxCounted limits the time that it takes to count rows.
	maxCounted = 1_000_000
)

// row is a pending row.
type row struct {
	id     int64
	token  string
	topic  string
	size   int    // of the column record
	record []byte // nil if the size is above the limit
}

// failure is a row that cannot be produced, with the text for its column error.
type failure struct {
	row
	reason string
}

func (t tables) insertRows(count int) string {
	if count == 0 {
		return "SELECT 1"
	}
	return t.expand(`INSERT INTO {rows} (token, topic, record) VALUES (?, ?, ?)` + strings.Repeat(", (?, ?, ?)", count-1))
}

// insertOnce takes a key, a time and the short key; see onceKey.
func (t tables) insertOnce() string {
	return t.expand(`INSERT INTO {once} (job, handled_at) SELECT CAST(? AS TEXT), CAST(? AS BIGINT)
		WHERE NOT EXISTS (SELECT 1 FROM {once} WHERE job = ?) ON CONFLICT DO NOTHING`)
}

// onceKeysBefore returns the keys of up to limit rows of Once that were handled before a time.
func (t tables) onceKeysBefore(ctx context.Context, before time.Time, limit int) ([]string, error) {
	// The limit is in a subquery for the reason that firstOf gives.
	const query = `SELECT job FROM {once} WHERE handled_at < ? ORDER BY handled_at LIMIT (SELECT CAST(? AS INTEGER))`
	return selectAll(ctx, t, oneColumn[string], query, before.UnixMilli(), limit)
}

// renewOnce has rows of Once count as handled now.
func (t tables) renewOnce(ctx context.Context, keys []any) error {
	return t.changeOnce(ctx, fmt.Sprintf(`UPDATE {once} SET handled_at = %d`, time.Now().UnixMilli()), keys)
}

func (t tables) deleteOnce(ctx context.Context, keys []any) error {
	return t.changeOnce(ctx, `DELETE FROM {once}`, keys)
}

// changeOnce applies a statement to the rows of Once that have these keys.
func (t tables) changeOnce(ctx context.Context, statement string, keys []any) error {
	if len(keys) == 0 {
		return nil
	}
	_, err := t.exec(ctx, statement+` WHERE job IN (?`+strings.Repeat(", ?", len(keys)-1)+`)`, keys...)
	return err
}

// firstOf is a condition for the first rowsPerChange keys that a query selects in the order of an index.
//
// PostgreSQL's statistics lag behind a backlog. If it sees a limit, it may read and sort all matching rows, and if it
// sees a join, it may scan the table. So the limit is in a subquery, and the keys are in an array.
func (t tables) firstOf(key, query string) string {
	if t.dialect == Postgres {
		return fmt.Sprintf("%s = ANY (ARRAY(%s LIMIT (SELECT %d)))", key, query, rowsPerChange)
	}
	return fmt.Sprintf("%s IN (%s LIMIT %d)", key, query, rowsPerChange)
}

// readPending returns the pending rows with the lowest ids that pass a filter: at most limit, and none after the one that fills maxBytes.
// It leaves a record above maxRecordBytes in the database. more reports whether other rows may be pending.
func (t tables) readPending(ctx context.Context, only rowFilter, limit, maxRecordBytes int) (rows []row, more bool, err error) {
	// The limit is in a subquery for the reason that firstOf gives.
	query := `SELECT id, token, topic, length(record), CASE WHEN length(record) <= ? THEN record END
		FROM {rows} WHERE session IS NULL AND error IS NULL` + only.condition + ` ORDER BY id LIMIT (SELECT CAST(? AS INTEGER))`
	rows, err = selectUpTo(ctx, t, selection[row]{
		query:  query,
		args:   slices.Concat([]any{maxRecordBytes}, only.args, []any{limit}),
		fields: func(r *row) []any { return []any{&r.id, &r.token, &r.topic, &r.size, &r.record} },
		size:   func(r *row) int { return len(r.record) },
	})
	bytes := 0
	for _, r := range rows {
		bytes += len(r.record)
	}
	return rows, len(rows) == limit || bytes >= maxBytes, err
}

// rowState is what has become of a row.
type rowState struct {
	position        // of its mark; zero: it has none
	sentAt   int64  // ms
	failure  string // its column error
}

// stateOf looks up a row. It finds nothing if another row has reused the id.
func (t tables) stateOf(ctx context.Context, id int64, token string) (_ rowState, found bool, _ error) {
	const query = `SELECT coalesce(session, 0), coalesce(list, 0), coalesce(sent_at, 0), coalesce(error, '')
		FROM {rows} WHERE id = ? AND token = ?`
	return selectOne(ctx, t, func(s *rowState) []any { return []any{&s.session, &s.number, &s.sentAt, &s.failure} }, query, id, token)
}

// pendingRows sums up the first maxCounted pending rows.
type pendingRows struct{ count, lowestID, highestID int64 }

func (t tables) countPending(ctx context.Context) (pendingRows, error) {
	const query = `SELECT count(*), coalesce(min(p.id), 0), coalesce(max(p.id), 0) FROM (
		SELECT id FROM {rows} WHERE session IS NULL AND error IS NULL ORDER BY id LIMIT (SELECT CAST(? AS INTEGER))) AS p`
	rows, _, err := selectOne(ctx, t, func(p *pendingRows) []any { return []any{&p.count, &p.lowestID, &p.highestID} }, query, maxCounted)
	return rows, err
}

// countFailed returns the number of rows with an error, up to maxCounted, and one of them.
func (t tables) countFailed(ctx context.Context) (count int64, example failure, err error) {
	const failed = `FROM {rows} WHERE error IS NOT NULL ORDER BY error, topic LIMIT (SELECT CAST(? AS INTEGER))`
	fields := func(f *failure) []any { return []any{&f.id, &f.topic, &f.reason} }
	example, found, err := selectOne(ctx, t, fields, `SELECT id, topic, error `+failed, 1)
	if !found {
		return 0, example, err
	}
	count, _, err = selectOne(ctx, t, oneColumn[int64], `SELECT count(*) FROM (SELECT 1 `+failed+`) AS f`, maxCounted)
	return count, example, err
}

// These conditions say which rows of a list mark may change. A row with an error has been refused, so it cannot have been sent with a
// list that was only announced.
const (
	ofCommittedList = ""
	ofAnnouncedList = " AND error IS NULL"
)

// mark marks the rows of a list, unless they have a mark. The ids only save the database a scan. The tokens decide, because a restored
// database gives the same ids to other rows.
func (t tables) mark(ctx context.Context, l list, which string) error {
	ids := make([]string, len(l.IDs))
	for i, id := range l.IDs {
		ids[i] = strconv.FormatInt(id, 10)
	}
	// Both arrays are passed as text, which every driver can do.
	listed := `id IN (SELECT value FROM json_each('[' || ? || ']'))
		AND token IN (SELECT value FROM json_each('["' || replace(?, ',', '","') || '"]'))`
	if t.dialect == Postgres {
		// The subqueries hide the arrays' length from the planner, which would scan a whole backlog for 500 ids.
		listed = `id = ANY ((SELECT string_to_array(?, ','))::bigint[])
			AND token = ANY ((SELECT string_to_array(?, ','))::text[])`
	}
	_, err := t.exec(ctx, `UPDATE {rows} SET session = ?, list = ?, sent_at = ? WHERE session IS NULL AND `+listed+which,
		l.Session, l.Number, time.Now().UnixMilli(), strings.Join(ids, ","), strings.Join(l.Tokens, ","))
	return err
}

// lastMarks returns the highest list number in the marks of each session. It reads one index entry for a session,
// where GROUP BY would read all.
func (t tables) lastMarks(ctx context.Context) (map[int64]int64, error) {
	const query = `SELECT session, coalesce(list, 0) FROM {rows} WHERE session < ? ORDER BY session DESC, list DESC LIMIT 1`
	marks := map[int64]int64{}
	fields := func(p *position) []any { return []any{&p.session, &p.number} }
	for below := int64(sessionLimit); ; {
		last, found, err := selectOne(ctx, t, fields, query, below)
		if !found {
			return marks, err
		}
		marks[last.session] = last.number
		below = last.session
	}
}

// unmark makes some rows of a session's lists after the given one pending again, and returns their number.
func (t tables) unmark(ctx context.Context, session, after int64) (int64, error) {
	// The session is tested again, because PostgreSQL does not repeat the subquery for a row that another relay has
	// marked meanwhile.
	query := `UPDATE {rows} SET session = NULL, list = NULL, sent_at = NULL WHERE ` +
		t.firstOf("id", "SELECT id FROM {rows} WHERE session = ? AND list > ? ORDER BY list") + ` AND +session = ?`
	return t.exec(ctx, query, session, after, session)
}

// fail stores the errors of rows, with one commit.
func (t tables) fail(ctx context.Context, failures []failure) error {
	query := t.expand(`UPDATE {rows} SET error = ? WHERE id = ? AND token = ? AND session IS NULL`)
	_, err := within(ctx, t.timeout, func(ctx context.Context) (none struct{}, _ error) {
		tx, err := t.db.BeginTx(ctx, nil)
		if err != nil {
			return none, err
		}
		defer tx.Rollback()
		for _, f := range failures {
			if _, err := tx.ExecContext(ctx, query, f.reason, f.id, f.token); err != nil {
				return none, err
			}
		}
		return none, tx.Commit()
	})
	return err
}

// failedTopics returns the topics of the rows that have this error.
func (t tables) failedTopics(ctx context.Context, reason string) (topics []string, _ error) {
	const query = `SELECT topic FROM {rows} WHERE error = ? AND topic > ? ORDER BY topic LIMIT 1`
	for after := ""; ; {
		topic, found, err := selectOne(ctx, t, oneColumn[string], query, reason, after)
		if !found {
			return topics, err
		}
		topics = append(topics, topic)
		after = topic
	}
}

// retry makes some rows of a topic that have this error pending again, and returns their number.
func (t tables) retry(ctx context.Context, topic, reason string) (int64, error) {
	query := `UPDATE {rows} SET error = NULL WHERE ` +
		t.firstOf("id", "SELECT id FROM {rows} WHERE error = ? AND topic = ? ORDER BY topic")
	return t.exec(ctx, query, reason, topic)
}

// prune deletes some of the rows that were sent before a time. more reports whether others may be left.
func (t tables) prune(ctx context.Context, sentBefore time.Time) (more bool, err error) {
	// The age is tested again, as the session is in unmark.
	query := `DELETE FROM {rows} WHERE ` +
		t.firstOf("id", "SELECT id FROM {rows} WHERE session IS NOT NULL AND sent_at < ? ORDER BY sent_at") +
		` AND +session IS NOT NULL AND +sent_at < ?`
	rows, err := t.exec(ctx, query, sentBefore.UnixMilli(), sentBefore.UnixMilli())
	return rows == rowsPerChange, err
}

// weakSync returns the setting with which a power cut can undo commits, or "". A database in memory has nothing to sync.
func (t tables) weakSync(ctx context.Context) (setting string, _ error) {
	query := `SELECT 'synchronous=' || iif(synchronous = 0, 'OFF', 'NORMAL') FROM pragma_synchronous, pragma_database_list
		WHERE synchronous < 2 AND name = 'main' AND file != ''`
	if t.dialect == Postgres {
		query = `SELECT 'synchronous_commit=off' WHERE current_setting('synchronous_commit') = 'off'`
	}
	setting, _, err := selectOne(ctx, t, oneColumn[string], query)
	return setting, err
}
