// Jobs is one job service in each size that docs/kafka/cluster.md describes. It sends a mail for each line of its input: once
// for each text, and in order for each first word. Then it works on until it is interrupted.
//
//	go run ./examples/outgrow/jobs -dir data                             # one process
//	go run ./examples/outgrow/jobs -dir data -remote file:///tmp/copy    # a second one, with another -dir, stands by
//	go run ./examples/outgrow/jobs -servers localhost:9092               # any number of these, beside runnel serve
//	go run ./examples/outgrow/jobs -servers kafka1:9092,kafka2:9092      # the same on Kafka
package main

import (
	"bufio"
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"log"
	"math"
	"os"
	"os/signal"
	"strings"
	"syscall"
	"time"

	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/cluster"
	"github.com/runnelmq/runnel/stream/job"
	"github.com/runnelmq/runnel/stream/remote/bucket"
)

func main() {
	dir := flag.String("dir", "", "the engine's directory")
	remote := flag.String("remote", "", "with -dir: the `URL` of its remote copy")
	servers := flag.String("servers", "", "a Runnel and its standbys, or brokers of Kafka, as host:port,host:port")
	flag.Parse()
	if (*dir == "") == (*servers == "") || (*remote != "" && *dir == "") {
		log.Fatal("give either -dir, with or without -remote, or -servers")
	}
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	c, err := open(ctx, *dir, *remote, *servers)
	if err == nil {
		err = errors.Join(serve(ctx, c, os.Stdin, os.Stdout), c.Close())
	}
	if err != nil {
		log.Fatal(err)
	}
}

// open is the only function that knows the size of the service.
func open(ctx context.Context, dir, remote, servers string) (stream.Client, error) {
	if servers != "" {
		return cluster.Connect(ctx, strings.Split(servers, ","), nil)
	}
	o := &stream.Options{}
	if remote != "" {
		store, err := bucket.Open(ctx, remote)
		if err != nil {
			return nil, err
		}
		o.Remote = &stream.Remote{Store: store, Name: "mailer", Sync: true}
		o.LockTimeout = math.MaxInt64
	}
	return stream.OpenContext(ctx, dir, o)
}

var mail = job.Kind[string]{Name: "mail", Key: recipient}

func recipient(line string) string {
	name, _, _ := strings.Cut(line, " ")
	return name
}

// serve returns nil when ctx ends.
func serve(ctx context.Context, c stream.Client, in io.Reader, out io.Writer) error {
	q, err := job.Open(ctx, c, job.Config{
		Name: "mails", Workers: 8, Queue: stream.QueueConfig{PerKey: 1, DedupWindow: 24 * time.Hour},
	})
	if err != nil {
		return err
	}
	mail.Handle(q, func(_ context.Context, j *job.Job[string]) error {
		_, err := fmt.Fprintln(out, "sent:", j.Args)
		return err
	})
	go enqueueLines(ctx, q, in)
	if err := q.Run(ctx); !errors.Is(err, context.Canceled) {
		return err
	}
	return nil
}

func enqueueLines(ctx context.Context, q *job.Queue, in io.Reader) {
	lines := bufio.NewScanner(in)
	for lines.Scan() {
		switch ticket, err := mail.Enqueue(ctx, q, lines.Text(), stream.JobID(lines.Text())); {
		case err != nil:
			log.Printf("%q: %v", lines.Text(), err)
		case ticket.Duplicate:
			log.Printf("%q is a repeat, and is not sent again", lines.Text())
		}
	}
	if err := lines.Err(); err != nil {
		log.Print(err)
	}
}
