// Command oldmember copies a topic with Process until its standard input ends. TestRollingDeploy builds it with the
// library of an earlier version.
//
//	oldmember BROKERS GROUP ID ASSIGNOR
package main

import (
	"context"
	"errors"
	"io"
	"log"
	"os"
	"strings"

	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/cluster"
)

func main() {
	brokers, group, id, assignor := os.Args[1], os.Args[2], os.Args[3], os.Args[4]
	ctx, cancel := context.WithCancel(context.Background())
	go func() {
		_, _ = io.Copy(io.Discard, os.Stdin)
		cancel()
	}()
	c, err := cluster.Connect(ctx, strings.Split(brokers, ","), nil)
	if err != nil {
		log.Fatal(err)
	}
	defer c.Close()

	cfg := stream.ProcessConfig{
		Producer: stream.ProducerConfig{TransactionalID: id},
		Consumer: stream.ConsumerConfig{Group: group, Topics: []string{group + "-in"}, Reset: stream.ResetEarliest},
	}
	for _, a := range []stream.Assignor{
		stream.CooperativeStickyAssignor(), stream.UniformAssignor(), stream.RangeAssignor(),
		stream.RoundRobinAssignor(), stream.StickyAssignor(),
	} {
		if a.Name() == assignor {
			cfg.Consumer.Assignors = []stream.Assignor{a}
		}
	}
	err = c.Process(ctx, cfg, func(ctx context.Context, tx stream.Txn, rs []stream.Record) error {
		for _, r := range rs {
			tx.Produce(ctx, &stream.Record{Topic: group + "-out", Key: []byte(id), Value: r.Value}, nil)
		}
		return nil
	})
	if !errors.Is(err, context.Canceled) {
		log.Fatal(err)
	}
}
