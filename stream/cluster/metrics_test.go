package cluster_test

import (
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
)

var _ func(stream.Client) stream.Metrics = stream.Client.Metrics

// Metrics has the engine's figures for producers and queues, also for closed ones.
func TestClientMetrics(t *testing.T) {
	withQueues(t, func(t *testing.T, c stream.Client, cfg stream.QueueConfig) {
		ctx := t.Context()
		fill(t, c, tp("t", 0), 0, 2)
		fill(t, c, tp("t", 0), 2, 6)
		q := kit.Must(c.NewQueue(ctx, cfg))(t)
		kit.Check(t, q.Accept(ctx, receive(t, q, "0", 1)))
		kit.Check(t, q.Close(ctx))
		q = kit.Must(c.NewQueue(ctx, cfg))(t)
		kit.Check(t, q.Reject(ctx, nil, receive(t, q, "1", 1)))
		kit.Check(t, q.Release(ctx, time.Hour, receive(t, q, "2", 1)))
		receive(t, q, "3", 1)
		kit.Await(t, hang, "the backlog is known", func() bool { return c.Metrics().Queues[cfg.Group].Ready == 2 })
		m := c.Metrics()
		p, s := m.Producers[""], m.Queues[cfg.Group]
		kit.Eq(t, "producers", []int64{m.AppendedRecords, p.Records, p.BufferMemory}, []int64{6, 6, 0})
		kit.Eq(t, "queue", []int64{s.Delivered, s.Accepted, s.Died, s.Released, s.Expired, s.InWork, s.Waiting},
			[]int64{4, 1, 1, 1, 0, 1, 1})
		kit.Eq(t, "waits and runs", []int64{s.WaitTimes.Count(), s.RunTimes.Count()}, []int64{4, 3})
	})
}

// During an outage Metrics returns in time, with the last known backlog.
func TestClientMetricsInAnOutage(t *testing.T) {
	onFakeQueue(t, func(t *testing.T, q *fakeQueue) {
		fill(t, q.c, tp("t", 0), 0, 3)
		q.c.Metrics()
		q.k.Fault(kfake.Fault{Keys: []kmsg.Key{kmsg.ListOffsets}, Err: kerr.LeaderNotAvailable, Count: -1})
		start := time.Now()
		kit.Eq(t, "ready", q.c.Metrics().Queues["q"].Ready, 3)
		kit.Eq(t, "time", time.Since(start), 2*time.Second)
	})
}
