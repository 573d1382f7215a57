// Package sqliteusage counts the events of the rows state/ in SQLite. It is apart from package sqlite because it links Runnel through
// the harness, which would count against SQLite in the row embed.
package sqliteusage

import (
	"context"
	"database/sql"
	"encoding/json"
	"errors"
	"time"

	"github.com/runnelmq/runnel/bench/internal/catalog"
	"github.com/runnelmq/runnel/bench/internal/harness"
	"github.com/runnelmq/runnel/bench/internal/usage"
	"github.com/runnelmq/runnel/bench/peers/systems/sqlite"
	"github.com/runnelmq/runnel/bench/store"
)

// usageSchema has the events in the same database, so that the position commits with the sums. The cache has 64 MiB.
const usageSchema = `
create table events (id integer primary key, body blob not null);
create table position (next integer not null);
insert into position values (0);
create table seen (id text primary key, expires integer not null) without rowid;
create index seen_by_time on seen (expires);
create table totals (customer text primary key, count integer not null, amount integer not null) without rowid;
create table minutes (start integer, customer text, count integer not null, amount integer not null,
	primary key (start, customer)) without rowid;
pragma cache_size = -65536`

const (
	eventsPerTransaction = 10_000
	addToSum             = " on conflict do update set count = count + 1, amount = amount + excluded.amount"
)

// counter keeps the sums of a row.
type counter struct {
	db      *sql.DB
	row     catalog.Row
	results usage.Results
}

// Measure is the script of the rows of the kind catalog.Events.
func Measure(ctx context.Context, r catalog.Row, config store.Config, _ time.Duration) (_ harness.Sample, err error) {
	config.Synced = true
	db, err := sqlite.OpenDB(config, usageSchema)
	if err != nil {
		return nil, err
	}
	defer func() { err = errors.Join(err, db.Close()) }()
	db.SetMaxOpenConns(1) // the one that has the cache
	c := &counter{db: db, row: r}
	if err := c.inTransaction(ctx, c.fill); err != nil {
		return nil, err
	}

	stopwatch := harness.Start(harness.Counters{Dir: config.Dir, Settle: true})
	for done := 0; done < r.Records; done += eventsPerTransaction {
		if err := c.inTransaction(ctx, c.countNext); err != nil {
			return nil, err
		}
	}
	sample := stopwatch.Stop(r.Records)

	if err := c.inTransaction(ctx, c.readResults); err != nil {
		return nil, err
	}
	sample[harness.Verified] = float64(r.Records)
	return sample, c.results.Verify(r)
}

func (c *counter) inTransaction(ctx context.Context, work func(*sql.Tx) error) error {
	tx, err := c.db.BeginTx(ctx, nil)
	if err != nil {
		return err
	}
	if err := work(tx); err != nil {
		return errors.Join(err, tx.Rollback())
	}
	return tx.Commit()
}

func (c *counter) fill(tx *sql.Tx) error {
	insert, err := tx.Prepare("insert into events values (?, ?)")
	for i := 0; i < c.row.Records && err == nil; i++ {
		_, err = insert.Exec(i, usage.EventOf(c.row, i).JSON())
	}
	return err
}

// countNext does the work of one transaction.
func (c *counter) countNext(tx *sql.Tx) error {
	events, err := nextEvents(tx)
	if err != nil {
		return err
	}
	if c.row.Meter {
		if events, err = dropRepeats(tx, events); err != nil {
			return err
		}
		if err := c.addToMinutes(tx, events); err != nil {
			return err
		}
	}
	add, err := tx.Prepare("insert into totals values (?, 1, ?)" + addToSum)
	for i := 0; i < len(events) && err == nil; i++ {
		_, err = add.Exec(events[i].Customer, events[i].Amount)
	}
	return err
}

// nextEvents moves the position past the events that it returns.
func nextEvents(tx *sql.Tx) (events []usage.Event, _ error) {
	rows, err := tx.Query("select body from events where id >= (select next from position) order by id limit ?", eventsPerTransaction)
	if err != nil {
		return nil, err
	}
	var body sql.RawBytes
	if err := eachRow(rows, func() error {
		events = append(events, usage.Event{})
		return json.Unmarshal(body, &events[len(events)-1])
	}, &body); err != nil {
		return nil, err
	}
	_, err = tx.Exec("update position set next = next + ?", len(events))
	return events, err
}

func dropRepeats(tx *sql.Tx, events []usage.Event) (fresh []usage.Event, _ error) {
	if _, err := tx.Exec("delete from seen where expires <= ?", events[0].At); err != nil {
		return nil, err
	}
	remember, err := tx.Prepare("insert into seen values (?, ?) on conflict do nothing")
	if err != nil {
		return nil, err
	}
	for _, e := range events {
		result, err := remember.Exec(e.ID, e.At+usage.Keep.Milliseconds())
		if err != nil {
			return nil, err
		}
		if inserted, _ := result.RowsAffected(); inserted > 0 { // this driver always knows
			fresh = append(fresh, e)
		}
	}
	return fresh, nil
}

// addToMinutes also closes the minutes that are over.
func (c *counter) addToMinutes(tx *sql.Tx, events []usage.Event) error {
	add, err := tx.Prepare("insert into minutes values (?, ?, 1, ?)" + addToSum)
	if err != nil {
		return err
	}
	var start int64
	for _, e := range events {
		start = e.At - e.At%usage.Minute
		if _, err := add.Exec(start, e.Customer, e.Amount); err != nil {
			return err
		}
	}
	closed, err := tx.Query("delete from minutes where start < ? returning *", start)
	if err != nil {
		return err
	}
	return c.readMinutes(closed)
}

func (c *counter) readMinutes(rows *sql.Rows) error {
	var start int64
	var customer string
	var sum usage.Sum
	return eachRow(rows, func() error {
		c.results.AddMinute(customer, start, sum)
		return nil
	}, &start, &customer, &sum.Count, &sum.Amount)
}

func (c *counter) readResults(tx *sql.Tx) error {
	rows, err := tx.Query("select * from minutes")
	if err != nil {
		return err
	}
	if err := c.readMinutes(rows); err != nil {
		return err
	}

	if rows, err = tx.Query("select id from seen"); err != nil {
		return err
	}
	var key string
	if err := eachRow(rows, func() error {
		c.results.AddID(key)
		return nil
	}, &key); err != nil {
		return err
	}

	if rows, err = tx.Query("select * from totals"); err != nil {
		return err
	}
	var sum usage.Sum
	return eachRow(rows, func() error {
		c.results.AddTotal(key, sum)
		return nil
	}, &key, &sum.Count, &sum.Amount)
}

// eachRow scans each row into columns, and calls visit.
func eachRow(rows *sql.Rows, visit func() error, columns ...any) error {
	defer rows.Close()
	for rows.Next() {
		if err := rows.Scan(columns...); err != nil {
			return err
		}
		if err := visit(); err != nil {
			return err
		}
	}
	return rows.Err()
}
