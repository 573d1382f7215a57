package interop

import (
	"context"
	"fmt"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/sasl/plain"

	"github.com/runnelmq/runnel/internal/test/kit"
)

type franzGo struct{}

func kgoOptions(r *run, more ...kgo.Opt) []kgo.Opt {
	return append([]kgo.Opt{kgo.SeedBrokers(r.addr), kgo.DefaultProduceTopic(r.topic),
		kgo.RecordPartitioner(kgo.ManualPartitioner()), kgo.ProducerBatchMaxBytes(4 << 20),
		kgo.MetadataMinAge(50 * time.Millisecond), kgo.RequestTimeoutOverhead(time.Minute),
		kgo.FetchMaxWait(200 * time.Millisecond), kgo.FetchMaxPartitionBytes(fetchBytes),
		kgo.HeartbeatInterval(100 * time.Millisecond), kgo.SessionTimeout(sessionTimeout)}, more...)
}

func newKgo(r *run, opts ...kgo.Opt) *kgo.Client {
	cl := kit.Must(kgo.NewClient(kgoOptions(r, opts...)...))(r)
	r.Cleanup(cl.Close)
	return cl
}

func fromKgo(m *kgo.Record) record {
	rec := record{partition: m.Partition, key: text(m.Key), value: text(m.Value), millis: m.Timestamp.UnixMilli()}
	if len(m.Headers) == 1 && m.Headers[0].Key == "h" {
		rec.header = text(m.Headers[0].Value)
	}
	return rec
}

func (franzGo) produce(r *run, acks, codec int, rec record) (int64, error) {
	codecs := []kgo.CompressionCodec{
		kgo.NoCompression(), kgo.GzipCompression(), kgo.SnappyCompression(), kgo.Lz4Compression(), kgo.ZstdCompression()}
	opts := []kgo.Opt{kgo.ProducerBatchCompression(codecs[codec]), kgo.AllowAutoTopicCreation(),
		kgo.UnknownTopicRetries(-1)}
	if acks >= 0 {
		opts = append(opts, kgo.DisableIdempotentWrite(), kgo.RequiredAcks([]kgo.Acks{kgo.NoAck(), kgo.LeaderAck()}[acks]))
	}
	m := &kgo.Record{Partition: rec.partition, Key: nullable(rec.key), Value: nullable(rec.value), Timestamp: rec.time(),
		Headers: []kgo.RecordHeader{{Key: "h", Value: nullable(rec.header)}}}
	err := newKgo(r, opts...).ProduceSync(r.ctx, m).FirstErr()
	return m.Offset, err
}

func (franzGo) consume(ctx context.Context, r *run, c *consumer) error {
	opts := kgoOptions(r, kgo.ConsumeTopics(r.topic))
	if c.pattern {
		opts = kgoOptions(r, kgo.ConsumeRegex(), kgo.ConsumeTopics("^"+r.topic), kgo.MetadataMaxAge(500*time.Millisecond))
	}
	if c.group {
		type assignment = map[string][]int32
		opts = append(opts, kgo.ConsumerGroup(r.topic), kgo.AutoCommitInterval(100*time.Millisecond),
			kgo.OnPartitionsAssigned(func(_ context.Context, _ *kgo.Client, m assignment) { c.assign(m[r.topic]...) }),
			kgo.OnPartitionsRevoked(func(_ context.Context, _ *kgo.Client, m assignment) { c.revoke(m[r.topic]...) }))
	}
	if !c.cooperative {
		opts = append(opts, kgo.Balancers(kgo.RangeBalancer()))
	}
	if c.kip848 {
		opts = append(opts, kgo.ServerSideBalancer())
	}
	if c.instance != "" {
		opts = append(opts, kgo.InstanceID(c.instance))
	}
	if !c.uncommitted {
		opts = append(opts, kgo.FetchIsolationLevel(kgo.ReadCommitted()))
	}
	cl, err := kgo.NewClient(opts...)
	if err != nil {
		return err
	}
	defer cl.Close()
	for {
		fetches := cl.PollFetches(ctx)
		if err := fetches.Err(); err != nil {
			return err
		}
		fetches.EachRecord(func(m *kgo.Record) { c.add(fromKgo(m)) })
	}
}

func (franzGo) offsetAt(r *run, millis int64) int64 {
	found := kit.Must(kadm.NewClient(newKgo(r)).ListOffsetsAfterMilli(r.ctx, millis, r.topic))(r)[r.topic][0]
	kit.Check(r, found.Err)
	if found.Timestamp == -1 { // kadm has put the log end in place of -1
		return -1
	}
	return found.Offset
}

func (franzGo) committed(r *run) int64 {
	adm := kadm.NewClient(newKgo(r))
	defer adm.Close()
	return kit.Must(adm.FetchOffsetsForTopics(r.ctx, r.topic, r.topic))(r)[r.topic][0].At
}

func (franzGo) errorFor(code int16) error { return kerr.ErrorForCode(code) }

func (franzGo) txnProducer(r *run, timeout time.Duration) txnProducer {
	cl := newKgo(r, kgo.TransactionalID(r.topic), kgo.TransactionTimeout(timeout))
	return txnProducer{
		version2: true,
		begin: func(value string) error {
			kit.Check(r, cl.BeginTransaction())
			return cl.ProduceSync(r.ctx, kgo.StringRecord(value)).FirstErr()
		},
		end: func(commit bool) error { return cl.EndTransaction(r.ctx, kgo.TransactionEndTry(commit)) },
	}
}

func (franzGo) commitOffset(r *run) {
	s := kit.Must(kgo.NewGroupTransactSession(
		kgoOptions(r, kgo.TransactionalID(r.topic), kgo.ConsumerGroup(r.topic), kgo.ConsumeTopics(r.topic))...))(r)
	defer s.Close()
	kit.Check(r, s.PollRecords(r.ctx, 1).Err())
	kit.Check(r, s.Begin())
	kit.Eq(r, "committed", kit.Must(s.End(r.ctx, kgo.TryCommit))(r), true)
}

func (franzGo) login(r *run, password string) (string, error) {
	cl := newKgo(r, kgo.SeedBrokers(r.secureAddr), kgo.DialTLSConfig(r.clientTLS()),
		kgo.SASL(plain.Auth{User: user, Pass: password}.AsMechanism()))
	if err := cl.Ping(r.ctx); err != nil {
		return "", err
	}
	cl.AddConsumeTopics(r.topic)
	fetches := cl.PollFetches(r.ctx)
	kit.Check(r, fetches.Err())
	return text(fetches.Records()[0].Value), nil
}

func (f franzGo) admin(r *run) {
	adm, ctx, name := kadm.NewClient(newKgo(r)), r.ctx, r.newTopic().topic
	partitions := func() int { return len(kit.Must(adm.ListTopics(ctx, name))(r)[name].Partitions) }
	kit.Must(adm.CreateTopic(ctx, 1, 1, nil, name))(r)
	refused(r, f, errorOf(adm.CreateTopic(ctx, 1, 1, nil, name)), kerr.TopicAlreadyExists)
	refused(r, f, errorOf(adm.CreateTopic(ctx, 1, 1, nil, "a b")), kerr.InvalidTopicException)
	kit.Check(r, kit.Must(adm.UpdatePartitions(ctx, 3, name))(r).Error())
	eventually(r, "partitions", 3, partitions)
	alter := func(key string) error {
		change := []kadm.AlterConfig{{Name: key, Value: new("60000")}}
		return kit.Must(adm.AlterTopicConfigs(ctx, change, name))(r)[0].Err
	}
	refused(r, f, alter("no.such.setting"), kerr.InvalidConfig)
	kit.Check(r, alter("retention.ms"))
	eventually(r, "retention.ms", "60000 DYNAMIC_TOPIC_CONFIG", func() string {
		for _, c := range kit.Must(adm.DescribeTopicConfigs(ctx, name))(r)[0].Configs {
			if c.Key == "retention.ms" {
				return fmt.Sprint(c.MaybeValue(), " ", c.Source)
			}
		}
		return ""
	})
	kit.Must(adm.DeleteTopic(ctx, name))(r)
	eventually(r, "partitions", 0, partitions)

	member, first := startMember(r, f), kadm.TopicsSet{r.topic: {0: {}}}
	group := kit.Must(adm.DescribeGroups(ctx, r.topic))(r)[r.topic]
	kit.Eq(r, "assignment", group.AssignedPartitions(), kadm.TopicsSet{r.topic: {0: {}, 1: {}}})
	kit.Eq(r, "state", kit.Must(adm.ListGroups(ctx, "Stable"))(r)[r.topic].State, "Stable")
	refused(r, f, errorOf(adm.DeleteGroup(ctx, r.topic)), kerr.NonEmptyGroup)
	refused(r, f, kit.Must(adm.DeleteOffsets(ctx, r.topic, first))(r)[r.topic][0], kerr.GroupSubscribedToTopic)
	member.stop()
	kit.Must(adm.DeleteGroup(ctx, r.topic))(r)
	kit.Eq(r, "offset of a deleted group", f.committed(r), -1)

	var epochs kadm.OffsetForLeaderEpochRequest
	epochs.Add(r.topic, 0, kit.Must(adm.ListTopics(ctx, r.topic))(r)[r.topic].Partitions[0].LeaderEpoch)
	kit.Eq(r, "end of the epoch", kit.Must(adm.OffsetForLeaderEpoch(ctx, epochs))(r)[r.topic][0].EndOffset, 4)
	deleted := kit.Must(adm.DeleteRecords(ctx, kadm.OffsetsList{{Topic: r.topic, At: 2}}.Offsets()))(r)
	kit.Eq(r, "log start", deleted[r.topic][0].LowWatermark, 2)
	start(r, f, &consumer{}).reads(r, "c", "d")
}

func (f franzGo) unknown(r *run) {
	cl, name := newKgo(r, kgo.UnknownTopicRetries(0)), r.newTopic().topic
	adm := kadm.NewClient(cl)
	refused(r, f, cl.ProduceSync(r.ctx, &kgo.Record{Topic: name}).FirstErr(), kerr.UnknownTopicOrPartition)
	refused(r, f, errorOf(adm.DeleteTopic(r.ctx, name)), kerr.UnknownTopicOrPartition)
	kit.Eq(r, "committed offset", f.committed(r), -1)
	refused(r, f, kit.Must(adm.DescribeGroups(r.ctx, name))(r)[name].Err, kerr.GroupIDNotFound)
	refused(r, f, errorOf(adm.DeleteGroup(r.ctx, name)), kerr.GroupIDNotFound)
	refused(r, f, kit.Must(adm.DescribeTransactions(r.ctx, name))(r)[name].Err, kerr.TransactionalIDNotFound)
}
