package cluster_test

import (
	"context"
	"testing"

	"github.com/runnelmq/runnel/stream"
)

// The function returns at once, and its records use up the transaction's time afterwards.
func TestFarProcessCommitsABacklog(t *testing.T) {
	onSlowLinks(t, func(ctx context.Context, t *testing.T, b *farBroker) {
		storeInBatches(t, b.Engine, 4, 16<<10, noise("t", 600, 1))
		create(t, b.Engine, "out", 4)
		config := stream.ProcessConfig{Consumer: groupOfT, Producer: stream.ProducerConfig{TransactionalID: "far"}}
		defer runUntilStopped(ctx, t, func(ctx context.Context) error {
			return b.client.Process(ctx, config, func(ctx context.Context, tx stream.Txn, rs []stream.Record) error {
				for _, r := range rs {
					tx.Produce(ctx, &stream.Record{Topic: "out", Key: r.Key, Value: make([]byte, 3000)}, nil)
				}
				return nil
			})
		})()
		awaitEachKeyOnce(ctx, t, b.Engine, "out", 600)
	})
}
