// This program is the relay of a release. TestBesideTheRelease builds it in a copy of that commit.
//
//	relay DRIVER SOURCE SERVER
//
// It executes the schema, and runs the relay until its standard input ends. Like a supervisor, it starts the relay again after
// ErrFenced, and prints a line for that.
package main

import (
	"context"
	"database/sql"
	"errors"
	"fmt"
	"io"
	"log"
	"os"
	"time"

	_ "github.com/jackc/pgx/v5/stdlib"
	_ "modernc.org/sqlite"

	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/cluster"
	"github.com/runnelmq/runnel/stream/outbox"
)

func main() {
	ctx, stop := context.WithCancel(context.Background())
	go func() {
		_, _ = io.Copy(io.Discard, os.Stdin)
		stop()
	}()
	if err := run(ctx, os.Args[1], os.Args[2], os.Args[3]); ctx.Err() == nil {
		log.Fatal(err)
	}
}

func run(ctx context.Context, driver, source, server string) error {
	db, err := sql.Open(driver, source)
	if err != nil {
		return err
	}
	config := outbox.Config{Poll: 20 * time.Millisecond}
	if driver == "pgx" {
		config.Dialect = outbox.Postgres
	}
	box := outbox.New(db, config)
	if _, err := db.ExecContext(ctx, box.Schema()); err != nil {
		return err
	}
	client, err := cluster.Connect(ctx, []string{server}, &cluster.Options{FullQueues: true})
	if err != nil {
		return err
	}
	defer client.Close()
	for {
		if err := box.Run(ctx, client); !errors.Is(err, stream.ErrFenced) {
			return err
		}
		fmt.Println("fenced")
	}
}
