// Bench measures Runnel beside what the machine itself can do.
//
//	go run ./bench                       most rows, as Markdown tables
//	go run ./bench -run '^P1$' -json     one of them, as a line of JSON
//	go run ./bench -run '^P1$' -cpuprofile cpu.out
//	go run ./bench -run ^state/          stream/state: sums, a meter, and a large state
//	go run ./bench -run ^nexmark/        the queries of package nexmark
//	go run ./bench -run ^shards/         a processor with shards beside one without; most rows need -kafka
//	go run ./bench -run ^sustained/      queues that run a million jobs, or for 60 s
//	go run ./bench -run ^tenfold/        costs at their usual size, and at ten times that
//
// The last five take minutes, so they run only if -run selects them. -records sets the number of events, of which Nexmark has half,
// and that of the sustained jobs. The sizes in tenfold/ follow it.
//
// The machine is the least code that does a row's work on the same records with the same durability. It is not a log
// that a program could use. Rows of groups, commits and transactions have only Runnel.
//
// Everything that is written is read back and compared. A difference gives exit status 1 and no figures for that row.
//
// Each measurement has a process of its own. With -cpuprofile or -memprofile they all run in this process instead,
// except those that need a kill, which the profile leaves out.
//
// The rows are defined in internal/catalog, and internal/versus measures them. The module in peers is the same runner
// with other systems added, also for the suites clients/, workers/, remote/ and idle/. The program in
// figures makes the figures of the manual.
//
// # Method
//
// The systems take turns within each round, and a figure is the median of the rounds. The manual marks a figure whose
// rounds overlap with those of the best alternative. Runnel has its default settings. The machine is only a rough guide,
// and Runnel can exceed it in a short burst.
//
// A trial runs beside a live heap of 64 MiB, as in a real program, unless it reports memory or is a script.
// CPU time is that of the whole process, with the benchmark's own checks, and without servers and the kernel's threads.
//
// A measurement lasts for -time. In the rows of synced calls, Runnel works for at least -sustain, so that it pays for a
// background sync too. The default is too short for the syncs that the journal postpones; -sustain 12s includes them.
// In sustained/, the callers stop after -records jobs or 300 times -time, and the clock runs until those jobs are done.
//
// In the output, Flushes are those of the device, for all processes, and Verified counts the records that were read back.
// The runner can count syncs only as root, with tracefs mounted, and its count of the disk's bytes includes what other
// programs write. The script on-ext4 takes care of both. Its loop device adds to the time of each sync.
//
// The script on-slow-disk runs a command on a disk like a cloud's instead: 125 MB/s, 3000 requests a second, and 1 ms for each.
//
// # Go benchmarks
//
// These measure the rest. Run one with go test PACKAGE -run '^$' -benchtime 1x -timeout 0 -bench NAME.
//
//	./stream/tests/queue  QueueSteady        the rate, the disk's bytes and the heap of a queue that runs for long
//	./stream/tests/queue  QueueBacklog       jobs that are scheduled, retrying, held or dead; -backlog sets their number
//	./stream/tests/queue  QueueFirstRetries  retries from large compressed batches
//	./stream/tests/queue  QueueIdleHeap      the heap of idle queues
//	./stream/tests/queue  Metrics$           Metrics with many partitions
//	./stream/web          Many, OpenPage     the screens of the web page, and what an open page costs a producer
//	./stream/cluster      Produce            producing to Kafka, beside franz-go alone; it needs -kafka 1
//	./cmd/runnel          Growth, Topics     every method of Admin and every command, at several sizes
package main

import (
	"os"

	"github.com/runnelmq/runnel/bench/internal/harness"
	"github.com/runnelmq/runnel/bench/internal/versus"
)

func main() {
	versus.RunTrialIfChild(nil)
	os.Exit(versus.RunAlone(harness.Interruptible(), os.Args[1:], os.Stdout, os.Stderr))
}
