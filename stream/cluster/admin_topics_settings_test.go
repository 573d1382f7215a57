package cluster_test

import (
	"bytes"
	"context"
	"sync/atomic"
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
)

// Every codec round-trips, and the metrics show that it was used.
func TestCompression(t *testing.T) {
	everywhere(t, func(t *testing.T, c stream.Client, dial func() stream.Client) {
		create(t, c, "t", 1)
		value := bytes.Repeat([]byte("abc"), 1000)
		for codec := stream.CompressionNone; codec <= stream.CompressionZstd; codec++ {
			p := newProducer(t, c, stream.ProducerConfig{Compression: codec, CompressionLevel: 1, BatchSize: 1})
			kit.Must(p.ProduceAll(t.Context(),
				[]stream.Record{{Topic: "t", Value: value}, {Topic: "t", Value: value}}, nil))(t)
			m := p.Metrics()
			kit.Eq(t, "metrics", []any{m.Records, m.Batches, m.WrittenBytes < m.Bytes}, []any{2, 2, codec != 0})
		}
		for _, r := range gather(t, newConsumer(t, c, memberConfig()), 10) {
			kit.Eq(t, "intact", bytes.Equal(r.Value, value), true)
		}
	})
}

// Records linger until Flush, also one whose context ends meanwhile.
func TestLinger(t *testing.T) {
	everywhere(t, func(t *testing.T, c stream.Client, dial func() stream.Client) {
		create(t, c, "t", 1)
		p := newProducer(t, c, stream.ProducerConfig{Linger: time.Hour})
		canceled, cancel := context.WithCancel(t.Context())
		var got [3]stream.Result
		for i, ctx := range []context.Context{t.Context(), canceled, t.Context()} {
			p.Produce(ctx, &stream.Record{Topic: "t", Value: []byte{'a' + byte(i)}}, func(r stream.Receipt, err error) {
				got[i] = stream.Result{Receipt: r, Err: err}
			})
		}
		kit.Eq(t, "before Flush", len(drain(t, c, stream.ReadUncommitted, tp("t", 0))), 0)
		cancel()
		kit.Check(t, p.Flush(t.Context()))
		kit.Check(t, got[1].Err)
		kit.Eq(t, "offset", got[2].Receipt.Offset, 2)
		kit.Eq(t, "the log", values(drain(t, c, stream.ReadUncommitted, tp("t", 0))), []string{"a", "b", "c"})
	})
}

type interceptor struct{ acks, committed atomic.Int64 }

func (i *interceptor) OnSend(r *stream.Record)                 { r.Value = []byte("sent") }
func (i *interceptor) OnAcknowledgement(stream.Receipt, error) { i.acks.Add(1) }
func (i *interceptor) OnCommit(o stream.Offsets)               { i.committed.Store(o[tp("t", 0)].Offset) }
func (i *interceptor) OnConsume(rs []stream.Record) {
	rs[0].Offset = 99
	panic("in an interceptor")
}

// Interceptors see records and commits, and move no position. Polls commit at CommitInterval.
func TestInterceptors(t *testing.T) {
	everywhere(t, func(t *testing.T, c stream.Client, dial func() stream.Client) {
		create(t, c, "t", 1)
		i, r := &interceptor{}, stream.Record{Topic: "t"}
		p := newProducer(t, c, stream.ProducerConfig{Interceptors: []stream.ProducerInterceptor{i}})
		p.Produce(t.Context(), &r, nil)
		kit.Must(p.ProduceSync(t.Context(), &r))(t)
		kit.Check(t, p.Flush(t.Context()))
		kit.Eq(t, "acknowledgements, the caller's value", []any{i.acks.Load(), len(r.Value)}, []any{2, 0})
		cfg := memberConfig()
		cfg.Interceptors, cfg.ManualCommit, cfg.CommitInterval = []stream.ConsumerInterceptor{i}, false, time.Millisecond
		co := newConsumer(t, c, cfg)
		rs := gather(t, co, 2)
		kit.Eq(t, "record", []any{string(rs[0].Value), rs[0].Offset}, []any{"sent", 99})
		kit.Await(t, hang, "a poll commits", func() bool {
			kit.Must(co.Poll(t.Context(), 0))(t)
			return i.committed.Load() == 2
		})
	})
}

// Batches waits for a full slice, and one whose body is left is read again. MaxBytes limits a poll, and Lag follows it.
func TestBatchesAndLag(t *testing.T) {
	everywhere(t, func(t *testing.T, c stream.Client, dial func() stream.Client) {
		create(t, c, "t", 1)
		fill(t, c, tp("t", 0), 0, 4)
		cfg := memberConfig()
		cfg.ManualCommit = false
		co := newConsumer(t, c, cfg)
		for rs, err := range co.Batches(t.Context(), 3, hang) {
			kit.Check(t, err)
			kit.Eq(t, "size", len(rs), 3)
			if rs[0].Offset > 0 {
				break
			}
			fill(t, c, tp("t", 0), 4, 9)
		}
		kit.Check(t, co.Close(t.Context()))
		cfg.MaxBytes, cfg.MaxWait = 2, hang
		co = newConsumer(t, c, cfg)
		kit.Eq(t, "poll", values(kit.Must(co.Poll(t.Context(), 0))(t)), numbers(3, 5))
		<-time.After(10 * time.Millisecond)
		lag := kit.Must(co.Lag(t.Context()))(t)[tp("t", 0)]
		kit.Eq(t, "lag", []any{lag.Records, lag.Time >= 10*time.Millisecond}, []any{4, true})
	})
}

// Offsets outside the log are refused wherever they are committed, and each wrong group operation has its error.
func TestOffsetErrors(t *testing.T) {
	everywhere(t, func(t *testing.T, c stream.Client, dial func() stream.Client) {
		ctx, a, at := t.Context(), c.Admin(), tp("t", 0)
		create(t, c, "t", 1)
		fill(t, c, at, 0, 5)
		co, p := newConsumer(t, c, memberConfig()), newProducer(t, c, stream.ProducerConfig{TransactionalID: "tx"})
		gather(t, co, 3)
		for _, offset := range []int64{-5, 6} {
			o := stream.Offsets{at: {Offset: offset}}
			kit.ErrorOf(t, "commit", co.CommitOffsets(ctx, o), stream.ErrOffsetOutOfRange)
			kit.ErrorOf(t, "SetOffsets", a.SetOffsets(ctx, "h", o), stream.ErrOffsetOutOfRange)
			tx := kit.Must(p.Begin(ctx))(t)
			kit.ErrorOf(t, "SendOffsets", tx.SendOffsets(ctx, co.Group(), o), stream.ErrOffsetOutOfRange)
			kit.Check(t, tx.Abort(ctx))
		}
		kit.Check(t, co.Commit(ctx))
		kit.ErrorOf(t, "DeleteGroup", a.DeleteGroup(ctx, "g"), stream.ErrGroupNotEmpty)
		kit.ErrorOf(t, "DeleteOffsets", a.DeleteOffsets(ctx, "g", at), stream.ErrGroupSubscribed)
		kit.ErrorOf(t, "DeleteGroup", a.DeleteGroup(ctx, "none"), stream.ErrUnknownGroup)
		_, err := a.Groups(ctx, "none")
		kit.ErrorOf(t, "Groups", err, stream.ErrUnknownGroup)
		kit.Check(t, co.Close(ctx))
		var got []int64
		for _, to := range []stream.OffsetSpec{stream.ToShift(-1), stream.ToOffset(99), stream.ToTime(time.Time{})} {
			got = append(got, kit.Must(a.ResetOffsets(ctx, "g", to))(t)[at].Offset)
		}
		kit.Eq(t, "ResetOffsets", got, []int64{2, 5, 0})
	})
}

// A topic has the engine's defaults and rules, and a change is visible when its call returns.
func TestTopicSettings(t *testing.T) {
	everywhere(t, func(t *testing.T, c stream.Client, dial func() stream.Client) {
		ctx, a := t.Context(), c.Admin()
		cfg := stream.TopicConfig{Cleanup: stream.CleanupCompact}
		kit.Eq(t, "created", kit.Must(a.EnsureTopic(ctx, "t", cfg))(t).Created, true)
		cfg.Partitions, cfg.Retention = 2, time.Hour
		kit.Eq(t, "changed", kit.Must(a.EnsureTopic(ctx, "t", cfg))(t), stream.TopicChange{
			PartitionsAdded: 1, Settings: []stream.SettingChange{{Name: "retention.ms", New: "3600000"}},
		})
		kit.Eq(t, "again", kit.Must(a.EnsureTopic(ctx, "t", cfg))(t).Changed(), false)
		kit.ErrorOf(t, "as many partitions", a.AddPartitions(ctx, "t", 2), stream.ErrInvalidPartitions)
		mixed := map[string]string{"segment.ms": "100000", "no.such": "1"}
		kit.ErrorOf(t, "one bad setting", a.AlterTopic(ctx, "t", mixed), stream.ErrInvalidConfig)
		kit.Check(t, a.AlterTopic(ctx, "t", nil, "retention.ms"))
		kit.Eq(t, "settings", kit.Must(a.Topics(ctx, "t"))(t)[0].Config,
			map[string]string{"cleanup.policy": "compact"})
		out, _ := newProducer(t, c, stream.ProducerConfig{Partitioner: stream.ManualPartitioner()}).ProduceAll(ctx,
			[]stream.Record{{Topic: "t"}, {Topic: "t", Key: []byte("k"), Timestamp: time.Now().Add(48 * time.Hour)}}, nil)
		kit.ErrorOf(t, "no key", out[0].Err, stream.ErrInvalidRecord)
		kit.ErrorOf(t, "two days ahead", out[1].Err, nil)
	})
}

// What a cluster cannot do is an error, not a silent substitute.
func TestRefusals(t *testing.T) {
	everywhere(t, func(t *testing.T, c stream.Client, dial func() stream.Client) {
		ctx, a := t.Context(), c.Admin()
		kit.Check(t, a.CreateTopic(ctx, "a.b", stream.TopicConfig{Cleanup: stream.CleanupCompact}))
		_, err := c.NewConsumer(ctx, stream.ConsumerConfig{Visibility: stream.Durable})
		kit.ErrorOf(t, "Durable", err, either(c, nil, stream.ErrUnsupported))
		_, err = c.NewConsumer(ctx, stream.ConsumerConfig{Group: "g", Topics: []string{"a.b"}, SessionTimeout: time.Second})
		kit.ErrorOf(t, "a short session", err, either(c, nil, stream.ErrInvalidConfig))
		if on(t, "kafka") {
			kit.ErrorOf(t, "a_b", a.CreateTopic(ctx, "a_b", stream.TopicConfig{}), stream.ErrInvalidTopic)
			if !onKafka3(t) { // which takes any size
				kit.ErrorOf(t, "segments", a.CreateTopic(ctx, "s", stream.TopicConfig{SegmentBytes: 1024}), stream.ErrInvalidConfig)
			}
			before := map[stream.TopicPartition]int64{tp("a.b", 0): -1}
			kit.ErrorOf(t, "DeleteRecords", a.DeleteRecords(ctx, before), stream.ErrUnsupported)
		}
	})
}
