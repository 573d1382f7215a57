// Package runnelwire adapts Runnel behind the Kafka protocol, with the client of package kafka.
package runnelwire

import (
	"context"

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
	stop := func() { _ = e.Close() } // the records have been verified, or the trial has failed
	return kafka.OpenLocal(ctx, c, stop, kgo.SeedBrokers(pipeAddress), kgo.Dialer(wire.Dialer(e)))
}
