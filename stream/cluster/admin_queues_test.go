package cluster_test

import (
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/cluster"
	"github.com/runnelmq/runnel/stream/streamtest"
)

func requireExplained(t *testing.T, c stream.Client, group string, at stream.TopicPartition, want string) {
	t.Helper()
	xs := kit.Must(c.Admin().Explain(t.Context(), group))(t)
	says := func(x stream.Explanation) bool { return x.TopicPartition == at && strings.Contains(x.Text, want) }
	if !slices.ContainsFunc(xs, says) {
		t.Fatalf("%q does not say %q of %s", xs, want, at)
	}
}

// An operator lists, explains, rewinds and deletes a queue.
func TestQueueAdmin(t *testing.T) {
	withQueues(t, func(t *testing.T, c stream.Client, cfg stream.QueueConfig) {
		ctx, a, at := t.Context(), c.Admin(), tp("t", 0)
		p := newProducer(t, c, stream.ProducerConfig{Partitioner: stream.ManualPartitioner()})
		old := &stream.Record{Topic: "t", Value: []byte("0"), Timestamp: time.Now().Add(-time.Hour)}
		kit.Must(p.ProduceSync(ctx, old))(t)
		fill(t, c, at, 1, 5)
		cfg.Topics = []string{"missing", "t"}
		q := kit.Must(c.NewQueue(ctx, cfg))(t)
		i := kit.Must(a.Groups(ctx, cfg.Group))(t)[0].Queue
		kit.Eq(t, "at first", []any{i.Ready, i.Oldest >= time.Hour}, []any{int64(5), true})
		kit.Check(t, q.Accept(ctx, receive(t, q, "0", 1)))
		kit.Eq(t, "a finished record has no age", kit.Must(a.Groups(ctx))(t)[0].Queue.Oldest < time.Hour, true)
		receive(t, q, "1", 1)
		kit.Check(t, q.Accept(ctx, receive(t, q, "2", 1)))
		g := kit.Must(a.Groups(ctx))(t)[0]
		kit.Eq(t, "group", []any{g.Group, g.State, len(g.Members), g.Offsets[at].Offset, g.Lag[at].Records},
			[]any{cfg.Group, "Stable", 0, int64(1), int64(3)})
		i = g.Queue
		kit.Eq(t, "queue", []any{i.Topics, i.Open, i.MaxAttempts, i.Lease, i.Ready, i.InWork, len(i.Partitions)},
			[]any{cfg.Topics, 1, 3, cfg.Lease, int64(2), int64(1), 2})
		requireExplained(t, c, cfg.Group, tp("missing", 0), "no topic")
		kit.ErrorOf(t, "delete while open", a.DeleteGroup(ctx, cfg.Group), stream.ErrGroupNotEmpty)
		kit.ErrorOf(t, "set while open", a.SetOffsets(ctx, cfg.Group, stream.Offsets{at: {}}), stream.ErrGroupNotEmpty)
		kit.Check(t, q.Close(ctx))
		requireExplained(t, c, cfg.Group, at, "no worker")

		kit.ErrorOf(t, "past the end", a.SetOffsets(ctx, cfg.Group, stream.Offsets{at: {Offset: 6}}), stream.ErrOffsetOutOfRange)
		kit.Must(a.ResetOffsets(ctx, cfg.Group, stream.ToShift(1)))(t)
		kit.Eq(t, "ready", kit.Must(a.Groups(ctx, cfg.Group))(t)[0].Queue.Ready, 3)
		q = kit.Must(c.NewQueue(ctx, cfg))(t)
		receive(t, q, "2", 1)
		kit.Check(t, q.Close(ctx))
		kit.Check(t, a.DeleteGroup(ctx, cfg.Group))
		_, err := a.Groups(ctx, cfg.Group)
		kit.ErrorOf(t, "deleted", err, stream.ErrUnknownGroup)
		receive(t, kit.Must(c.NewQueue(ctx, cfg))(t), "0", 1)
	})
}

// A move does not give a consumer group's offsets to the cluster's queue of that name.
func TestGroupIsNotMovedOntoAQueue(t *testing.T) {
	onKafka(t, func(t *testing.T, c stream.Client, _ func() stream.Client) {
		endWithoutQueues(t, c)
		ctx, e := t.Context(), streamtest.New(t)
		q := kit.Must(c.NewQueue(ctx, stream.QueueConfig{Group: "taken", Topics: []string{"t"}}))(t)
		kit.Check(t, q.Close(ctx))
		create(t, e, "t", 1)
		kit.Check(t, e.Admin().SetOffsets(ctx, "taken", stream.Offsets{tp("t", 0): {}}))
		_, err := cluster.Move(ctx, e, c, cluster.MoveOptions{Switch: true})
		kit.ErrorOf(t, "Move", err, stream.ErrInconsistentProtocol)
	})
}
