// Runnel looks inside a data directory and changes it, whether or not a program has it open.
// See [the manual], or run runnel --help.
//
// # Cost
//
// A command costs about as much as the size of its result suggests, with these exceptions:
//
//   - On a closed directory, it first reads the metadata and lists the directories of the partitions. For each partition
//     that it reads, it loads the indexes of the last segment. With --since it also looks at the end of each older segment.
//   - If a program has the directory open but serves no socket, it reads the whole last segment of each partition that it
//     needs. runnel topics then reads one file for each topic.
//   - runnel txns on a closed directory opens every log that has records, and runnel verify reads everything.
//   - runnel state loads the whole state of a processor, unless that runs in the program which it asks.
//
// [the manual]: https://github.com/runnelmq/runnel/blob/main/docs/operating/cli.md
package main

import (
	"context"
	"os"
	"os/signal"
	"syscall"
)

func main() {
	// A closed pipe becomes a write error, so that an open engine is closed in order. The signal is caught and not ignored, since the
	// processes that torture starts would ignore it too.
	signal.Notify(make(chan os.Signal, 1), syscall.SIGPIPE)
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	context.AfterFunc(ctx, stop) // a second signal ends the process at once
	os.Exit(newApp(ctx, os.Stdin, os.Stdout, os.Stderr).execute(os.Args[1:]))
}
