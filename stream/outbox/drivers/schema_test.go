//go:build linux

package drivers

import (
	"context"
	"database/sql"
	"errors"
	"fmt"
	"os"
	"strings"
	"sync"
	"testing"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/outbox"
)

// useReleasedTables replaces the tables by those of release 4.
func (w *world) useReleasedTables() {
	w.dropLease()
	w.exec("DROP TABLE runnel_outbox; DROP TABLE runnel_outbox_once")
	file := map[outbox.Dialect]string{outbox.SQLite: "sqlite.sql", outbox.Postgres: "postgres.sql"}[w.Dialect]
	w.exec(string(kit.Must(os.ReadFile("testdata/released/" + file))(w.t)))
}

// connectWith returns a further pool for PostgreSQL, with a change in its URL.
func (w *world) connectWith(old, changed string) *sql.DB {
	d := w.database
	d.Source = strings.Replace(d.Source, old, changed, 1)
	db := d.open(nil)
	w.t.Cleanup(func() {
		w.stop()
		kit.Check(w.t, db.Close())
	})
	return db
}

const schemaRemedy = "execute Outbox.Schema as a role that may create tables, which keeps the rows"

// With the tables of release 4, Run says what to do, and touches no row. Writers and handlers go on, and nothing is lost or repeated.
func TestTablesWithoutTheLease(t *testing.T) {
	onBoth(t, func(w *world) {
		w.send("sent")
		w.stop()
		w.exec("CREATE TABLE kept AS SELECT * FROM runnel_outbox")
		w.useReleasedTables()
		w.exec("INSERT INTO runnel_outbox SELECT id + 100, token, topic, record, session, list, sent_at, error FROM kept")
		w.add("before")
		kit.Eq(w.t, "handled", w.handleAll(), []string{"sent"})

		kit.Says(w.t, w.runBriefly(w.box()), stream.ErrInvalidConfig, "runnel_outbox_lease; "+schemaRemedy)
		kit.Is(w.t, w.metrics().Err, stream.ErrInvalidConfig)
		w.add("meanwhile")
		w.want("sent")

		w.exec(w.box().Schema())
		w.send("after")
		w.want("sent", "before", "meanwhile", "after")
		kit.Eq(w.t, "handled", w.handleAll(), []string{"before", "meanwhile", "after"})
	})
}

// runBriefly returns the error of a Run that is expected to end by itself.
func (w *world) runBriefly(box *outbox.Outbox) error {
	ctx, cancel := context.WithTimeout(w.t.Context(), hang)
	defer cancel()
	return box.Run(ctx, w.eng)
}

// The first migration may run after the program has started.
func TestRelayWaitsForItsFirstTables(t *testing.T) {
	onBoth(t, func(w *world) {
		w.dropLease()
		w.exec("DROP TABLE runnel_outbox; DROP TABLE runnel_outbox_once")
		w.start()
		w.wantLogged(schemaRemedy)
		w.exec(w.box().Schema())
		w.send("a")
		w.want("a")
	})
}

// A handler's transaction has locks on both tables. Any wait for one would fail here.
func TestSchemaWaitsForNoTransaction(t *testing.T) {
	w := newWorld(t, newPostgres(t))
	w.useReleasedTables()
	tx := w.begin(job("a"))
	defer tx.Rollback()
	kit.Must(w.box().Once(t.Context(), tx, &stream.Delivery{}))(t)
	impatient := w.connectWith("&", "&lock_timeout=1&")
	for range 2 { // the first adds the lease
		kit.Must(impatient.Exec(w.box().Schema()))(t)
	}
	kit.Eq(t, "relays", w.countIn("runnel_outbox_relays"), 0)
}

func TestInstancesCreateTheTablesAtOnce(t *testing.T) {
	for range kit.Rounds(3, 50) {
		db := newPostgres(t).open(nil)
		box := outbox.New(db, outbox.Config{Dialect: outbox.Postgres})
		errs := make([]error, 6)
		var instances sync.WaitGroup
		for i := range errs {
			instances.Go(func() { errs[i] = startAndHandle(t.Context(), db, box, int64(i)) })
		}
		instances.Wait()
		kit.Check(t, errors.Join(append(errs, db.Close())...))
	}
}

func startAndHandle(ctx context.Context, db *sql.DB, box *outbox.Outbox, offset int64) error {
	if _, err := db.ExecContext(ctx, box.Schema()); err != nil {
		return err
	}
	tx, err := db.BeginTx(ctx, nil)
	if err != nil {
		return err
	}
	_, err = box.Once(ctx, tx, &stream.Delivery{Offset: offset})
	return errors.Join(err, box.Add(ctx, tx, job("next")), tx.Commit())
}

func TestRoleThatOwnsNothing(t *testing.T) {
	w := newWorld(t, newPostgres(t))
	w.useReleasedTables()
	role := "app_" + w.Place
	w.exec("CREATE ROLE " + role + " LOGIN; GRANT USAGE ON SCHEMA " + w.Place + " TO " + role)
	grant := func(tables string) { w.exec("GRANT SELECT, INSERT, UPDATE, DELETE ON " + tables + " TO " + role) }
	grant("runnel_outbox, runnel_outbox_once")
	db := w.connectWith("test@", role+"@")
	box := outbox.New(db, w.config)
	w.add("a")
	_, err := db.Exec(box.Schema())
	kit.Contains(t, fmt.Sprint(err), "permission denied", schemaRemedy)
	kit.Says(t, w.runBriefly(box), stream.ErrInvalidConfig, schemaRemedy)

	w.exec(w.box().Schema())
	kit.Must(db.Exec(box.Schema()))(t)
	grant("runnel_outbox_relays")
	kit.Says(t, w.runBriefly(box), stream.ErrInvalidConfig, "SELECT, INSERT, UPDATE and DELETE")

	grant("runnel_outbox_lease")
	w.relay = startRelay(box, w.eng)
	w.send("b")
	w.want("a", "b")
	kit.Eq(t, "a session has failed", strings.Contains(w.log.String(), "trying again"), false)
}

// The search_path of the application's connections leads to a tenant, which even has tables of the same names.
func TestNamedSchema(t *testing.T) {
	w := newWorld(t, newPostgres(t))
	w.config.Schema = "Shared-" + w.Place
	w.exec(`CREATE SCHEMA "` + w.config.Schema + `"`)
	w.exec(w.box().Schema())
	w.add("a")
	kit.Eq(t, "is new", w.once(w.box(), job("a")), true)
	kit.Eq(t, "rows of the tenant", w.count("true")+w.countIn("runnel_outbox_once"), 0)

	w.relay = startRelay(outbox.New(w.connectWith("search_path="+w.Place, "search_path=public"), w.config), w.eng)
	kit.Await(t, hang, "the row", func() bool { return w.metrics().Sent == 1 })
	w.want("a")
	kit.Eq(t, "log", w.warnings(), "")
}

func TestSchemaIsSplitAtItsSemicolons(t *testing.T) {
	onBoth(t, func(w *world) {
		w.dropLease()
		w.exec("DROP TABLE runnel_outbox; DROP TABLE runnel_outbox_once")
		for statement := range strings.SplitSeq(w.box().Schema(), ";") {
			if strings.TrimSpace(statement) != "" {
				w.exec(statement)
			}
		}
		w.send("a")
		w.want("a")
		kit.Eq(w.t, "log", w.warnings(), "")
	})
}

func TestTablesLaterInTheSearchPath(t *testing.T) {
	w := newWorld(t, newPostgres(t))
	first := "first_" + w.Place // a schema, and a role that may only use it
	w.exec("CREATE SCHEMA " + first + "; CREATE ROLE " + first + " LOGIN; GRANT USAGE ON SCHEMA " + first + ", " + w.Place + " TO " + first)
	tablesAfterSchema := func(role string) int {
		db := w.connectWith("search_path=", "user="+role+"&search_path="+first+",")
		kit.Must(db.Exec(w.box().Schema()))(t)
		return w.countIn("pg_tables WHERE schemaname = '" + first + "'")
	}
	kit.Eq(t, "tables of a role that may create none", tablesAfterSchema(first), 0)
	kit.Eq(t, "tables of an owner", tablesAfterSchema("test"), 4)
}

// The lease of another service's outbox, later in the search_path, is not that of tables which release 4 has made.
func TestLeaseOfAnotherSchemaIsNotUsed(t *testing.T) {
	w := newWorld(t, newPostgres(t))
	first := "first_" + w.Place
	w.exec("CREATE SCHEMA " + first)
	db := w.connectWith("search_path=", "search_path="+first+",")
	kit.Must(db.Exec(string(kit.Must(os.ReadFile("testdata/released/postgres.sql"))(t))))(t)
	kit.Says(t, w.runBriefly(outbox.New(db, w.config)), stream.ErrInvalidConfig, schemaRemedy)
}
