package drivers_test

import (
	"context"
	"database/sql"
	"fmt"

	_ "modernc.org/sqlite"

	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/job"
	"github.com/runnelmq/runnel/stream/outbox"
)

// Ship is the job that ships an item.
var Ship = job.Kind[string]{Name: "ship"}

// This is the program of docs/guides/outbox.md.
func Example() {
	ctx, cancel := context.WithCancel(context.Background())
	defer cancel()
	db, err := sql.Open("sqlite", ":memory:")
	check(err)
	defer db.Close()
	db.SetMaxOpenConns(1)
	_, err = db.Exec("CREATE TABLE orders (item TEXT); CREATE TABLE shipments (item TEXT)")
	check(err)
	client, err := stream.OpenMemory(nil)
	check(err)
	defer client.Close()
	q, err := job.Open(ctx, client, job.Config{Name: "shipping"})
	check(err)
	stopped := make(chan error)

	box := outbox.New(db, outbox.Config{Dialect: outbox.SQLite}) // or outbox.Postgres
	_, err = db.ExecContext(ctx, box.Schema())                   // or put the statements into a migration
	check(err)
	go func() { stopped <- box.Run(ctx, client) }()

	ticket, err := order(ctx, db, box, q, "lamp")
	check(err)

	Ship.Handle(q, func(ctx context.Context, j *job.Job[string]) error {
		for range 2 { // as after a crash between the commit and the acknowledgement
			check(ship(ctx, db, box, j))
		}
		return nil
	})
	go func() { stopped <- q.Run(ctx) }()
	check(ticket.Wait(ctx))
	var shipped string
	check(db.QueryRow("SELECT group_concat(item) FROM shipments").Scan(&shipped))
	fmt.Println(shipped)

	cancel()
	fmt.Println(<-stopped)
	fmt.Println(<-stopped)
	// Output:
	// lamp
	// context canceled
	// context canceled
}

func check(err error) {
	if err != nil {
		panic(err)
	}
}

func order(ctx context.Context, db *sql.DB, box *outbox.Outbox, q *job.Queue, item string) (t outbox.Ticket, err error) {
	tx, err := db.BeginTx(ctx, nil)
	if err != nil {
		return t, err
	}
	defer tx.Rollback()
	if _, err := tx.ExecContext(ctx, "INSERT INTO orders VALUES ($1)", item); err != nil {
		return t, err
	}
	if t, err = outbox.Enqueue(ctx, box, tx, q, Ship, item); err != nil {
		return t, err
	}
	defer box.Notify() // after the commit, so that the relay need not wait for its next poll
	return t, tx.Commit()
}

func ship(ctx context.Context, db *sql.DB, box *outbox.Outbox, j *job.Job[string]) error {
	tx, err := db.BeginTx(ctx, nil)
	if err != nil {
		return err
	}
	defer tx.Rollback()
	first, err := box.Once(ctx, tx, j.Delivery)
	if err != nil || !first {
		return err // nil if an earlier attempt has committed
	}
	if _, err := tx.ExecContext(ctx, "INSERT INTO shipments VALUES ($1)", j.Args); err != nil {
		return err
	}
	return tx.Commit()
}
