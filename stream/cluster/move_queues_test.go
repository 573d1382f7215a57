package cluster_test

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/runnelmq/runnel/internal/queue/identity"
	"github.com/runnelmq/runnel/internal/storage/batch"
	"github.com/runnelmq/runnel/internal/storage/vfs"
	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/internal/workers/elected"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/cluster"
	"github.com/runnelmq/runnel/stream/streamtest"
)

var (
	fullSwitch = cluster.MoveOptions{Switch: true, FullQueues: true}
	movedQueue = stream.QueueConfig{
		Group: "moved-whole", Topics: []string{"whole"}, PerKey: 1, DedupWindow: time.Hour, KeepFinished: time.Hour,
		MaxOpenJobsPerKey: 2,
	}
)

// connectForImport returns a client that takes the server for Kafka.
func connectForImport(t *testing.T, b *streamtest.KafkaBroker) stream.Client {
	o := cluster.Options{Dial: b.Dial, FullQueues: true, Logger: slog.New(slog.NewTextHandler(t.Output(), nil))}
	elected.Tuning{FS: vfs.NewMemory(), Slowdown: 60}.Apply(&o)
	c := kit.Must(cluster.Connect(t.Context(), []string{b.Addr}, &o))(t)
	t.Cleanup(func() { kit.Check(t, c.Close()) })
	return c
}

// fillMovedQueue leaves a paused queue with a job in each state. Their records are a month old, and the first is gone.
func fillMovedQueue(t *testing.T, e *stream.Engine) {
	ctx := t.Context()
	kit.Check(t, e.Admin().CreateTopic(ctx, "whole", stream.TopicConfig{DeleteFinished: true}))
	enqueue := func(id string, key []byte, headers ...stream.Header) {
		streamtest.ProduceRecords(t, e, "whole", stream.Record{
			Key: key, Value: []byte(id), Headers: append(headers, stream.JobID(id)), Timestamp: time.Now().AddDate(0, -1, 0),
		})
	}
	q := kit.Must(e.NewQueue(ctx, movedQueue))(t)
	start := func(id string) *stream.Delivery {
		enqueue(id, []byte("key"))
		return kit.Must(q.Receive(ctx, 1))(t)[0]
	}
	kit.Check(t, start("gone").Finish(ctx, []byte("first result")))
	kit.Check(t, q.Reject(ctx, errors.New("no such user"), start("dead")))
	kit.Check(t, start("done").Finish(ctx, []byte("second result")))
	d := start("retrying")
	kit.Check(t, errors.Join(d.Save(ctx, "step", []byte("saved")), q.Release(ctx, time.Hour, d), q.Close(ctx)))
	enqueue("held", []byte("key"))
	enqueue("done", nil)
	enqueue("scheduled", nil, stream.NotBefore(time.Now().AddDate(1, 0, 0)))
	enqueue("ready", nil)
	kit.Check(t, e.Jobs(movedQueue.Group).Pause(ctx))
	kit.Check(t, e.Admin().DeleteRecords(ctx, map[stream.TopicPartition]int64{tp("whole", 0): 1}))
}

// requireMovedQueue finds the jobs of fillMovedQueue, and runs those that it can.
func requireMovedQueue(t *testing.T, c stream.Client) {
	ctx, jobs := t.Context(), stream.JobsOf(c, movedQueue.Group)
	info := kit.Must(c.Admin().Groups(ctx, movedQueue.Group))(t)[0].Queue
	kit.Eq(t, "settings", []any{info.Paused, info.PerKey, info.DedupWindow}, []any{true, 1, time.Hour})
	failing := kit.Must(c.NewProducer(ctx, stream.ProducerConfig{FailWhenFull: true}))(t)
	_, err := jobs.Enqueue(ctx, failing, &stream.Record{Topic: "whole", Key: []byte("key")})
	kit.Says(t, err, stream.ErrFull, "MaxOpenJobsPerKey, 2")
	q := kit.Must(c.NewQueue(ctx, movedQueue))(t)
	defer q.Close(ctx)
	streamtest.ProduceRecords(t, c, "whole", stream.Record{Headers: []stream.Header{stream.JobID("gone")}})

	var listed []string
	for _, states := range [][]stream.JobState{nil, {stream.JobFinished}} {
		for j, err := range jobs.List(ctx, stream.JobFilter{States: states}) {
			kit.Check(t, err)
			listed = append(listed, fmt.Sprintf("%s=%s %v %d %s%s", j.ID, j.Value, j.State, j.Attempts, j.LastError, j.Result))
		}
	}
	kit.Eq(t, "jobs", listed, []string{
		"dead=dead dead 1 no such user", "retrying=retrying retrying 1 ", "held=held held 0 ", "scheduled=scheduled scheduled 0 ",
		"ready=ready ready 0 ", "done=done finished 1 second result", "gone= finished 1 first result",
	})
	kit.Eq(t, "step", string(kit.Must(jobs.Notes(ctx, "retrying"))(t)["step"]), "saved")

	kit.Check(t, jobs.Resume(ctx))
	for _, want := range []string{"ready 1", "retrying 2", "held 1"} {
		d := kit.Must(q.Receive(ctx, 1))(t)[0]
		kit.Eq(t, "attempt", fmt.Sprint(d.ID, " ", d.Attempt), want)
		kit.Check(t, q.Accept(ctx, d))
		kit.Must(jobs.RunNow(ctx, stream.JobFilter{ID: "retrying"}))(t)
	}
}

// expireMovedRecords does at once what the topic's new retention is about to do.
func expireMovedRecords(t *testing.T, c stream.Client) {
	ctx, at := t.Context(), tp("whole", 0)
	kit.Eq(t, "retention", kit.Must(c.Admin().Topics(ctx, at.Topic))(t)[0].Config["retention.ms"], elected.FinishedRetention)
	end := kit.Must(c.Admin().EndOffsets(ctx, at))(t)[at].Offset
	kit.Check(t, c.Admin().DeleteRecords(ctx, map[stream.TopicPartition]int64{at: end}))
}

// Each job arrives in its state, and outlives the retention of its topic. The source keeps its queue.
func TestMoveFullQueue(t *testing.T) {
	streamtest.Run(t, func(t *testing.T, e *stream.Engine) {
		ctx, c := t.Context(), connectForImport(t, streamtest.Kafka(t))
		fillMovedQueue(t, e)
		kit.Must(cluster.Move(ctx, e, c, cluster.MoveOptions{FullQueues: true}))(t)
		kit.Eq(t, "retention before the switch", kit.Must(c.Admin().Topics(ctx, "whole"))(t)[0].Config["retention.ms"], "")
		kit.Eq(t, "queues", kit.Must(cluster.Move(ctx, e, c, fullSwitch))(t).Queues, 1)
		expireMovedRecords(t, c)
		kit.Eq(t, "queues of a further run", kit.Must(cluster.Move(ctx, e, c, fullSwitch))(t).Queues, 0)
		requireMovedQueue(t, c)
		requireMovedQueue(t, e)
	})
}

// The command does the same on Kafka, also after a rehearsal whose queue has run.
func TestMoveFullQueueWithTheCommand(t *testing.T) {
	if *kafkaVersion == "" && *kafkaBrokers < 3 {
		t.Skip("builds the command, so it needs -kafka 3 or -kafka.version")
	}
	onKafka(t, func(t *testing.T, _ stream.Client, _ func() stream.Client) {
		ctx, dir, binary := t.Context(), t.TempDir(), filepath.Join(t.TempDir(), "runnel")
		kit.Check(t, exec.CommandContext(ctx, "go", "build", "-o", binary, "../../cmd/runnel").Run())
		e := kit.Must(stream.Open(dir, nil))(t)
		fillMovedQueue(t, e)
		kit.Check(t, e.Close())
		run := func(want string, flags ...string) {
			args := slices.Concat([]string{"move", dir, "--to", strings.Join(kafka.Addrs, ","), "--full-queues"}, flags)
			out, err := exec.CommandContext(ctx, binary, args...).CombinedOutput()
			if err != nil || !strings.Contains(string(out), want) {
				t.Fatalf("%v: %v, and want %q in\n%s", args, err, want, out)
			}
		}
		for range 2 {
			run("copied 7 records")
			run("1 queue", "--switch")
			c := connect(t, kafka.Addrs, cluster.Options{FullQueues: true, CacheDir: t.TempDir()})
			expireMovedRecords(t, c)
			run("0 queues", "--switch")
			requireMovedQueue(t, c)
			kit.Check(t, errors.Join(c.Admin().DeleteTopic(ctx, "whole"), c.Close()))
		}
	})
}

// A dead letter that the source cannot write is written on the cluster, once.
func TestMoveFullQueueThatOwesADeadLetter(t *testing.T) {
	streamtest.Run(t, func(t *testing.T, e *stream.Engine) {
		ctx, c := t.Context(), connectForImport(t, streamtest.Kafka(t))
		create(t, e, "whole", 1)
		create(t, e, "letters", 1)
		create(t, c, "letters", 1)
		streamtest.Produce(t, e, "whole", "job")
		config := movedQueue
		config.DeadLetter = "letters"
		q := kit.Must(e.NewQueue(ctx, config))(t)
		kit.Check(t, e.Admin().DeleteTopic(ctx, "letters"))
		kit.ErrorOf(t, "Reject", q.Reject(ctx, nil, kit.Must(q.Receive(ctx, 1))(t)...), stream.ErrUnknownTopic)
		kit.Check(t, q.Close(ctx))

		kit.Must(cluster.Move(ctx, e, c, fullSwitch))(t)
		kit.Eq(t, "letters of the import", len(streamtest.ReadAll(t, c, "letters")), 0)
		kit.Must(c.NewQueue(ctx, config))(t)
		time.Sleep(time.Minute)
		streamtest.RequireValues(t, streamtest.ReadAll(t, c, "letters"), "job")
	})
}

// A client or a cluster that cannot take the queue is refused before a record is copied.
func TestMoveFullQueueRefusals(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, e, b := t.Context(), streamtest.New(t), streamtest.Kafka(t)
		fillMovedQueue(t, e)
		refused := func(c stream.Client, o cluster.MoveOptions, want error, text string) {
			t.Helper()
			info, err := cluster.Move(ctx, e, c, o)
			if !errors.Is(err, want) || !strings.Contains(err.Error(), text) || info.Copied > 0 {
				t.Fatalf("got %v after %d records, want %v with %q", err, info.Copied, want, text)
			}
		}
		seeds := []string{b.Addr}
		refused(connect(t, seeds, cluster.Options{Dial: b.Dial}), fullSwitch, stream.ErrInvalidConfig, "needs a client")
		refused(connect(t, seeds, cluster.Options{Dial: b.Dial, FullQueues: true}), fullSwitch, stream.ErrUnsupported, "is a Runnel")
		c := connectForImport(t, b)
		refused(c, cluster.MoveOptions{Switch: true}, stream.ErrInvalidConfig, "moved with MoveOptions.FullQueues")

		create(t, c, "theirs", 1)
		kit.Check(t, c.Admin().SetOffsets(ctx, movedQueue.Group, stream.Offsets{tp("theirs", 0): {}}))
		refused(c, fullSwitch, stream.ErrInconsistentProtocol, "consumer group")
		kit.Check(t, c.Admin().DeleteGroup(ctx, movedQueue.Group))
		q := kit.Must(c.NewQueue(ctx, stream.QueueConfig{Group: movedQueue.Group, Topics: []string{"theirs"}}))(t)
		kit.Check(t, q.Close(ctx))
		refused(c, fullSwitch, cluster.ErrMoveConflict, "another queue of this name")
	})
}

// fullMoveTask has the rights of a switch that replaces the queue of an earlier one.
var fullMoveTask = task{
	name: "move with FullQueues", fullQueues: true,
	prepare: func(r rightsRun) {
		kit.Check(r, errors.Join(r.moveFullQueue(), r.Admin().DeleteTopic(r.ctx, r.name+".new")))
	},
	do: rightsRun.moveFullQueue,
	rights: []string{
		"Write transactional_id runnel.move", "Read topic _runnel_move", "Write topic _runnel_move",
		"Create topic $.new", "Read topic $.new", "Write topic $.new", "AlterConfigs topic $.new", "Delete group $",
		"Create topic _runnel.$.state", "Delete topic _runnel.$.state", "Read topic _runnel.$.state", "Write topic _runnel.$.state",
		"Create topic _runnel.$.calls", "Delete topic _runnel.$.calls",
		"Create topic _runnel.$.replies", "Delete topic _runnel.$.replies",
	},
}

func (r rightsRun) moveFullQueue() error {
	e, topic := streamtest.New(r.T), r.name+".new"
	create(r.T, e, topic, 1)
	streamtest.Produce(r, e, topic, "job")
	kit.Check(r, kit.Must(e.NewQueue(r.ctx, stream.QueueConfig{Group: r.name, Topics: []string{topic}}))(r).Close(r.ctx))
	_, err := cluster.Move(r.ctx, e, r.Client, fullSwitch)
	return err
}

// A job at the size limit of its topic moves, and no program sees the header that names its first offset.
func TestMoveKeepsHeaders(t *testing.T) {
	streamtest.Run(t, func(t *testing.T, e *stream.Engine) {
		const limit = 2000
		ctx, b, at := t.Context(), streamtest.Kafka(t), tp("whole", 0)
		config := stream.TopicConfig{Config: map[string]string{"max.message.bytes": fmt.Sprint(limit)}}
		kit.Check(t, e.Admin().CreateTopic(ctx, at.Topic, config))
		largest := make([]byte, limit)
		for batch.HeaderSize+new(batch.Builder).SizeOf(0, nil, largest, nil) > limit {
			largest = largest[1:]
		}
		want := [][]stream.Header{nil, {{Key: "h", Value: []byte("v")}}}
		for _, r := range []stream.Record{{}, {Value: largest}, {Headers: want[1]}} {
			streamtest.ProduceRecords(t, e, at.Topic, r)
		}
		kit.Check(t, e.Admin().DeleteRecords(ctx, map[stream.TopicPartition]int64{at: 1}))
		kit.Check(t, kit.Must(e.NewQueue(ctx, movedQueue))(t).Close(ctx))

		c := connectForImport(t, b)
		kit.Must(cluster.Move(ctx, e, c, fullSwitch))(t)
		requireHeaders := func(of string, rs []stream.Record) {
			t.Helper()
			kit.Eq(t, "headers of "+of, [][]stream.Header{rs[0].Headers, rs[1].Headers}, want)
		}
		kit.Eq(t, "stored", streamtest.ReadAll(t, b.Engine, at.Topic)[0].Headers, []stream.Header{identity.Origin(1, 0)})
		requireHeaders("a consumer", drain(t, c, stream.ReadCommitted, at))

		var listed []stream.Record
		for job, err := range stream.JobsOf(c, movedQueue.Group).List(ctx, stream.JobFilter{}) {
			kit.Check(t, err)
			listed = append(listed, job.Record)
		}
		requireHeaders("jobs", listed)

		process := stream.ProcessConfig{
			Consumer: stream.ConsumerConfig{Group: "g", Topics: []string{at.Topic}, Reset: stream.ResetEarliest},
			Producer: stream.ProducerConfig{TransactionalID: "x"},
		}
		processing, cancel := context.WithCancel(ctx)
		defer cancel()
		kit.ErrorOf(t, "Process", c.Process(processing, process, func(_ context.Context, _ stream.Txn, rs []stream.Record) error {
			requireHeaders("Process", rs)
			cancel()
			return nil
		}), context.Canceled)
	})
}
