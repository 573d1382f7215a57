package runnelwire

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log"
	"os"
	"os/exec"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/runnelmq/runnel/bench/peers/systems/kafka"
	"github.com/runnelmq/runnel/bench/store"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/wire"
)

// childArg starts this program as a server. A durability and a directory follow it.
const childArg = "serve"

// OpenServer returns a store.Open of an engine in a process of its own. The durability is "synced" or "written".
func OpenServer(durability string) store.Open {
	return func(ctx context.Context, c store.Config) (store.Log, error) {
		self, err := os.Executable()
		if err != nil {
			return nil, err
		}
		cmd := exec.Command(self, childArg, durability, c.Dir)
		cmd.Stderr = os.Stderr
		in, err := cmd.StdinPipe()
		if err != nil {
			return nil, err
		}
		out, err := cmd.StdoutPipe()
		if err != nil {
			return nil, err
		}
		if err := cmd.Start(); err != nil {
			return nil, err
		}
		var address string
		if _, err := fmt.Fscanln(out, &address); err != nil {
			return nil, errors.Join(err, cmd.Wait())
		}
		stop := func() {
			_ = in.Close()
			_ = cmd.Wait() // the records have been verified, or the trial has failed
		}
		return kafka.OpenLocal(ctx, c, stop, kgo.SeedBrokers(address))
	}
}

// ServeIfChild does not return in a process of OpenServer. That prints its address, and serves until its input ends. It
// then exits without closing the engine, whose directory the runner may be removing.
func ServeIfChild() {
	if len(os.Args) != 4 || os.Args[1] != childArg {
		return
	}
	e, err := stream.Open(os.Args[3], nil)
	if err != nil {
		log.Fatal(err)
	}
	address, err := Listen(e, &wire.Options{AckBeforeSync: os.Args[2] == "written"})
	if err != nil {
		log.Fatal(err)
	}
	fmt.Println(address)
	_, _ = io.Copy(io.Discard, os.Stdin)
	os.Exit(0)
}
