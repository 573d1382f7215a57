// Broker serves a directory to Kafka clients and tools until it is interrupted. It prints its address.
//
//	go run ./examples/broker -dir /tmp/runnel-broker
//	echo hello | kcat -b 127.0.0.1:9092 -t greetings -P
//	kcat -b 127.0.0.1:9092 -t greetings -C -e
package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"log"
	"net"
	"os"
	"os/signal"
	"syscall"

	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/wire"
)

func main() {
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	if err := run(ctx, os.Args[1:], os.Stdout); err != nil {
		log.Fatal(err)
	}
}

func run(ctx context.Context, args []string, out io.Writer) (err error) {
	var o wire.Options
	flags := flag.NewFlagSet("broker", flag.ExitOnError)
	dir := flags.String("dir", "data", "directory of the engine")
	addr := flags.String("addr", "127.0.0.1:9092", "address to listen on; port 0 picks a free one")
	autoCreate := flags.Bool("auto-create", true, "create topics on first use")
	partitions := flags.Int("partitions", 1, "partitions of such a topic")
	flags.StringVar(&o.Advertise, "advertise", "", "host:port that clients are told to connect to")
	flags.BoolVar(&o.AllowRemote, "allow-remote", false, "permit an address beyond loopback, without authentication")
	flags.BoolVar(&o.ClampReplication, "clamp-replication", false, "accept topics with any replication factor")
	flags.BoolVar(&o.AckBeforeSync, "ack-before-sync", false, "answer acks=all without waiting for the disk")
	_ = flags.Parse(args) // exits on an error
	if flags.NArg() > 0 {
		return fmt.Errorf("unexpected argument %q; see -help", flags.Arg(0))
	}

	options := stream.Options{}
	if *autoCreate {
		options.AutoCreate = &stream.TopicConfig{Partitions: *partitions}
	}
	eng, err := stream.Open(*dir, &options)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, eng.Close()) }() // also closes the server
	ln, err := net.Listen("tcp", *addr)
	if err != nil {
		return err
	}
	srv, err := wire.Serve(eng, ln, &o)
	if err != nil {
		return err
	}
	fmt.Fprintln(out, srv.Addr())
	<-ctx.Done()
	return nil
}
