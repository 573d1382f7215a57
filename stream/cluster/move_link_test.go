package cluster_test

import (
	"context"
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/internal/test/slowlink"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/cluster"
	"github.com/runnelmq/runnel/stream/streamtest"
)

func requireMoved(ctx context.Context, t *testing.T, b *farBroker, partitions int, rs []stream.Record, o cluster.MoveOptions) {
	t.Helper()
	source := streamtest.New(t)
	storeInBatches(t, source, partitions, 1<<20, rs)
	o.Switch = true
	info := kit.Must(cluster.Move(ctx, source, b.client, o))(t)
	kit.Eq(t, "verified", info.Records, int64(len(rs)))
	kit.Eq(t, "stored", len(streamtest.ReadAll(t, b.Engine, "t")), len(rs))
	awaitEachKeyOnce(ctx, t, b.Engine, "t", len(rs))
}

func TestFarMove(t *testing.T) {
	kit.Slow(t)
	for _, partitions := range kit.Size([]int{4}, []int{1, 8}) {
		onSlowLinks(t, func(ctx context.Context, t *testing.T, b *farBroker) {
			requireMoved(ctx, t, b, partitions, noise("t", kit.Size(800, 5000), 2000), cluster.MoveOptions{})
		})
	}
}

func TestFarMoveOfLargeRecords(t *testing.T) {
	onSlowLinks(t, func(ctx context.Context, t *testing.T, b *farBroker) {
		requireMoved(ctx, t, b, 4, noise("t", kit.Size(1, 10), 1_000_000), cluster.MoveOptions{})
	})
}

// Behind a proxy, a chunk that has timed out can still arrive.
func TestFarMoveShrinksAndGrows(t *testing.T) {
	kit.Slow(t)
	for _, isProxy := range []bool{false, true} {
		config := slowlink.Config{Rate: fast, RoundTrip: roundTrip, Buffer: 4 << 20, IgnoresResets: isProxy}
		onLink(t, config, func(ctx context.Context, t *testing.T, b *farBroker) {
			var lastSlow time.Time
			requireMoved(ctx, t, b, 1, noise("t", 2500, 2000), cluster.MoveOptions{Progress: func(done, _ int64) {
				if done < 800 {
					b.link.SetRate(slowest)
					lastSlow = time.Now()
				} else {
					b.link.SetRate(fast)
				}
			}})
			if took := time.Since(lastSlow); took > 10*time.Second && !isProxy {
				t.Errorf("the rest took %v", took)
			}
		})
	}
}
