package cluster_test

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/runnelmq/runnel/internal/storage/batch"
	"github.com/twmb/franz-go/pkg/kfake"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/internal/tool/move"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/cluster"
	"github.com/runnelmq/runnel/stream/state"
	"github.com/runnelmq/runnel/stream/streamtest"
)

// The public names of a move keep compiling.
var (
	_ func(context.Context, *stream.Engine, stream.Client, cluster.MoveOptions) (cluster.MoveInfo, error) = cluster.Move

	_ = []error{cluster.ErrMoveConflict, cluster.ErrMoveBusy}
	_ = cluster.MoveOptions{
		Topics: []string{}, Switch: true, SkipQueues: true, Compression: stream.CompressionLZ4, Progress: func(_, _ int64) {},
	}
	_ = cluster.MoveInfo{
		Topics: int(0), Partitions: int(0), Records: int64(0), Copied: int64(0), CopiedBytes: int64(0), Behind: int64(0),
		Groups: int(0), Queues: int(0), Producers: int(0), Notes: []string{},
	}
)

func onMoveTargets(t *testing.T, s scenario) {
	t.Run("wire", func(t *testing.T) {
		synctest.Test(t, func(t *testing.T) {
			b := streamtest.Kafka(t)
			s.run(t, []string{b.Addr}, b.Dial)
		})
	})
	onKafka(t, s)
}

// After the switch, a group and a named producer continue on the cluster where they were on the engine.
func TestMove(t *testing.T) {
	onMoveTargets(t, func(t *testing.T, c stream.Client, _ func() stream.Client) {
		ctx, e, at := t.Context(), streamtest.New(t), tp("moved", 0)
		config := stream.TopicConfig{SegmentBytes: 1024, Config: map[string]string{"max.message.bytes": "3000000"}}
		kit.Check(t, e.Admin().CreateTopic(ctx, "moved", config))
		p := newProducer(t, e, stream.ProducerConfig{Name: "mover", MaxMessageBytes: 3e6})
		for i, r := range []stream.Record{
			{Key: []byte{}, Timestamp: time.UnixMilli(1)},
			{Value: make([]byte, 2e6), Timestamp: time.Now().AddDate(1000, 0, 0)},
			{Value: []byte("next"), Headers: []stream.Header{{Key: "\xff"}, {Key: "", Value: []byte{}}}},
		} {
			r.Topic, r.Sequence = "moved", int64(i+1)
			kit.Must(p.ProduceSync(ctx, &r))(t)
			o := cluster.MoveOptions{Compression: []stream.Compression{2: stream.CompressionLZ4}[i]}
			kit.Eq(t, "copied", kit.Must(cluster.Move(ctx, e, c, o))(t).Copied, 1)
		}
		kit.Check(t, e.Admin().SetOffsets(ctx, "moved", stream.Offsets{at: {Offset: 2}}))
		info := kit.Must(cluster.Move(ctx, e, c, cluster.MoveOptions{Switch: true}))(t)
		kit.Eq(t, "result", info, cluster.MoveInfo{Topics: 1, Partitions: 1, Records: 3, Groups: 1, Producers: 1})
		kit.Eq(t, "records", len(drain(t, c, stream.ReadUncommitted, at)), 3)
		member := newConsumer(t, c, stream.ConsumerConfig{Group: "moved", Topics: []string{"moved"}})
		kit.Eq(t, "the group's next", values(gather(t, member, 1)), []string{"next"})
		p = newProducer(t, c, stream.ProducerConfig{Name: "mover"})
		kit.Eq(t, "sequence", kit.Must(p.LastSequence(ctx, at))(t), 3)
	})
}

// The cluster cannot tell that an offset was out of range, or not a processor's own, so the move does.
func TestMoveNotesDoubtfulOffsets(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, e, at, b := t.Context(), streamtest.New(t), tp("in", 0), streamtest.Kafka(t)
		streamtest.Produce(t, e, "in", numbers(0, 100)...)
		for _, name := range []string{"behind", "back", "fine"} {
			p := kit.Must(state.New(e, state.Config{Name: name}))(t)
			state.Input[int]{Topic: "in"}.Handle(p, func(context.Context, *state.Tx, state.Record[int]) error { return nil })
			stop := streamtest.Go(t, p.Run)
			kit.Check(t, p.CatchUp(ctx))
			stop()
			streamtest.Produce(t, e, "in", numbers(0, 50)...)
		}
		kit.Check(t, e.Admin().SetOffsets(ctx, "back", stream.Offsets{at: {Offset: 140}}))
		kit.Check(t, e.Admin().DeleteRecords(ctx, map[stream.TopicPartition]int64{at: 130}))

		c := connect(t, []string{b.Addr}, cluster.Options{Dial: b.Dial})
		notes := strings.Join(kit.Must(cluster.Move(ctx, e, c, cluster.MoveOptions{Switch: true}))(t).Notes, "\n")
		kit.Contains(t, notes, "processor behind has not read offsets 100 to 129 of in-0", "the offset of processor back in in-0")
		kit.Eq(t, "notes on the third", strings.Contains(notes, "fine"), false)
	})
}

// A superseded run sends nothing, on an old or a new connection, even to a partition that would accept it.
func TestMoveFences(t *testing.T) {
	onMoveTargets(t, func(t *testing.T, c stream.Client, _ func() stream.Client) {
		create(t, c, "fenced", 1)
		ctx, tps := t.Context(), []stream.TopicPartition{tp("fenced", 0)}
		// A broker shows a new partition before it serves it. This call waits for that, which Append does not.
		kit.Must(c.Admin().EndOffsets(ctx, tps...))(t)
		open := func() move.Target {
			target := kit.Must(c.Admin().(move.Opener).OpenMove(ctx, stream.CompressionNone))(t)
			t.Cleanup(target.Close)
			return target
		}
		write := func(target move.Target, sequence int64, value string) error {
			var b batch.Builder
			b.Reset(nil)
			b.Append(time.Now().UnixMilli(), nil, []byte(value), nil)
			w := move.Write{To: tps[0], Stamp: target.Stamp().After(sequence), Batch: b.Seal(batch.NoProducer())}
			target.Append(ctx, &w)
			return w.Err
		}
		old := open()
		kit.Check(t, write(old, 0, "old"))
		current := open()
		<-time.After(1100 * time.Millisecond) // the lease
		for range 2 {
			kit.ErrorOf(t, "late batch", write(old, 1, "late"), stream.ErrFenced)
		}
		kit.ErrorOf(t, "late fence", old.Fence(ctx, tps), stream.ErrFenced)
		kit.Check(t, write(current, 0, "new"))
		kit.Eq(t, "records", values(drain(t, c, stream.ReadUncommitted, tps...)), []string{"old", "new"})
	})
}

// A share group continues at the queue's first unfinished record. Without share groups, queues must be skipped.
func TestMoveQueue(t *testing.T) {
	var moveQueue scenario = func(t *testing.T, c stream.Client, _ func() stream.Client) {
		ctx, cancel := context.WithTimeout(t.Context(), hang)
		defer cancel()
		e := streamtest.New(t)
		create(t, e, "jobs", 1)
		streamtest.Produce(t, e, "jobs", "done")
		delay := time.Hour
		if on(t, "wire") { // it keeps the due time
			delay = hang / 2
		}
		headers := []stream.Header{stream.JobID("a"), stream.NotBefore(time.Now().Add(delay))}
		streamtest.ProduceRecords(t, e, "jobs", stream.Record{Value: []byte("open"), Headers: headers})
		config := stream.QueueConfig{Group: "moved-queue", Topics: []string{"jobs"}}
		q := kit.Must(e.NewQueue(ctx, config))(t)
		kit.Check(t, errors.Join(q.Accept(ctx, kit.Must(q.Receive(ctx, 1))(t)...), q.Close(ctx)))
		_, err := cluster.Move(ctx, e, c, cluster.MoveOptions{Switch: true})
		if on(t, "kafka") && errors.Is(err, stream.ErrUnsupported) {
			kit.Must(cluster.Move(ctx, e, c, cluster.MoveOptions{Switch: true, SkipQueues: true}))(t)
			return
		}
		kit.ErrorOf(t, "with a scheduled job", err, cluster.ErrMoveQueueLoss)
		kit.Must(cluster.Move(ctx, e, c, cluster.MoveOptions{Switch: true, AcceptQueueLoss: true}))(t)
		first := kit.Must(kit.Must(c.NewQueue(ctx, config))(t).Receive(ctx, 1))(t)[0]
		kit.Eq(t, "first job", []any{string(first.Value), first.ID, first.Headers}, []any{"open", "a", headers})
	}
	onMoveTargets(t, moveQueue)
	t.Run("kfake", func(t *testing.T) {
		onFake(t, func(t *testing.T, k *kfake.Cluster, dial dialFunc) { moveQueue.run(t, k.ListenAddrs(), dial) })
	})
}

// A topic that the operator has created may compress batches anew. If it refuses a timestamp, the error has the remedy.
func TestMoveToAPreparedTopic(t *testing.T) {
	onKafka(t, func(t *testing.T, c stream.Client, _ func() stream.Client) {
		ctx, e := t.Context(), streamtest.New(t)
		limit := "message.timestamp.before.max.ms"
		if !kafkaIsAtLeast(3, 6) {
			limit = "message.timestamp.difference.max.ms"
		}
		settings := map[string]string{"compression.type": "zstd", limit: "1000"}
		create(t, connect(t, kafka.Addrs, cluster.Options{TopicDefaults: settings}), "prepared", 1)
		create(t, e, "prepared", 2)
		for _, ms := range []int64{5, 0, 1e12} {
			streamtest.ProduceRecords(t, e, "prepared",
				stream.Record{Key: []byte{}, Timestamp: time.UnixMilli(ms), Headers: []stream.Header{{Key: "h"}}})
		}
		if _, err := cluster.Move(ctx, e, c, cluster.MoveOptions{}); !strings.Contains(fmt.Sprint(err), limit) {
			t.Fatal(err)
		}
		kit.Check(t, c.Admin().AlterTopic(ctx, "prepared", nil, limit))
		awaitSettings(t, c, "prepared")
		kit.Eq(t, "records", kit.Must(cluster.Move(ctx, e, c, cluster.MoveOptions{Switch: true}))(t).Records, 3)
	})
}
