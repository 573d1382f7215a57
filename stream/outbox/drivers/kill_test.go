//go:build linux

package drivers

import (
	"bufio"
	"context"
	"crypto/rand"
	"database/sql"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/jackc/pgx/v5/stdlib"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/outbox"
	"github.com/runnelmq/runnel/stream/streamtest"
)

// victimVariable has the victim as JSON, in a process that is started to be killed.
const victimVariable = "RUNNEL_OUTBOX_VICTIM"

// victim is an application with concurrent writers, a relay and a queue. Each order gets one shipment.
type victim struct {
	Database database
	Dir      string
	Pgx      bool // orders and shipments go through pgx, and not database/sql
	Writers  int
}

// application writes a value to a table, together with a job or with the note of Once.
type application interface {
	order(ctx context.Context, value string) error
	ship(ctx context.Context, d *stream.Delivery) error
}

// The process and PostgreSQL are killed at random moments.
func TestKills(t *testing.T) {
	t.Run("sqlite", func(t *testing.T) { killRepeatedly(t, victim{Database: newSQLite(t)}) })
	t.Run("postgres", func(t *testing.T) { killRepeatedly(t, victim{Database: newPostgres(t)}) })
	t.Run("pgx", func(t *testing.T) { killRepeatedly(t, victim{Database: newPostgres(t), Pgx: true}) })
}

func killRepeatedly(t *testing.T, v victim) {
	random := kit.Rand(t)
	w := newWorld(t, v.Database)
	w.exec("CREATE TABLE orders (value TEXT); CREATE TABLE shipments (value TEXT)")
	w.closeDatabase()
	v.Dir = t.TempDir()
	v.Writers = 4
	var acknowledged []string
	for round := range kit.Rounds(4, 100) {
		p := startVictim(t, v)
		p.readUntil("shipped", 1+random.IntN(40))
		if v.Database.Dialect == outbox.Postgres && round%2 == 1 {
			kit.Check(t, postgres.Kill())
			kit.Check(t, postgres.Start())
			p.readUntil("ordered", 1+random.IntN(40))
		}
		acknowledged = append(acknowledged, p.kill()...)
	}

	if v.Database.Dialect == outbox.Postgres { // a backend of the killed process could still commit an order
		kit.Check(t, postgres.Kill())
		kit.Check(t, postgres.Start())
	}
	v.Writers = 0
	p := startVictim(t, v)
	p.readUntil("drained", 1)
	p.kill()

	w.openDatabase()
	orders := w.column("orders")
	for _, value := range acknowledged {
		if _, found := slices.BinarySearch(orders, value); !found {
			t.Fatalf("the order %s is lost", value)
		}
	}
	kit.Eq(t, "shipments", w.column("shipments"), orders)
	eng := kit.Must(stream.Open(v.Dir, &stream.Options{Logger: discard}))(t)
	defer eng.Close()
	streamtest.RequireValuesInAnyOrder(t, streamtest.ReadAll(t, eng, topic), orders...)
	t.Logf("%d orders", len(orders))
}

// process is a running victim.
type process struct {
	t       *testing.T
	cmd     *exec.Cmd
	lines   *bufio.Scanner
	ordered []string
}

func startVictim(t *testing.T, v victim) *process {
	ctx, cancel := context.WithTimeout(t.Context(), hang)
	t.Cleanup(cancel)
	cmd := exec.CommandContext(ctx, os.Args[0])
	cmd.Env = append(os.Environ(), victimVariable+"="+string(kit.Must(json.Marshal(v))(t)))
	cmd.Stderr = os.Stderr
	kit.Must(cmd.StdinPipe())(t) // the victim ends with the test
	p := &process{t: t, cmd: cmd, lines: bufio.NewScanner(kit.Must(cmd.StdoutPipe())(t))}
	kit.Check(t, cmd.Start())
	return p
}

// read returns the next event of the victim, or "" at its end.
func (p *process) read() string {
	if !p.lines.Scan() {
		return ""
	}
	event, value, _ := strings.Cut(p.lines.Text(), " ")
	if event == "ordered" {
		p.ordered = append(p.ordered, value)
	}
	return event
}

func (p *process) readUntil(event string, count int) {
	for count > 0 {
		switch p.read() {
		case event:
			count--
		case "":
			p.t.Fatalf("the process has ended before %q: %v", event, p.cmd.Wait())
		}
	}
}

// kill returns the orders whose commits the victim has seen.
func (p *process) kill() []string {
	kit.Check(p.t, p.cmd.Process.Kill())
	for p.read() != "" {
	}
	_ = p.cmd.Wait() // it reports the signal
	return p.ordered
}

func runVictim(settings string) error {
	ctx := context.Background()
	var v victim
	if err := json.Unmarshal([]byte(settings), &v); err != nil {
		return err
	}
	eng, err := stream.Open(v.Dir, &stream.Options{Logger: discard})
	if err != nil {
		return err
	}
	if _, err := eng.Admin().EnsureTopic(ctx, topic, stream.TopicConfig{Partitions: 2}); err != nil {
		return err
	}
	pause := func(int) time.Duration { return 20 * time.Millisecond }
	queue, err := eng.NewQueue(ctx,
		stream.QueueConfig{Group: "shipping", Topics: []string{topic}, Workers: 4, MaxAttempts: 10_000, Backoff: pause})
	if err != nil {
		return err
	}
	db := v.Database.open(nil)
	db.SetMaxOpenConns(10) // SQLite's writers wait for each other by busy_timeout
	db.SetMaxIdleConns(10)
	config := outbox.Config{Dialect: v.Database.Dialect, Poll: 20 * time.Millisecond, Logger: discard}
	box := outbox.New(db, config)
	var app application = sqlApplication{db, box}
	if v.Pgx {
		pool, err := pgxpool.New(ctx, v.Database.Source)
		if err != nil {
			return err
		}
		box = outbox.New(stdlib.OpenDBFromPool(pool), config)
		app = pgxApplication{pool, box}
	}

	ended := make(chan error)
	go func() { ended <- box.Run(ctx, eng) }()
	go func() {
		ended <- queue.Run(ctx, func(ctx context.Context, d *stream.Delivery) error {
			defer fmt.Println("shipped")
			return app.ship(ctx, d)
		})
	}()
	go func() {
		_, err := io.Copy(io.Discard, os.Stdin)
		ended <- errors.Join(err, errors.New("the test has ended"))
	}()
	for range v.Writers {
		go orderForEver(ctx, app)
	}
	if v.Writers == 0 {
		go reportDrained(ctx, db, eng)
	}
	return <-ended
}

func orderForEver(ctx context.Context, app application) {
	for range time.Tick(2 * time.Millisecond) {
		value := rand.Text()
		if app.order(ctx, value) == nil {
			fmt.Println("ordered", value)
		}
	}
}

func reportDrained(ctx context.Context, db *sql.DB, eng *stream.Engine) {
	for range time.Tick(10 * time.Millisecond) {
		const query = `SELECT EXISTS (SELECT 1 FROM runnel_outbox WHERE session IS NULL)
			OR (SELECT count(*) FROM shipments) < (SELECT count(*) FROM orders)`
		var busy bool
		if db.QueryRow(query).Scan(&busy) != nil || busy {
			continue
		}
		groups, err := eng.Admin().Groups(ctx, "shipping")
		if err != nil {
			continue
		}
		var open int64
		for _, lag := range groups[0].Lag {
			open += lag.Records
		}
		if open == 0 {
			fmt.Println("drained")
		}
	}
}

type sqlApplication struct {
	db  *sql.DB
	box *outbox.Outbox
}

func (a sqlApplication) order(ctx context.Context, value string) error {
	tx, err := a.db.BeginTx(ctx, nil)
	if err != nil {
		return err
	}
	defer tx.Rollback()
	if err := a.box.Add(ctx, tx, job(value)); err != nil {
		return err
	}
	if _, err := tx.ExecContext(ctx, "INSERT INTO orders VALUES ($1)", value); err != nil {
		return err
	}
	defer a.box.Notify()
	return tx.Commit()
}

func (a sqlApplication) ship(ctx context.Context, d *stream.Delivery) error {
	tx, err := a.db.BeginTx(ctx, nil)
	if err != nil {
		return err
	}
	defer tx.Rollback()
	first, err := a.box.Once(ctx, tx, d)
	if err != nil || !first {
		return err
	}
	if _, err := tx.ExecContext(ctx, "INSERT INTO shipments VALUES ($1)", string(d.Value)); err != nil {
		return err
	}
	return tx.Commit()
}

type pgxApplication struct {
	pool *pgxpool.Pool
	box  *outbox.Outbox
}

func (a pgxApplication) order(ctx context.Context, value string) error {
	defer a.box.Notify()
	record := stream.Record{Topic: "jobs", Value: []byte(value)}
	return pgx.BeginFunc(ctx, a.pool, func(tx pgx.Tx) error {
		query, args, err := a.box.Statement(record)
		if err != nil {
			return err
		}
		if _, err := tx.Exec(ctx, query, args...); err != nil {
			return err
		}
		_, err = tx.Exec(ctx, "INSERT INTO orders VALUES ($1)", value)
		return err
	})
}

func (a pgxApplication) ship(ctx context.Context, d *stream.Delivery) error {
	return pgx.BeginFunc(ctx, a.pool, func(tx pgx.Tx) error {
		query, args, err := a.box.OnceStatement(d)
		if err != nil {
			return err
		}
		tag, err := tx.Exec(ctx, query, args...)
		if err != nil || tag.RowsAffected() == 0 {
			return err
		}
		_, err = tx.Exec(ctx, "INSERT INTO shipments VALUES ($1)", string(d.Value))
		return err
	})
}
