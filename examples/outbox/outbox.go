package main

import (
	"context"
	"database/sql"
	"errors"
	"fmt"

	"github.com/runnelmq/runnel/stream"
)

const schema = `
CREATE TABLE IF NOT EXISTS orders    (item TEXT NOT NULL);
CREATE TABLE IF NOT EXISTS shipments (item TEXT NOT NULL);

CREATE TABLE IF NOT EXISTS outbox (
	id  INTEGER PRIMARY KEY AUTOINCREMENT,         -- a reused id would be dropped as a duplicate
	job BLOB NOT NULL CHECK (length(job) <= 65536) -- a job that the topic refuses would block the relay
);
CREATE TABLE IF NOT EXISTS handled (
	topic TEXT, "partition" INTEGER, "offset" INTEGER,
	PRIMARY KEY (topic, "partition", "offset")
);`

// reached marks the end of a step. The test kills the process there.
var reached = func(step string) {}

// order stores an order and the job that ships it, both or neither.
func order(ctx context.Context, db *sql.DB, item string) error {
	tx, err := db.BeginTx(ctx, nil)
	if err != nil {
		return err
	}
	defer tx.Rollback()
	if _, err := tx.ExecContext(ctx, `INSERT INTO orders VALUES (?)`, item); err != nil {
		return err
	}
	reached("order inserted")
	if _, err := tx.ExecContext(ctx, `INSERT INTO outbox (job) VALUES (?)`, []byte(item)); err != nil {
		return err
	}
	reached("job inserted")
	return tx.Commit()
}

// relay moves the outbox to the topic. p must have a name: then a row that is sent again, with the same Sequence, is
// not appended again. That needs ids that commit in rising order, which SQLite's single writer ensures.
func relay(ctx context.Context, db *sql.DB, p stream.Producer) error {
	for {
		r := stream.Record{Topic: topic}
		err := db.QueryRowContext(ctx, `SELECT id, job FROM outbox ORDER BY id LIMIT 1`).Scan(&r.Sequence, &r.Value)
		if errors.Is(err, sql.ErrNoRows) {
			return nil
		} else if err != nil {
			return err
		}
		if _, err := p.ProduceSync(ctx, &r); err != nil {
			return fmt.Errorf("outbox row %d: %w", r.Sequence, err)
		}
		reached("job produced")
		if _, err := db.ExecContext(ctx, `DELETE FROM outbox WHERE id = ?`, r.Sequence); err != nil {
			return err
		}
		reached("row deleted")
	}
}

// ship stores a job's shipment once, however often the job is delivered.
func ship(ctx context.Context, db *sql.DB, d *stream.Delivery) error {
	tx, err := db.BeginTx(ctx, nil)
	if err != nil {
		return err
	}
	defer tx.Rollback()
	res, err := tx.ExecContext(ctx, `INSERT INTO handled VALUES (?, ?, ?) ON CONFLICT DO NOTHING`,
		d.Topic, d.Partition, d.Offset)
	if err != nil {
		return err
	}
	if n, err := res.RowsAffected(); err != nil || n == 0 {
		return err // nil: an earlier attempt has committed
	}
	reached("key inserted")
	if _, err := tx.ExecContext(ctx, `INSERT INTO shipments VALUES (?)`, string(d.Value)); err != nil {
		return err
	}
	reached("shipment inserted")
	return tx.Commit()
}
