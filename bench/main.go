// Bench measures Runnel beside what the machine itself can do.
//
//	go run ./bench                       all workloads, about five minutes
//	go run ./bench -run '^P1$' -json     one of them, as a line of JSON
//
// Each workload is done by Runnel, through package stream, and by limit loops: the least code that does the same work
// on the same records with the same durability, without being a log that a program could use. They take turns within
// each round, and what counts is the ratio of their medians: it says more than a rate, which is that of a machine.
//
// Everything that any side writes is read back and compared, every byte, order and number. What is not right is an
// error and exit status 1, and no result.
//
// # Structure
//
// The rows are defined in internal/catalog, and internal/harness takes and prints the figures. Each kind of work has a
// file here, which prepares a job: sides, the first of which is Runnel. Records come from one generator and are compared
// by one checker (internal/dataset). The limits' logs are in internal/machine. The module in peers compares Runnel with
// other systems.
package main

import (
	"os"

	"github.com/runnelmq/runnel/bench/internal/harness"
	"github.com/runnelmq/runnel/stream"
)

func main() {
	os.Exit(run(harness.Interruptible(), os.Args[1:], os.Stdout, os.Stderr, openEngine))
}

func openEngine(dir string) (stream.Client, error) { return stream.Open(dir, nil) }
