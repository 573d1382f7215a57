package cluster_test

import (
	"errors"
	"strings"
	"testing"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/cluster"
	"github.com/runnelmq/runnel/stream/streamtest"
)

const deleteFinished = "runnel.delete.finished"

// A cluster refuses to delete finished records, however that is asked for. Turning it off is no error.
func TestDeleteFinishedIsUnsupported(t *testing.T) {
	everywhere(t, func(t *testing.T, c stream.Client, _ func() stream.Client) {
		ctx, admin := t.Context(), c.Admin()
		want := either(c, nil, stream.ErrUnsupported)
		on, off := map[string]string{deleteFinished: "true"}, map[string]string{deleteFinished: "false"}
		kit.ErrorOf(t, "CreateTopic", admin.CreateTopic(ctx, "field", stream.TopicConfig{DeleteFinished: true}), want)
		kit.ErrorOf(t, "by name", admin.CreateTopic(ctx, "name", stream.TopicConfig{Config: on}), want)

		kit.Check(t, admin.CreateTopic(ctx, "t", stream.TopicConfig{Config: off}))
		_, err := admin.EnsureTopic(ctx, "t", stream.TopicConfig{DeleteFinished: true})
		kit.ErrorOf(t, "EnsureTopic", err, want)
		kit.ErrorOf(t, "AlterTopic", admin.AlterTopic(ctx, "t", on), want)
		kit.Check(t, errors.Join(admin.AlterTopic(ctx, "t", off), admin.AlterTopic(ctx, "t", nil, deleteFinished)))
	})
}

// The move copies what is left between the gaps, leaves out the setting, and says so.
func TestMoveWithoutFinishedRecords(t *testing.T) {
	onMoveTargets(t, func(t *testing.T, c stream.Client, _ func() stream.Client) {
		ctx, e, at := t.Context(), streamtest.New(t), tp("swept", 0)
		kit.Check(t, e.Admin().CreateTopic(ctx, "swept", stream.TopicConfig{SegmentBytes: 1024}))
		p := newProducer(t, e, stream.ProducerConfig{})
		for _, value := range []string{"dead", strings.Repeat("x", 900), strings.Repeat("y", 950), "last"} {
			kit.Must(p.ProduceSync(ctx, &stream.Record{Topic: "swept", Value: []byte(value)}))(t)
		}
		q := kit.Must(e.NewQueue(ctx, stream.QueueConfig{Group: "sweeper", Topics: []string{"swept"}}))(t)
		kit.Check(t, q.Reject(ctx, nil, kit.Must(q.Receive(ctx, 1))(t)...))
		for range 2 {
			kit.Check(t, q.Accept(ctx, kit.Must(q.Receive(ctx, 1))(t)...))
		}
		kit.Check(t, q.Close(ctx))
		kit.Check(t, e.Admin().AlterTopic(ctx, "swept", map[string]string{deleteFinished: "true"}))
		kit.Await(t, hang, "the sweep", func() bool { return len(drain(t, e, stream.ReadUncommitted, at)) == 2 })

		info := kit.Must(cluster.Move(ctx, e, c, cluster.MoveOptions{}))(t)
		kit.Eq(t, "records", values(drain(t, c, stream.ReadUncommitted, at)), []string{"dead", "last"})
		kit.Eq(t, "noted", strings.Contains(strings.Join(info.Notes, "\n"), "Kafka has no "+deleteFinished), true)
		kit.Eq(t, "the setting", kit.Must(c.Admin().Topics(ctx, "swept"))(t)[0].Config[deleteFinished], "")
	})
}
