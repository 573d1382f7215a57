// Outbox ties jobs to changes in a SQLite database: each stored order is shipped once, wherever the process stops.
//
//	go run . -dir /tmp/runnel-outbox apples pears
//
// It stores an order for each argument, ships all open orders, and exits. The pattern is in outbox.go. A service would
// call relay on one goroutine, at its start, after each order and again after an error, and ship from Queue.Run.
package main

import (
	"context"
	"database/sql"
	"errors"
	"flag"
	"fmt"
	"log"
	"net/url"
	"path/filepath"

	"github.com/runnelmq/runnel/stream"
	_ "modernc.org/sqlite"
)

const topic, queue = "orders", "shipping"

func main() {
	dir := flag.String("dir", "data", "directory for the database and the engine")
	flag.Parse()
	if err := run(context.Background(), *dir, flag.Args()...); err != nil {
		log.Fatal(err)
	}
}

func run(ctx context.Context, dir string, items ...string) (err error) {
	eng, err := stream.Open(filepath.Join(dir, "runnel"), nil)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, eng.Close()) }()
	db, err := openDB(dir)
	if err != nil {
		return err
	}
	defer db.Close()
	if _, err := db.ExecContext(ctx, schema); err != nil {
		return err
	}
	// Sequences count in each partition. With several, give records a key, so that a repeat goes to the same one.
	if _, err := eng.Admin().EnsureTopic(ctx, topic, stream.TopicConfig{Partitions: 1}); err != nil {
		return err
	}
	p, err := eng.NewProducer(ctx, stream.ProducerConfig{Name: "outbox"})
	if err != nil {
		return err
	}
	for _, item := range items {
		if err := order(ctx, db, item); err != nil {
			return fmt.Errorf("order %.20q: %w", item, err)
		}
		reached("order committed")
	}
	if err := relay(ctx, db, p); err != nil {
		return err
	}
	return shipAll(ctx, db, eng)
}

// openDB opens the database with synced commits. Otherwise a power cut could undo a commit that the queue relies on.
func openDB(dir string) (*sql.DB, error) {
	return sql.Open("sqlite", "file:"+url.PathEscape(filepath.Join(dir, "shop.db"))+
		"?_pragma=busy_timeout(10000)&_pragma=journal_mode(WAL)&_pragma=synchronous(FULL)&_pragma=fullfsync(1)")
}

// shipAll works until the queue is empty. After an error the job stays in the queue for the next run.
func shipAll(ctx context.Context, db *sql.DB, eng *stream.Engine) error {
	q, err := eng.NewQueue(ctx, stream.QueueConfig{Group: queue, Topics: []string{topic}, MaxAttempts: -1})
	if err != nil {
		return err
	}
	for {
		if m := eng.Metrics().Queues[queue]; m.Ready+m.Waiting == 0 {
			return nil
		}
		ds, err := q.Receive(ctx, 1)
		if err != nil {
			return err
		}
		reached("job delivered")
		if err := ship(ctx, db, ds[0]); err != nil {
			return err
		}
		reached("shipment committed")
		if err := q.Accept(ctx, ds...); err != nil {
			return err
		}
		reached("job accepted")
		fmt.Printf("shipped %s\n", ds[0].Value)
	}
}
