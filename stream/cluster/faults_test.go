package cluster_test

import (
	"context"
	"errors"
	"slices"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/runnelmq/runnel/internal/testkit"
	"github.com/runnelmq/runnel/stream"
)

// onFaults runs fn on a cluster into which fn injects faults.
func onFaults(t *testing.T, fn func(t *testing.T, k *kfake.Cluster, c *client)) {
	onFake(t, func(t *testing.T, k *kfake.Cluster) {
		c := testkit.Must(connect(k.ListenAddrs()...))(t)
		t.Cleanup(func() { testkit.Check(t, c.Close()) })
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
	onFaults(t, func(t *testing.T, k *kfake.Cluster, c *client) {
		arrived, release := holdProduce(k)
		p := newProducer(t, c, stream.ProducerConfig{Partitioner: stream.ManualPartitioner()})
		ctx, cancel := context.WithCancel(t.Context())
		go func() {
			<-arrived
			cancel()
		}()
		_, err := p.ProduceSync(ctx, &stream.Record{Topic: "t", Value: []byte("on its way")})
		is(t, "ProduceSync", err, context.Canceled)
		is(t, "ProduceSync", err, stream.ErrOutcomeUnknown)
		testkit.Eq(t, "retriable", stream.IsRetriable(err), false)
		release()
		testkit.Must(p.ProduceSync(t.Context(), &stream.Record{Topic: "t", Value: []byte("the next")}))(t)
		testkit.Eq(t, "the log", values(drain(t, c, stream.ReadUncommitted, tp("t", 0))), []string{"on its way", "the next"})
		testkit.Check(t, p.Close(t.Context()))
	})
}

// Records that Close has no time for fail with ErrClosed and an unknown outcome. Each callback runs once.
func TestCloseCutsShort(t *testing.T) {
	onFaults(t, func(t *testing.T, k *kfake.Cluster, c *client) {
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
		is(t, "Close", p.Close(ctx), stream.ErrClosed)
		testkit.Eq(t, "promises", len(errs), 3)
		for _, err := range errs {
			is(t, "promise", err, stream.ErrClosed)
			is(t, "promise", err, stream.ErrOutcomeUnknown)
		}
	})
}

// A batch is in the log once, even if the broker wrote it and then reported a failure.
func TestRetriesWriteOnce(t *testing.T) {
	onFaults(t, func(t *testing.T, k *kfake.Cluster, c *client) {
		h := k.Fault(kfake.Fault{Keys: []kmsg.Key{kmsg.Produce}, Err: kerr.NotEnoughReplicasAfterAppend, Count: 2})
		p := newProducer(t, c, stream.ProducerConfig{Partitioner: stream.ManualPartitioner()})
		rec := testkit.Must(p.ProduceSync(t.Context(), &stream.Record{Topic: "t", Value: []byte("once")}))(t)
		testkit.Eq(t, "offset", rec.Offset, int64(0))
		testkit.Eq(t, "faults", h.Hits(), 2)
		testkit.Eq(t, "the log", values(drain(t, c, stream.ReadUncommitted, tp("t", 0))), []string{"once"})
		testkit.Check(t, p.Close(t.Context()))
	})
}

// A record that no broker accepts fails at DeliveryTimeout, and is known not to be stored.
func TestDeliveryTimeout(t *testing.T) {
	onFaults(t, func(t *testing.T, k *kfake.Cluster, c *client) {
		h := k.Fault(kfake.Fault{Keys: []kmsg.Key{kmsg.Produce}, Err: kerr.NotLeaderForPartition, Count: -1})
		// kgo's minimum
		p := newProducer(t, c, stream.ProducerConfig{DeliveryTimeout: time.Second, Partitioner: stream.ManualPartitioner()})
		_, err := p.ProduceSync(t.Context(), &stream.Record{Topic: "t"})
		is(t, "ProduceSync", err, stream.ErrTimeout)
		testkit.Eq(t, "retriable", stream.IsRetriable(err), true)
		h.Remove()
		testkit.Must(p.ProduceSync(t.Context(), &stream.Record{Topic: "t", Value: []byte("again")}))(t)
		testkit.Eq(t, "the log", values(drain(t, c, stream.ReadUncommitted, tp("t", 0))), []string{"again"})
		testkit.Check(t, p.Close(t.Context()))
	})
}

// An unreadable partition is reported and paused, and keeps its position. The others continue, and Resume retries it.
func TestPartitionError(t *testing.T) {
	onFaults(t, func(t *testing.T, k *kfake.Cluster, c *client) {
		fill(t, c, tp("t", 0), 0, 3)
		fill(t, c, tp("t", 1), 3, 6)
		h := k.Fault(kfake.Fault{
			Keys: []kmsg.Key{kmsg.Fetch}, Partitions: []int32{0}, Err: kerr.TopicAuthorizationFailed, Count: -1,
		})
		co := newConsumer(t, c, stream.ConsumerConfig{Reset: stream.ResetEarliest})
		testkit.Check(t, co.Assign(tp("t", 0), tp("t", 1)))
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
		testkit.Eq(t, "partition", failed.TopicPartition, tp("t", 0))
		testkit.Eq(t, "records", got, numbers(3, 6))
		testkit.Eq(t, "position", testkit.Must(co.Position(tp("t", 0)))(t), int64(0))
		testkit.Eq(t, "paused", co.Paused(), []stream.TopicPartition{tp("t", 0)})
		h.Remove()
		co.Resume(tp("t", 0))
		testkit.Eq(t, "after Resume", values(gather(t, co, 2)), numbers(0, 2))
		testkit.Check(t, co.Seek(tp("t", 0), 1))
		testkit.Eq(t, "after Seek", values(gather(t, co, 2)), numbers(1, 3))
		testkit.Check(t, co.Close(t.Context()))
	})
}

// A commit that the group refuses has no effect. The error's kind shows how to react.
func TestCommitErrors(t *testing.T) {
	onFaults(t, func(t *testing.T, k *kfake.Cluster, c *client) {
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
			{kerr.IllegalGeneration, stream.ErrRebalance, true},
			{kerr.UnknownMemberID, stream.ErrUnknownMember, false},
			{kerr.FencedInstanceID, stream.ErrFenced, false},
		} {
			k.Fault(kfake.Fault{Keys: []kmsg.Key{kmsg.OffsetCommit}, Err: f.code})
			err := co.Commit(t.Context())
			is(t, "Commit", err, f.kind)
			testkit.Eq(t, f.code.Message+" is retriable", stream.IsRetriable(err), f.retriable)
			testkit.Eq(t, "committed", len(testkit.Must(co.Committed(t.Context()))(t)), 0)
		}
		testkit.Check(t, co.Commit(t.Context()))
		testkit.Check(t, co.Close(t.Context()))
	})
}

// Cluster errors that have no kind in package stream yet. A program can print them but cannot branch on them.
var nameless = []*kerr.Error{
	kerr.TopicAuthorizationFailed, kerr.GroupAuthorizationFailed, kerr.ClusterAuthorizationFailed,
	kerr.TransactionalIDAuthorizationFailed, kerr.SaslAuthenticationFailed,
	kerr.LeaderNotAvailable, kerr.NotLeaderForPartition, kerr.BrokerNotAvailable, kerr.CoordinatorNotAvailable,
	kerr.CoordinatorLoadInProgress, kerr.NotCoordinator,
	kerr.NotEnoughReplicas, kerr.NotEnoughReplicasAfterAppend, kerr.NetworkException, kerr.UnknownLeaderEpoch,
	kerr.ThrottlingQuotaExceeded,
	kerr.NonEmptyGroup, kerr.GroupIDNotFound, kerr.GroupMaxSizeReached, kerr.GroupSubscribedToTopic,
	kerr.InvalidSessionTimeout, kerr.OffsetMetadataTooLarge,
	kerr.InvalidProducerIDMapping, kerr.UnknownProducerID, kerr.ConcurrentTransactions, kerr.TransactionAbortable,
	kerr.PolicyViolation, kerr.ReassignmentInProgress,
	kerr.UnknownServerError,
}

// Each error in the table matches both its stream kind and the cluster's own error. Those without a kind are listed.
func TestKindsOfErrors(t *testing.T) {
	for _, k := range kinds {
		err := fault(k.from)
		is(t, k.from.Error(), err, k.kind)
		is(t, k.from.Error(), err, k.from)
	}
	for _, e := range nameless {
		if fault(e) != e {
			t.Errorf("%v has a kind: take it off the list", e)
		}
		if stream.IsRetriable(fault(e)) || stream.IsFatal(fault(e)) || stream.NeedsAbort(fault(e)) {
			t.Errorf("%v can be decided on: take it off the list", e)
		}
	}
	if i := slices.IndexFunc(nameless, func(e *kerr.Error) bool { return e.Retriable }); i < 0 {
		t.Error("none of them is retriable")
	}
}
