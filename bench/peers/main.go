// Peers measures Runnel beside the systems that a Go program would use instead, and how its cost grows. It is a module
// of its own, so that programs that embed Runnel never download those systems.
//
//	go run -C bench/peers .                          all rows but growth/group and those below, as Markdown tables
//	go run -C bench/peers . -short                   the main rows, in about a minute
//	go run -C bench/peers . -reach -rounds 5         the rows that show how far one sync reaches
//	bench/on-ext4 8 go run -C bench/peers .          on ext4 with its journal, with a count of syncs; needs root
//	go run -C bench/peers . -run '^P5' -systems 'Runnel|bbolt'
//	go run -C bench/peers . -json > results.json
//	go run -C bench/peers . -from $PWD/results.json -charts $PWD/charts
//	go run -C bench/peers . -compare main,HEAD       Runnel at two commits from release 8 on, taking turns
//	go run -C bench/peers . -kafka HOST:PORT         also an Apache Kafka broker
//	go run -C bench/peers . -postgres URL            also River, DBOS and the outbox on a PostgreSQL server
//
// These rows take minutes, and run only if -run selects them:
//
//	go run -C bench/peers . -run ^sustained/   a million jobs or 60 s; one row is beside River, with -postgres also there
//	go run -C bench/peers . -run ^tenfold/     costs at two sizes; some rows need -kafka or -postgres
//
// These suites have systems of their own, and run only if -run selects them:
//
//	go run -C bench/peers . -run ^clients/   franz-go on Runnel and on kfake; with -kafka, also on that broker
//	go run -C bench/peers . -run ^workers/   workers with FullQueues; with -kafka also there, with -postgres beside River
//	go run -C bench/peers . -run ^state/     stream/state beside SQLite; with a JDK and Maven also Flink, and with -kafka Kafka Streams
//	go run -C bench/peers . -run ^nexmark/   the queries of Nexmark; with a JDK and Maven, five of them also on Flink
//	go run -C bench/peers . -run ^shards/    shards beside one processor; with -kafka also there, and beside Kafka Streams
//	go run -C bench/peers . -run ^link/      with -kafka, stream/cluster beside franz-go behind slow links; a row takes a minute
//	go run -C bench/peers . -run ^idle/      the CPU time of an idle service; it takes 45 s
//	go run -C bench/peers . -run ^remote/    the remote copy beside Litestream
//
// The last needs the programs minio, litestream and sqlite3 on the PATH; with -systems Runnel, only the first. MinIO keeps
// its objects in $TMPDIR. If that is on the disk of -dir, their syncs delay each other. -compare leaves out these rows,
// and link/, workers/kill, workers/deploy, state/kill, state/memory, shards/deploy and shards/memory.
//
// This module has only the adapters of those systems. The rows are in bench/internal/catalog, and
// bench/internal/versus measures them.
package main

import (
	"os"

	"github.com/runnelmq/runnel/bench/internal/harness"
	"github.com/runnelmq/runnel/bench/internal/versus"
)

func main() {
	versus.RunTrialIfChild(peers)
	os.Exit(versus.Run(harness.Interruptible(), peers, os.Args[1:], os.Stdout, os.Stderr))
}
