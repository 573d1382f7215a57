// Runnel looks inside a data directory and changes it, whether or not a program has it open.
// See docs/operating/cli.md, or run runnel --help.
package main

import (
	"context"
	"os"
	"os/signal"
	"syscall"
)

func main() {
	// A closed pipe becomes a write error, so that an open engine is closed in order.
	signal.Ignore(syscall.SIGPIPE)
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	context.AfterFunc(ctx, stop) // a second signal ends the process at once
	os.Exit(newApp(ctx, os.Stdin, os.Stdout, os.Stderr).execute(os.Args[1:]))
}
