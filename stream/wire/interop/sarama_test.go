package interop

import (
	"context"
	"time"

	"github.com/IBM/sarama"
	"github.com/twmb/franz-go/pkg/kerr"

	"github.com/runnelmq/runnel/internal/test/kit"
)

type saramaClient struct{}

// saramaConfig keeps sarama's default protocol versions, as most of its users do.
func saramaConfig() *sarama.Config {
	c := sarama.NewConfig()
	c.Net.ReadTimeout = *patience
	c.Metadata.Retry.Max = 200
	c.Producer.Retry.Max = 200
	c.Producer.Return.Successes = true
	c.Producer.Partitioner = sarama.NewManualPartitioner
	c.Producer.MaxMessageBytes = 4 << 20
	c.Consumer.Retry.Backoff = 100 * time.Millisecond
	c.Consumer.Group.Rebalance.Retry.Backoff = 100 * time.Millisecond
	c.Consumer.Group.Rebalance.Retry.Max = 200
	c.Consumer.Fetch.Default = fetchBytes
	c.Consumer.MaxWaitTime = 200 * time.Millisecond
	c.Consumer.Offsets.Initial = sarama.OffsetOldest
	c.Consumer.Offsets.AutoCommit.Interval = 100 * time.Millisecond
	c.Consumer.Group.Heartbeat.Interval = 100 * time.Millisecond
	c.Consumer.Group.Session.Timeout = sessionTimeout
	return c
}

func saramaProducer(r *run, config *sarama.Config) sarama.SyncProducer {
	p := kit.Must(sarama.NewSyncProducer([]string{r.addr}, config))(r)
	r.Cleanup(func() { p.Close() })
	return p
}

func saramaAdmin(r *run) sarama.ClusterAdmin {
	return kit.Must(sarama.NewClusterAdmin([]string{r.addr}, saramaConfig()))(r)
}

func (saramaClient) produce(r *run, acks, codec int, rec record) (int64, error) {
	config := saramaConfig()
	config.Producer.RequiredAcks = sarama.RequiredAcks(acks)
	config.Producer.Compression = sarama.CompressionCodec(codec)
	_, offset, err := saramaProducer(r, config).SendMessage(&sarama.ProducerMessage{
		Topic: r.topic, Partition: rec.partition, Timestamp: rec.time(),
		Key: sarama.ByteEncoder(nullable(rec.key)), Value: sarama.ByteEncoder(nullable(rec.value)),
		Headers: []sarama.RecordHeader{{Key: []byte("h"), Value: nullable(rec.header)}}})
	return offset, err
}

func (saramaClient) consume(ctx context.Context, r *run, c *consumer) error {
	config := saramaConfig()
	config.Consumer.Group.InstanceId = c.instance
	if !c.uncommitted {
		config.Consumer.IsolationLevel = sarama.ReadCommitted
	}
	if c.cooperative {
		config.Consumer.Group.Rebalance.GroupStrategies[0] = sarama.NewBalanceStrategyCooperativeSticky()
	}
	if c.group {
		group, err := sarama.NewConsumerGroup([]string{r.addr}, r.topic, config)
		if err != nil {
			return err
		}
		defer group.Close()
		for err == nil && ctx.Err() == nil {
			err = group.Consume(ctx, []string{r.topic}, saramaHandler{c})
		}
		return err
	}
	parent, err := sarama.NewConsumer([]string{r.addr}, config)
	if err != nil {
		return err
	}
	defer parent.Close()
	partition, err := parent.ConsumePartition(r.topic, 0, sarama.OffsetOldest)
	if err != nil {
		return err
	}
	context.AfterFunc(ctx, partition.AsyncClose)
	for m := range partition.Messages() {
		c.add(fromSarama(m))
	}
	return nil
}

func fromSarama(m *sarama.ConsumerMessage) record {
	rec := record{partition: m.Partition, key: text(m.Key), value: text(m.Value), millis: m.Timestamp.UnixMilli()}
	for _, h := range m.Headers {
		rec.header += text(h.Value)
	}
	return rec
}

type saramaHandler struct{ *consumer }

func (saramaHandler) Setup(sarama.ConsumerGroupSession) error   { return nil }
func (saramaHandler) Cleanup(sarama.ConsumerGroupSession) error { return nil }

func (h saramaHandler) ConsumeClaim(s sarama.ConsumerGroupSession, claim sarama.ConsumerGroupClaim) error {
	h.assign(claim.Partition())
	defer h.revoke(claim.Partition())
	for m := range claim.Messages() {
		h.add(fromSarama(m))
		s.MarkMessage(m, "")
	}
	return nil
}

func (saramaClient) offsetAt(r *run, millis int64) int64 {
	cl := kit.Must(sarama.NewClient([]string{r.addr}, saramaConfig()))(r)
	defer cl.Close()
	return kit.Must(cl.GetOffset(r.topic, 0, millis))(r)
}

func (saramaClient) committed(r *run) int64 {
	adm := saramaAdmin(r)
	defer adm.Close()
	offsets := kit.Must(adm.ListConsumerGroupOffsets(r.topic, map[string][]int32{r.topic: {0}}))(r)
	return offsets.GetBlock(r.topic, 0).Offset
}

func (saramaClient) errorFor(code int16) error { return sarama.KError(code) }

func saramaTxnProducer(r *run, timeout time.Duration) sarama.SyncProducer {
	config := saramaConfig()
	config.Net.MaxOpenRequests = 1
	config.Producer.Idempotent = true
	config.Producer.RequiredAcks = sarama.WaitForAll
	config.Producer.Transaction.ID = r.topic
	config.Producer.Transaction.Timeout = timeout
	config.Producer.Transaction.Retry.Max = 1000
	return saramaProducer(r, config)
}

func (saramaClient) txnProducer(r *run, timeout time.Duration) txnProducer {
	p := saramaTxnProducer(r, timeout)
	return txnProducer{
		begin: func(value string) error {
			kit.Check(r, p.BeginTxn())
			_, _, err := p.SendMessage(&sarama.ProducerMessage{Topic: r.topic, Value: sarama.StringEncoder(value)})
			return err
		},
		end: func(commit bool) error {
			if commit {
				return p.CommitTxn()
			}
			return p.AbortTxn()
		},
	}
}

func (saramaClient) commitOffset(r *run) {
	p := saramaTxnProducer(r, sessionTimeout)
	kit.Check(r, p.BeginTxn())
	kit.Check(r, p.SendMessages([]*sarama.ProducerMessage{{Topic: r.topic, Partition: 1}}))
	kit.Check(r, p.AddMessageToTxn(&sarama.ConsumerMessage{Topic: r.topic}, r.topic, nil))
	kit.Check(r, p.CommitTxn())
}

func (saramaClient) login(r *run, password string) (string, error) {
	config := saramaConfig()
	config.Metadata.Retry.Max = 0
	config.Net.TLS.Enable, config.Net.TLS.Config = true, r.clientTLS()
	config.Net.SASL.Enable, config.Net.SASL.User, config.Net.SASL.Password = true, user, password
	parent, err := sarama.NewConsumer([]string{r.secureAddr}, config)
	if err != nil {
		return "", err
	}
	defer parent.Close()
	partition := kit.Must(parent.ConsumePartition(r.topic, 0, sarama.OffsetOldest))(r)
	defer partition.Close()
	select {
	case m := <-partition.Messages():
		return text(m.Value), nil
	case <-r.ctx.Done():
		return "", r.ctx.Err()
	}
}

func (s saramaClient) admin(r *run) {
	adm, name := saramaAdmin(r), r.newTopic().topic
	defer adm.Close()
	partitions := func() int { return len(kit.Must(adm.DescribeTopics([]string{name}))(r)[0].Partitions) }
	detail := &sarama.TopicDetail{NumPartitions: 1, ReplicationFactor: 1}
	kit.Check(r, adm.CreateTopic(name, detail, true))
	kit.Check(r, adm.CreateTopic(name, detail, false))
	refused(r, s, adm.CreateTopic(name, detail, false), kerr.TopicAlreadyExists)
	kit.Check(r, adm.CreatePartitions(name, 3, nil, false))
	eventually(r, "partitions", 3, partitions)
	kit.Check(r, adm.IncrementalAlterConfig(sarama.TopicResource, name,
		map[string]sarama.IncrementalAlterConfigsEntry{"retention.ms": {Value: new("60000")}}, false))
	eventually(r, "retention.ms is listed", true, func() bool {
		topics, _ := adm.ListTopics() // can fail while another scenario deletes a topic
		value := topics[name].ConfigEntries["retention.ms"]
		return value != nil && *value == "60000"
	})
	kit.Check(r, adm.DeleteTopic(name))
	eventually(r, "partitions", 0, partitions)

	member := startMember(r, s)
	group := kit.Must(adm.DescribeConsumerGroups([]string{r.topic}))(r)[0]
	kit.Eq(r, "group", []any{group.State, group.Protocol, len(group.Members)}, []any{"Stable", "range", 1})
	kit.Eq(r, "protocol type", kit.Must(adm.ListConsumerGroups())(r)[r.topic], "consumer")
	refused(r, s, adm.DeleteConsumerGroup(r.topic), kerr.NonEmptyGroup)
	member.stop()
	kit.Check(r, adm.DeleteConsumerGroupOffset(r.topic, r.topic, 0))
	kit.Eq(r, "deleted offset", s.committed(r), -1)
	kit.Check(r, adm.DeleteConsumerGroup(r.topic))

	kit.Check(r, adm.DeleteRecords(r.topic, map[int32]int64{0: 2}))
	start(r, s, &consumer{}).reads(r, "c", "d")
}

func (s saramaClient) unknown(r *run) {
	adm, name := saramaAdmin(r), r.newTopic().topic
	defer adm.Close()
	refused(r, s, kit.Must(adm.DescribeTopics([]string{name}))(r)[0].Err, kerr.UnknownTopicOrPartition)
	refused(r, s, adm.DeleteTopic(name), kerr.UnknownTopicOrPartition)
	kit.Eq(r, "committed offset", s.committed(r), -1)
	kit.Eq(r, "state", kit.Must(adm.DescribeConsumerGroups([]string{name}))(r)[0].State, "Dead")
	refused(r, s, adm.DeleteConsumerGroup(name), kerr.GroupIDNotFound)
}
