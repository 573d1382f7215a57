package main

import (
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"os/exec"
	"os/signal"
	"path/filepath"
	"syscall"

	"github.com/twmb/franz-go/pkg/kfake"

	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/wire"
)

// pipeAddress stands for a broker without a port.
const pipeAddress = "127.0.0.1:1"

type broker struct {
	name  string
	rival string // the broker that it is compared with
	start starter
	endpoint
}

type starter func(dir string) (endpoint, error)

// An endpoint is a running broker.
type endpoint struct {
	addr string
	dial wire.DialFunc // nil for TCP
	stop func() error
}

// brokers pairs like with like. Beside kfake, Runnel keeps its data in memory and shares the client's process. Beside
// Kafka, it has files and a process of its own.
func brokers(kafka string) []*broker {
	bs := []*broker{
		{name: "runnel/pipe", rival: "kfake/pipe", start: inMemory(true)},
		{name: "kfake/pipe", start: fake(true)},
		{name: "limit/pipe", rival: "kfake/pipe", start: leastBroker(true)},
		{name: "runnel/tcp", rival: "kfake/tcp", start: inMemory(false)},
		{name: "kfake/tcp", start: fake(false)},
		{name: "limit/tcp", rival: "kfake/tcp", start: leastBroker(false)},
		{name: "runnel/written", rival: "kafka", start: child("written")},
		{name: "runnel/synced", rival: "kafka", start: child("synced")},
	}
	if kafka == "" {
		return bs
	}
	return append(bs, &broker{name: "kafka", start: func(string) (endpoint, error) {
		return endpoint{addr: kafka, stop: func() error { return nil }}, nil
	}})
}

func fake(pipes bool) starter {
	return func(string) (e endpoint, _ error) {
		opts := []kfake.Opt{kfake.NumBrokers(1)}
		if pipes {
			var network kfake.VirtualNetwork
			opts, e.dial = append(opts, kfake.ListenFn(network.Listen)), network.DialContext
		}
		cluster, err := kfake.NewCluster(opts...)
		if err != nil {
			return e, err
		}
		e.addr, e.stop = cluster.ListenAddrs()[0], func() error { cluster.Close(); return nil }
		return e, nil
	}
}

func inMemory(pipes bool) starter {
	return func(string) (endpoint, error) {
		eng, err := stream.OpenMemory(nil)
		if err != nil {
			return endpoint{}, err
		}
		if pipes {
			return endpoint{pipeAddress, wire.Dialer(eng), eng.Close}, nil
		}
		return listen(eng, nil)
	}
}

// listen serves eng on loopback, and owns it.
func listen(eng *stream.Engine, o *wire.Options) (endpoint, error) {
	ln, err := net.Listen("tcp", "127.0.0.1:0")
	if err == nil {
		_, err = wire.Serve(eng, ln, o)
	}
	if err != nil {
		return endpoint{}, errors.Join(err, eng.Close())
	}
	return endpoint{addr: ln.Addr().String(), stop: eng.Close}, nil
}

// childArg starts this program as a broker. A durability and a directory follow it.
const childArg = "serve"

func child(durability string) starter {
	return func(dir string) (e endpoint, _ error) {
		self, err := os.Executable()
		if err != nil {
			return e, err
		}
		cmd := exec.Command(self, childArg, durability, filepath.Join(dir, durability))
		cmd.Stderr = os.Stderr
		in, err := cmd.StdinPipe()
		if err != nil {
			return e, err
		}
		out, err := cmd.StdoutPipe()
		if err != nil {
			return e, err
		}
		if err := cmd.Start(); err != nil {
			return e, err
		}
		e.stop = func() error { return errors.Join(in.Close(), cmd.Wait()) }
		if _, err := fmt.Fscanln(out, &e.addr); err != nil {
			return e, errors.Join(err, e.stop())
		}
		return e, nil
	}
}

// serveIfChild does not return in a child. That prints its address, and serves until its input ends.
func serveIfChild() {
	if len(os.Args) != 4 || os.Args[1] != childArg {
		return
	}
	signal.Ignore(os.Interrupt, syscall.SIGTERM)
	eng, err := stream.Open(os.Args[3], nil)
	if err != nil {
		exit(err)
	}
	e, err := listen(eng, &wire.Options{AckBeforeSync: os.Args[2] == "written"})
	if err != nil {
		exit(err)
	}
	fmt.Println(e.addr)
	_, _ = io.Copy(io.Discard, os.Stdin)
	exit(e.stop())
}
