package cluster_test

import (
	"context"
	"errors"
	"log/slog"
	"strings"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/cluster"
)

// onFaults runs fn on a cluster into which fn injects faults.
func onFaults(t *testing.T, fn func(t *testing.T, k *kfake.Cluster, c stream.Client)) {
	onFake(t, func(t *testing.T, k *kfake.Cluster, dial dialFunc) {
		c := connect(t, k.ListenAddrs(), cluster.Options{Dial: dial})
		create(t, c, "t", 2)
		fn(t, k, c)
	})
}

// holdProduce blocks the next produce request at the broker. It returns a channel that is closed when the request
// arrives, and a release function. That function waits for the request to resume, because closing the cluster while a
// request goes to sleep can hang.
func holdProduce(k *kfake.Cluster) (arrived chan struct{}, release func()) {
	arrived, gate, awake := make(chan struct{}), make(chan struct{}), make(chan struct{})
	k.ControlKey(int16(kmsg.Produce), func(kmsg.Request) (kmsg.Response, error, bool) {
		defer close(awake)
		k.DropControl()
		close(arrived)
		k.SleepControl(func() { <-gate })
		return nil, nil, false
	})
	return arrived, func() {
		close(gate)
		<-awake
	}
}

// A context bounds its call even if the cluster does not respond. The record is in flight, so the error reports an
// unknown outcome.
func TestContextBoundsItsCall(t *testing.T) {
	onFaults(t, func(t *testing.T, k *kfake.Cluster, c stream.Client) {
		arrived, release := holdProduce(k)
		p := newProducer(t, c, stream.ProducerConfig{Partitioner: stream.ManualPartitioner()})
		ctx, cancel := context.WithCancel(t.Context())
		go func() {
			<-arrived
			cancel()
		}()
		_, err := p.ProduceSync(ctx, &stream.Record{Topic: "t", Value: []byte("on its way")})
		kit.ErrorOf(t, "ProduceSync", err, context.Canceled)
		kit.ErrorOf(t, "ProduceSync", err, stream.ErrOutcomeUnknown)
		kit.Eq(t, "retriable", stream.IsRetriable(err), false)
		release()
		kit.Must(p.ProduceSync(t.Context(), &stream.Record{Topic: "t", Value: []byte("the next")}))(t)
		kit.Eq(t, "the log", values(drain(t, c, stream.ReadUncommitted, tp("t", 0))), []string{"on its way", "the next"})
		kit.Check(t, p.Close(t.Context()))
	})
}

// Records that Close has no time for fail with ErrClosed. Each callback runs once.
func TestCloseCutsShort(t *testing.T) {
	onFaults(t, func(t *testing.T, k *kfake.Cluster, c stream.Client) {
		arrived, release := holdProduce(k)
		defer release()
		p := newProducer(t, c, stream.ProducerConfig{})
		var errs []error
		for range 3 {
			p.Produce(t.Context(), &stream.Record{Topic: "t"}, func(_ stream.Receipt, err error) { errs = append(errs, err) })
		}
		<-arrived
		ctx, cancel := context.WithCancel(t.Context())
		cancel()
		kit.ErrorOf(t, "Close", p.Close(ctx), stream.ErrClosed)
		kit.Eq(t, "callbacks", len(errs), 3)
		for _, err := range errs {
			kit.ErrorOf(t, "callback", err, stream.ErrClosed)
		}
		kit.ErrorOf(t, "the record in flight", errs[0], stream.ErrOutcomeUnknown)
	})
}

// A batch is in the log once, even if the broker wrote it and then reported a failure.
func TestRetriesWriteOnce(t *testing.T) {
	onFaults(t, func(t *testing.T, k *kfake.Cluster, c stream.Client) {
		h := k.Fault(kfake.Fault{Keys: []kmsg.Key{kmsg.Produce}, Err: kerr.NotEnoughReplicasAfterAppend, Count: 2})
		p := newProducer(t, c, stream.ProducerConfig{Partitioner: stream.ManualPartitioner()})
		rec := kit.Must(p.ProduceSync(t.Context(), &stream.Record{Topic: "t", Value: []byte("once")}))(t)
		kit.Eq(t, "offset", rec.Offset, int64(0))
		kit.Eq(t, "faults", h.Hits(), 2)
		kit.Eq(t, "the log", values(drain(t, c, stream.ReadUncommitted, tp("t", 0))), []string{"once"})
		kit.Check(t, p.Close(t.Context()))
	})
}

// A record that no broker accepts fails at DeliveryTimeout, and is known not to be stored.
func TestDeliveryTimeout(t *testing.T) {
	onFaults(t, func(t *testing.T, k *kfake.Cluster, c stream.Client) {
		h := k.Fault(kfake.Fault{Keys: []kmsg.Key{kmsg.Produce}, Err: kerr.NotEnoughReplicas, Count: -1})
		p := newProducer(t, c, stream.ProducerConfig{DeliveryTimeout: time.Second, Partitioner: stream.ManualPartitioner()})
		_, err := p.ProduceSync(t.Context(), &stream.Record{Topic: "t"})
		kit.ErrorOf(t, "ProduceSync", err, stream.ErrTimeout)
		kit.Eq(t, "retriable", stream.IsRetriable(err), true)
		h.Remove()
		kit.Must(p.ProduceSync(t.Context(), &stream.Record{Topic: "t", Value: []byte("again")}))(t)
		kit.Eq(t, "the log", values(drain(t, c, stream.ReadUncommitted, tp("t", 0))), []string{"again"})
		kit.Check(t, p.Close(t.Context()))
	})
}

// An unreadable partition is reported and paused, and keeps its position. The others continue, and Resume retries it.
func TestPartitionError(t *testing.T) {
	onFaults(t, func(t *testing.T, k *kfake.Cluster, c stream.Client) {
		fill(t, c, tp("t", 0), 0, 3)
		fill(t, c, tp("t", 1), 3, 6)
		h := k.Fault(kfake.Fault{
			Keys: []kmsg.Key{kmsg.Fetch}, Partitions: []int32{0}, Err: kerr.TopicAuthorizationFailed, Count: -1,
		})
		co := newConsumer(t, c, stream.ConsumerConfig{Reset: stream.ResetEarliest})
		kit.Check(t, co.Assign(tp("t", 0), tp("t", 1)))
		var got []string
		var failed *stream.PartitionError
		ctx, cancel := context.WithTimeout(t.Context(), hang)
		defer cancel()
		for len(got) < 3 || failed == nil {
			rs, err := co.Poll(ctx, 10)
			if err != nil && !errors.As(err, &failed) {
				t.Fatal(err)
			}
			if err != nil && len(rs) > 0 {
				t.Fatalf("%d records beside %v", len(rs), err)
			}
			got = append(got, values(rs)...)
		}
		kit.Eq(t, "partition", failed.TopicPartition, tp("t", 0))
		kit.Eq(t, "records", got, numbers(3, 6))
		kit.Eq(t, "position", kit.Must(co.Position(tp("t", 0)))(t), int64(0))
		kit.Eq(t, "paused", co.Paused(), []stream.TopicPartition{tp("t", 0)})
		h.Remove()
		co.Resume(tp("t", 0))
		kit.Eq(t, "after Resume", values(gather(t, co, 2)), numbers(0, 2))
		kit.Check(t, co.Seek(tp("t", 0), 1))
		kit.Eq(t, "after Seek", values(gather(t, co, 2)), numbers(1, 3))
		kit.Check(t, co.Close(t.Context()))
	})
}

// A commit that the group refuses has no effect. The error's kind shows how to react.
func TestCommitErrors(t *testing.T) {
	onFaults(t, func(t *testing.T, k *kfake.Cluster, c stream.Client) {
		fill(t, c, tp("t", 0), 0, 3)
		co := newConsumer(t, c, stream.ConsumerConfig{
			Group: "g", Topics: []string{"t"}, Reset: stream.ResetEarliest, ManualCommit: true,
		})
		gather(t, co, 3)
		for _, f := range []struct {
			code      *kerr.Error
			kind      error
			retriable bool
		}{
			{kerr.RebalanceInProgress, stream.ErrRebalance, true},
			{kerr.IllegalGeneration, stream.ErrIllegalGeneration, false},
			{kerr.UnknownMemberID, stream.ErrUnknownMember, false},
			{kerr.FencedInstanceID, stream.ErrFenced, false},
		} {
			k.Fault(kfake.Fault{Keys: []kmsg.Key{kmsg.OffsetCommit}, Err: f.code})
			err := co.Commit(t.Context())
			kit.ErrorOf(t, "Commit", err, f.kind)
			kit.Eq(t, f.code.Message+" is retriable", stream.IsRetriable(err), f.retriable)
			kit.Eq(t, "committed", len(kit.Must(co.Committed(t.Context()))(t)), 0)
		}
		kit.Check(t, co.Commit(t.Context()))
		kit.Check(t, co.Close(t.Context()))
	})
}

// A full buffer blocks for MaxBlock, and then refuses the record.
func TestBufferFull(t *testing.T) {
	onFaults(t, func(t *testing.T, k *kfake.Cluster, c stream.Client) {
		arrived, release := holdProduce(k)
		p := newProducer(t, c, stream.ProducerConfig{BufferMemory: 1000, BatchSize: 1000, MaxBlock: time.Second})
		r := &stream.Record{Topic: "t", Value: make([]byte, 600)}
		p.Produce(t.Context(), r, nil)
		<-arrived
		_, err := p.ProduceSync(t.Context(), r)
		kit.ErrorOf(t, "ProduceSync", err, stream.ErrBufferFull)
		release()
		kit.Must(p.ProduceSync(t.Context(), r))(t)
		m := p.Metrics()
		kit.Eq(t, "metrics", []any{m.Failed, m.WaitTime, m.BufferBytes}, []any{1, time.Second, 0})
	})
}

// After a batch with an unknown outcome, the broker does not take the next one for its retry.
func TestBatchAfterUnknownOutcome(t *testing.T) {
	onFaults(t, func(t *testing.T, k *kfake.Cluster, c stream.Client) {
		_, release := holdProduce(k)
		p := newProducer(t, c, stream.ProducerConfig{DeliveryTimeout: time.Second, Partitioner: stream.ManualPartitioner()})
		_, err := p.ProduceSync(t.Context(), &stream.Record{Topic: "t", Value: []byte("0")})
		kit.ErrorOf(t, "ProduceSync", err, stream.ErrOutcomeUnknown)
		release()
		kit.Must(p.ProduceSync(t.Context(), &stream.Record{Topic: "t", Value: []byte("1")}))(t)
		kit.Eq(t, "the log", values(drain(t, c, stream.ReadUncommitted, tp("t", 0))), numbers(0, 2))
	})
}

// The sequence of a round that was rolled back does not count.
func TestSequenceRolledBack(t *testing.T) {
	onFaults(t, func(t *testing.T, k *kfake.Cluster, c stream.Client) {
		p := newProducer(t, c, stream.ProducerConfig{
			Name: "n", DeliveryTimeout: time.Second, Partitioner: stream.ManualPartitioner(),
		})
		kit.Must(p.ProduceSync(t.Context(), &stream.Record{Topic: "t", Sequence: 1}))(t)
		h := k.Fault(kfake.Fault{Keys: []kmsg.Key{kmsg.Produce}, Topic: "t", Err: kerr.NotEnoughReplicas, Count: -1})
		_, err := p.ProduceSync(t.Context(), &stream.Record{Topic: "t", Sequence: 2})
		kit.ErrorOf(t, "ProduceSync", err, stream.ErrTimeout)
		h.Remove()
		kit.Eq(t, "last sequence", kit.Must(p.LastSequence(t.Context(), tp("t", 0)))(t), 1)
	})
}

// A partition that polls have long been waiting for is logged.
func TestFetchOutageIsLogged(t *testing.T) {
	onFake(t, func(t *testing.T, k *kfake.Cluster, dial dialFunc) {
		var log strings.Builder
		c := connect(t, k.ListenAddrs(),
			cluster.Options{Dial: dial, RequestTimeout: time.Second, Logger: slog.New(slog.NewTextHandler(&log, nil))})
		create(t, c, "t", 1)
		k.Fault(kfake.Fault{Keys: []kmsg.Key{kmsg.Fetch}, Err: kerr.KafkaStorageError, Count: -1})
		co := newConsumer(t, c, stream.ConsumerConfig{Topics: []string{"t"}, MaxWait: 1500 * time.Millisecond})
		kit.Must(co.Poll(t.Context(), 0))(t)
		kit.Check(t, co.Close(t.Context()))
		kit.Eq(t, "messages", strings.Count(log.String(), "KAFKA_STORAGE_ERROR"), 1)
	})
}
