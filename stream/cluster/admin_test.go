package cluster_test

import (
	"context"
	"slices"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
)

// An operator finds and aborts the transaction that blocks readers. The readers continue, and the producer can no
// longer commit it.
func TestHangingTransaction(t *testing.T) {
	everywhere(t, scenarioHanging)
}

func scenarioHanging(t *testing.T, c stream.Client, _ func() stream.Client) {
	create(t, c, "t", 1)
	at := tp("t", 0)
	p := newProducer(t, c, stream.ProducerConfig{TransactionalID: "stuck"})
	tx := kit.Must(p.Begin(t.Context()))(t)
	kit.Must(tx.ProduceSync(t.Context(), &stream.Record{Topic: "t", Value: []byte("held")}))(t)
	fill(t, c, at, 0, 2)
	kit.Check(t, c.Admin().SetOffsets(t.Context(), "g", stream.Offsets{at: {Offset: 0, LeaderEpoch: -1}}))
	kit.Eq(t, "seen", len(drain(t, c, stream.ReadCommitted, at)), 0)

	why := kit.Must(c.Admin().Explain(t.Context(), "g"))(t)
	kit.Eq(t, "explanations", len(why), 1)
	for _, s := range []string{"no member", "3 records wait", "open transaction stuck"} {
		if !strings.Contains(why[0].Text, s) {
			t.Errorf("%q does not say %q", why[0].Text, s)
		}
	}
	ts := kit.Must(c.Admin().Transactions(t.Context()))(t)
	ts = slices.DeleteFunc(ts, func(i stream.TxnInfo) bool { return i.Started.IsZero() })
	kit.Eq(t, "transactions", len(ts), 1)
	kit.Eq(t, "transaction", []string{ts[0].TransactionalID, ts[0].State}, []string{"stuck", "Ongoing"})
	ps := kit.Must(c.Admin().Producers(t.Context(), at))(t)
	found := false
	for _, p := range ps {
		found = found || p.ProducerID == ts[0].ProducerID
	}
	kit.Eq(t, "among the producers", found, true)
	kit.ErrorOf(t, "of another producer", c.Admin().AbortTransaction(t.Context(), at, ts[0].ProducerID+1), stream.ErrNoTxn)
	kit.Check(t, c.Admin().AbortTransaction(t.Context(), at, ts[0].ProducerID))
	kit.Eq(t, "seen", values(drain(t, c, stream.ReadCommitted, at)), numbers(0, 2))
	kit.ErrorOf(t, "Commit", tx.Commit(t.Context()), errEnded(t))
	_ = p.Close(t.Context())
}

// Topic settings are changed and reset, and records are deleted. A reader before the new log start follows its reset
// policy.
func TestAlterAndDeleteRecords(t *testing.T) {
	everywhere(t, scenarioAlter)
}

func scenarioAlter(t *testing.T, c stream.Client, _ func() stream.Client) {
	create(t, c, "t", 1)
	a := c.Admin()
	config := func() string { return kit.Must(a.Topics(t.Context(), "t"))(t)[0].Config["max.message.bytes"] }
	kit.Check(t, a.AlterTopic(t.Context(), "t", map[string]string{"max.message.bytes": "1000"}))
	kit.Eq(t, "config", config(), "1000")
	kit.Check(t, a.AlterTopic(t.Context(), "t", nil, "max.message.bytes"))
	kit.Eq(t, "config", config(), "")
	kit.ErrorOf(t, "no topic", a.AlterTopic(t.Context(), "missing", map[string]string{"max.message.bytes": "1000"}),
		stream.ErrUnknownTopic)

	fill(t, c, tp("t", 0), 0, 10)
	kit.Check(t, a.DeleteRecords(t.Context(), map[stream.TopicPartition]int64{tp("t", 0): 6}))
	kit.Eq(t, "start", kit.Must(a.StartOffsets(t.Context(), tp("t", 0)))(t)[tp("t", 0)].Offset, int64(6))
	kit.ErrorOf(t, "behind the end", a.DeleteRecords(t.Context(), map[stream.TopicPartition]int64{tp("t", 0): 11}),
		stream.ErrOffsetOutOfRange)
	co := newConsumer(t, c, stream.ConsumerConfig{Reset: stream.ResetEarliest})
	kit.Check(t, co.Assign(tp("t", 0)))
	kit.Check(t, co.Seek(tp("t", 0), 2))
	kit.Eq(t, "records", values(gather(t, co, 4)), numbers(6, 10))
	kit.Check(t, co.Close(t.Context()))
}

// CommitAsync commits the same offsets as Commit and reports completion.
func TestCommitAsync(t *testing.T) { everywhere(t, scenarioCommitAsync) }

func scenarioCommitAsync(t *testing.T, c stream.Client, _ func() stream.Client) {
	create(t, c, "t", 1)
	fill(t, c, tp("t", 0), 0, 3)
	co := newConsumer(t, c, stream.ConsumerConfig{
		Group: "g", Topics: []string{"t"}, Reset: stream.ResetEarliest, ManualCommit: true,
	})
	gather(t, co, 2)
	type result struct {
		o   stream.Offsets
		err error
	}
	done := make(chan result, 1)
	co.CommitAsync(nil, func(o stream.Offsets, err error) { done <- result{o, err} })
	r := <-done
	kit.Check(t, r.err)
	kit.Eq(t, "told", r.o[tp("t", 0)].Offset, int64(2))
	kit.Eq(t, "committed", kit.Must(co.Committed(t.Context()))(t)[tp("t", 0)].Offset, int64(2))
	kit.Check(t, co.Close(t.Context()))
}

// Closing the client flushes its producers: every callback has run, and every record is in the log.
func TestClientClose(t *testing.T) { everywhere(t, scenarioClose) }

func scenarioClose(t *testing.T, c stream.Client, dial func() stream.Client) {
	const n = 200
	create(t, c, "t", 1)
	other := dial()
	p := newProducer(t, other, stream.ProducerConfig{})
	var ran, failed atomic.Int32
	for range n {
		p.Produce(t.Context(), &stream.Record{Topic: "t"}, func(_ stream.Receipt, err error) {
			ran.Add(1)
			if err != nil {
				failed.Add(1)
			}
		})
	}
	co := newConsumer(t, other, stream.ConsumerConfig{Group: "g", Topics: []string{"t"}})
	kit.Check(t, other.Close())
	kit.Eq(t, "callbacks, failures", []int32{ran.Load(), failed.Load()}, []int32{n, 0})
	_, err := p.ProduceSync(t.Context(), &stream.Record{Topic: "t"})
	kit.ErrorOf(t, "producer", err, stream.ErrClosed)
	_, err = co.Poll(t.Context(), 1)
	kit.ErrorOf(t, "consumer", err, stream.ErrClosed)
	_, err = other.NewProducer(t.Context(), stream.ProducerConfig{})
	kit.ErrorOf(t, "client", err, stream.ErrClosed)
	kit.Check(t, other.Close())
}

// Flush waits for the records before it, and not for those that others continue producing.
func TestFlushEnds(t *testing.T) { everywhere(t, scenarioFlush) }

func scenarioFlush(t *testing.T, c stream.Client, _ func() stream.Client) {
	create(t, c, "t", 1)
	p := newProducer(t, c, stream.ProducerConfig{})
	stop, stopped := make(chan struct{}), make(chan struct{})
	go func() {
		defer close(stopped)
		for {
			select {
			case <-stop:
				return
			default:
				p.Produce(context.Background(), &stream.Record{Topic: "t", Acks: stream.AcksWritten}, nil)
			}
		}
	}()
	ctx, cancel := context.WithTimeout(t.Context(), hang)
	defer cancel()
	for range 3 {
		kit.Check(t, p.Flush(ctx))
	}
	close(stop)
	<-stopped
	kit.Check(t, p.Close(t.Context()))
}

// Health reports the requested partitions, or all. A partition without a leader is reported as failed, with the reason.
func TestHealth(t *testing.T) {
	scenarioHealth := func(t *testing.T, c stream.Client, _ func() stream.Client) {
		create(t, c, "t", 2)
		create(t, c, "u", 1)
		all := kit.Must(c.Admin().Health(t.Context()))(t)
		kit.Eq(t, "all", all, []stream.PartitionHealth{
			{TopicPartition: tp("t", 0)}, {TopicPartition: tp("t", 1)}, {TopicPartition: tp("u", 0)},
		})
		kit.Eq(t, "one", kit.Must(c.Admin().Health(t.Context(), tp("t", 1)))(t), all[1:2])
		_, err := c.Admin().Health(t.Context(), tp("t", 2))
		kit.ErrorOf(t, "unknown", err, stream.ErrUnknownTopic)
	}
	everywhere(t, scenarioHealth)
	t.Run("no leader", func(t *testing.T) {
		onFaults(t, func(t *testing.T, k *kfake.Cluster, c stream.Client) {
			h := k.Fault(kfake.Fault{
				Keys: []kmsg.Key{kmsg.Metadata}, Topic: "t", Partitions: []int32{1}, Err: kerr.LeaderNotAvailable, Count: -1,
			})
			defer h.Remove()
			hs := kit.Must(c.Admin().Health(t.Context()))(t)
			kit.Eq(t, "states", []stream.PartitionState{hs[0].State, hs[1].State},
				[]stream.PartitionState{stream.PartitionOK, stream.PartitionFailed})
			kit.ErrorOf(t, "why", hs[1].Err, stream.ErrPartitionFailed)
			kit.ErrorOf(t, "why", hs[1].Err, kerr.LeaderNotAvailable)
		})
	})
}
