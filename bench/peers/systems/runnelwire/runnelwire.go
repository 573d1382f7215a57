// Package runnelwire adapts Runnel behind the Kafka protocol, with the client of package kafka.
package runnelwire

import (
	"context"
	"errors"
	"net"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/runnelmq/runnel/bench/peers/systems/kafka"
	"github.com/runnelmq/runnel/bench/store"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/wire"
)

// pipeAddress stands for a broker without a port. The dialer ignores it.
const pipeAddress = "127.0.0.1:1"

// Open is a store.Open of an engine on disk, reached over pipes. It always syncs.
func Open(ctx context.Context, c store.Config) (store.Log, error) {
	e, err := stream.Open(c.Dir, nil)
	if err != nil {
		return nil, err
	}
	return serve(ctx, c, e)
}

// OpenInMemory is a store.Open of an engine without files.
func OpenInMemory(ctx context.Context, c store.Config) (store.Log, error) {
	e, err := stream.OpenMemory(nil)
	if err != nil {
		return nil, err
	}
	return serve(ctx, c, e)
}

// serve owns the engine.
func serve(ctx context.Context, c store.Config, e *stream.Engine) (store.Log, error) {
	stop := func() { _ = e.Close() } // the records have been verified, or the trial has failed
	if c.Transport != store.TCP {
		return kafka.OpenLocal(ctx, c, stop, kgo.SeedBrokers(pipeAddress), kgo.Dialer(wire.Dialer(e)))
	}
	address, err := Listen(e, nil)
	if err != nil {
		return nil, errors.Join(err, e.Close())
	}
	return kafka.OpenLocal(ctx, c, stop, kgo.SeedBrokers(address))
}

// Listen serves an engine on a free port of loopback, until the engine is closed.
func Listen(e *stream.Engine, o *wire.Options) (address string, _ error) {
	ln, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		return "", err
	}
	_, err = wire.Serve(e, ln, o)
	return ln.Addr().String(), err
}
