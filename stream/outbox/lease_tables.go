package outbox

import (
	"context"
	"encoding/json"
)

// usable says which tables exist, and may be used.
type usable struct{ rows, lease bool }

// findUsable asks the catalog. Trying the tables would not tell their absence from an outage, since each driver has its own errors.
func (t tables) findUsable(ctx context.Context) (usable, error) {
	query := `SELECT count(*) FILTER (WHERE name = ?) = 1, count(*) FILTER (WHERE name IN (?, ?)) = 2 FROM sqlite_master`
	args := []any{t.name, t.name + "_relays", t.name + "_lease"}
	if t.dialect == Postgres {
		// Tables in another schema of the search_path than the table of rows belong to another outbox.
		query = `SELECT count(*) FILTER (WHERE t.oid = own.oid) = 4, count(*) FILTER (WHERE t.oid <> own.oid) = 8
			FROM pg_catalog.pg_class AS t, pg_catalog.pg_class AS own, unnest(ARRAY['SELECT', 'INSERT', 'UPDATE', 'DELETE']) AS p
			WHERE own.oid = to_regclass(?) AND t.oid IN (own.oid, to_regclass(?), to_regclass(?))
			AND t.relnamespace = own.relnamespace AND has_table_privilege(t.oid, p)`
		args = []any{t.quoted(""), t.quoted("_relays"), t.quoted("_lease")}
	}
	found, _, err := selectOne(ctx, t, func(u *usable) []any { return []any{&u.rows, &u.lease} }, query, args...)
	return found, err
}

// storeMember writes the whole row of a relay, which a leader or a restore may have removed.
func (t tables) storeMember(ctx context.Context, m *member) error {
	lists, _ := json.Marshal(m.lists) // numbers cannot fail
	const query = `INSERT INTO {relays} (relay, beat, engine, embedded, session, lists) VALUES (?, ?, ?, ?, ?, ?)
		ON CONFLICT (relay) DO UPDATE SET beat = excluded.beat, engine = excluded.engine, session = excluded.session,
		lists = excluded.lists`
	_, err := t.exec(ctx, query, m.relay, m.beat, m.engine, m.embedded, m.session, string(lists))
	return err
}

// readMembers returns all relays, and the one that holds the lease, or 0.
func (t tables) readMembers(ctx context.Context) (members []member, holder int64, _ error) {
	type stored struct {
		member
		lists  []byte
		holder int64
	}
	fields := func(s *stored) []any {
		return []any{&s.relay, &s.beat, &s.engine, &s.embedded, &s.session, &s.lists, &s.holder}
	}
	rows, err := selectAll(ctx, t, fields,
		`SELECT relay, beat, engine, embedded, session, lists, coalesce((SELECT relay FROM {lease} WHERE id = 1), 0) FROM {relays}`)
	for _, s := range rows {
		if json.Unmarshal(s.lists, &s.member.lists) != nil {
			s.member.lists = nil // without a claim, rows are repeated and not lost
		}
		members = append(members, s.member)
		holder = s.holder
	}
	return members, holder, err
}

// deleteMember removes the row of a relay, unless the relay has sent another heartbeat.
func (t tables) deleteMember(ctx context.Context, m *member) error {
	_, err := t.exec(ctx, `DELETE FROM {relays} WHERE relay = ? AND beat = ?`, m.relay, m.beat)
	return err
}

// closeClaim replaces the claim of a relay by these lists and no session, unless the relay has sent another heartbeat.
func (t tables) closeClaim(ctx context.Context, m *member, lists map[int64]int64) error {
	value, _ := json.Marshal(lists) // numbers cannot fail
	_, err := t.exec(ctx, `UPDATE {relays} SET session = 0, lists = ? WHERE relay = ? AND beat = ?`, string(value), m.relay, m.beat)
	return err
}

// passLease gives the lease to a relay, or to 0, unless its holder has changed.
func (t tables) passLease(ctx context.Context, from, to int64) error {
	const query = `INSERT INTO {lease} AS l (id, relay) VALUES (1, ?) ON CONFLICT (id) DO UPDATE SET relay = excluded.relay
		WHERE l.relay = ?`
	_, err := t.exec(ctx, query, to, from)
	return err
}

func (t tables) holdsLease(ctx context.Context, relay int64) (bool, error) {
	_, holds, err := selectOne(ctx, t, oneColumn[int64], `SELECT id FROM {lease} WHERE id = 1 AND relay = ?`, relay)
	return holds, err
}

// announceList stores the list that a relay is about to commit, if that relay holds the lease. The list is in the lease's own row, so the
// relay that takes the lease afterwards finds it.
func (t tables) announceList(ctx context.Context, relay int64, l list) (holds bool, _ error) {
	changed, err := t.exec(ctx, `UPDATE {lease} SET sending = ? WHERE id = 1 AND relay = ?`, string(l.encode()), relay)
	return changed == 1, err
}

// withdrawList removes a list of announceList, unless another has taken its place.
func (t tables) withdrawList(ctx context.Context, l list) error {
	_, err := t.exec(ctx, `UPDATE {lease} SET sending = NULL WHERE id = 1 AND sending = ?`, string(l.encode()))
	return err
}

// announcedList returns the last list of announceList. It is zero if there is none.
func (t tables) announcedList(ctx context.Context) (list, error) {
	value, _, err := selectOne(ctx, t, oneColumn[[]byte], `SELECT sending FROM {lease} WHERE id = 1`)
	l, _ := parseList(value)
	return l, err
}
