// Command accesslog prints the hours, days and sessions of a web server's access log, and exits. The log is in the Common or Combined
// format of Apache and nginx, in any order, and may be compressed with gzip. traffic.go has the stream processing.
//
//	go run ./examples/accesslog examples/accesslog/testdata/access.log
//	go run ./examples/accesslog -zone Asia/Kolkata /var/log/nginx/access.log*
//
// Each line that it cannot read is reported with its number, and left out.
package main

import (
	"context"
	"errors"
	"flag"
	"io"
	"log"
	"log/slog"
	"os"
	"os/signal"
	"syscall"
	"time"
	_ "time/tzdata" // for systems without zone files

	"github.com/runnelmq/runnel/stream"
)

func main() {
	log.SetFlags(0)
	slog.SetLogLoggerLevel(slog.LevelWarn)
	zoneName := flag.String("zone", "UTC", "the time zone of the hours and days, such as Europe/Paris or Local")
	flag.Parse()
	if flag.NArg() == 0 {
		log.Fatal("usage: accesslog [-zone name] file...")
	}
	zone, err := time.LoadLocation(*zoneName)
	if err != nil {
		log.Fatal(err)
	}
	// With SIGPIPE caught, the temporary directory is also removed if the output goes to head.
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM, syscall.SIGPIPE)
	defer stop()
	if err := run(ctx, flag.Args(), zone, os.Stdout, os.Stderr); err != nil && !errors.Is(err, syscall.EPIPE) {
		log.Fatal(err)
	}
}

func run(ctx context.Context, paths []string, zone *time.Location, out, warnings io.Writer) error {
	dir, err := os.MkdirTemp("", "runnel-accesslog")
	if err != nil {
		return err
	}
	defer os.RemoveAll(dir)
	eng, err := stream.Open(dir, nil)
	if err != nil {
		return err
	}
	defer eng.Close()
	if err := importLogs(ctx, eng, paths, warnings); err != nil {
		return err
	}

	p, err := newProcessor(eng, zone)
	if err != nil {
		return err
	}
	ctx, stop := context.WithCancel(ctx)
	stopped := make(chan error, 1)
	go func() { stopped <- p.Run(ctx) }()
	defer func() {
		stop()
		<-stopped
	}()

	// Drain handles all requests, and then closes all windows. If Run fails, Drain returns its error.
	if err := p.Drain(ctx); err != nil {
		return err
	}
	return printReport(ctx, p, zone, out)
}
