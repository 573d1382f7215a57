//go:build linux

package drivers

import (
	"bytes"
	"context"
	"database/sql"
	"database/sql/driver"
	"flag"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"sync/atomic"
	"testing"
	"testing/synctest"

	"github.com/jackc/pgx/v5/stdlib"
	"modernc.org/sqlite"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/internal/test/realpostgres"
	"github.com/runnelmq/runnel/stream/outbox"
)

var postgresBin = flag.String("postgres", "", "also test with the PostgreSQL whose programs are in this `directory`")

var (
	postgres *realpostgres.Server // nil without -postgres
	schemas  atomic.Int64
)

func TestMain(m *testing.M) {
	flag.Parse()
	if err := runTests(m); err != nil {
		fmt.Fprintln(os.Stderr, err)
		os.Exit(1)
	}
}

func runTests(m *testing.M) (err error) {
	if settings := os.Getenv(victimVariable); settings != "" {
		return runVictim(settings)
	}
	if *postgresBin == "" {
		m.Run()
		return nil
	}
	if postgres, err = realpostgres.Start(*postgresBin); err != nil {
		return err
	}
	m.Run()
	return postgres.Remove()
}

// database is a file of SQLite, or a schema of PostgreSQL.
type database struct {
	Dialect outbox.Dialect
	Place   string // the file or the schema
	Source  string // for the driver
}

func newSQLite(t testing.TB) database {
	file := filepath.Join(t.TempDir(), "app.db")
	const settings = "?_pragma=busy_timeout(10000)&_pragma=journal_mode(WAL)&_pragma=synchronous(OFF)"
	return database{outbox.SQLite, file, "file:" + file + settings}
}

func newPostgres(t testing.TB) database {
	if postgres == nil {
		t.Skip("needs -postgres")
	}
	schema := fmt.Sprint("test", schemas.Add(1))
	runClient(t, nil, "psql", "-Xc", "CREATE SCHEMA "+schema)
	return database{outbox.Postgres, schema, postgres.URL() + "&search_path=" + schema}
}

func runClient(t testing.TB, input []byte, program string, args ...string) []byte {
	t.Helper()
	var complaints bytes.Buffer
	cmd := exec.Command(filepath.Join(postgres.Bin, program), append(args, "-d", postgres.URL())...)
	cmd.Stdin = bytes.NewReader(input)
	cmd.Stderr = &complaints
	out, err := cmd.Output()
	if err != nil {
		t.Fatalf("%s: %v\n%s", program, err, &complaints)
	}
	return out
}

// onSQLite runs a test in virtual time.
func onSQLite(t *testing.T, test func(w *world)) {
	synctest.Test(t, func(t *testing.T) { test(newWorld(t, newSQLite(t))) })
}

// onBoth runs a test on SQLite in virtual time, and on PostgreSQL in real time.
func onBoth(t *testing.T, test func(w *world)) {
	t.Run("sqlite", func(t *testing.T) { onSQLite(t, test) })
	t.Run("postgres", func(t *testing.T) { test(newWorld(t, newPostgres(t))) })
}

// hook is called in place of each statement, and calls run to execute it.
type hook func(query string, run func() error) error

// open returns a pool whose statements pass through the hook, if one is set.
func (d database) open(h *atomic.Pointer[hook]) *sql.DB {
	if d.Dialect == outbox.Postgres {
		return sql.OpenDB(connector{stdlib.GetDefaultDriver(), d.Source, h})
	}
	db := sql.OpenDB(connector{&sqlite.Driver{}, d.Source, h})
	db.SetMaxOpenConns(1)
	return db
}

type connector struct {
	driver driver.Driver
	source string
	hook   *atomic.Pointer[hook]
}

func (c connector) Driver() driver.Driver { return c.driver }

func (c connector) Connect(context.Context) (driver.Conn, error) {
	conn, err := c.driver.Open(c.source)
	if err != nil || c.hook == nil {
		return conn, err
	}
	return hookedConn{conn.(fullConn), c.hook}, nil
}

type fullConn interface {
	driver.Conn
	driver.ConnBeginTx
	driver.ExecerContext
	driver.QueryerContext
	driver.SessionResetter
}

type hookedConn struct {
	fullConn
	hook *atomic.Pointer[hook]
}

func (c hookedConn) call(query string, run func() error) error {
	if h := c.hook.Load(); h != nil {
		return (*h)(query, run)
	}
	return run()
}

func (c hookedConn) ExecContext(ctx context.Context, query string, args []driver.NamedValue) (r driver.Result, err error) {
	err = c.call(query, func() error {
		r, err = c.fullConn.ExecContext(ctx, query, args)
		return err
	})
	return r, err
}

func (c hookedConn) QueryContext(ctx context.Context, query string, args []driver.NamedValue) (r driver.Rows, err error) {
	err = c.call(query, func() error {
		r, err = c.fullConn.QueryContext(ctx, query, args)
		return err
	})
	if err != nil && r != nil {
		r.Close()
	}
	return r, err
}

// backUpDatabase returns the function that restores the database as it is now. For SQLite, that stops the relay.
func (w *world) backUpDatabase() (restore func()) {
	if w.Dialect == outbox.Postgres {
		dump := runClient(w.t, nil, "pg_dump", "--clean", "--schema", w.Place)
		// The restored lease would take 10 s to run out. The tests on SQLite wait for that.
		dump = fmt.Appendf(dump, "UPDATE %s.runnel_outbox_relays SET beat = 0;\n", w.Place)
		return func() { runClient(w.t, dump, "psql", "-X", "--single-transaction", "-v", "ON_ERROR_STOP=1", "-f", "-") }
	}
	file := filepath.Join(w.t.TempDir(), "backup.db")
	w.exec("VACUUM INTO $1", file)
	return func() {
		w.stop()
		w.closeDatabase()
		kit.Check(w.t, os.WriteFile(w.Place, kit.Must(os.ReadFile(file))(w.t), 0o600))
		w.openDatabase()
	}
}
