package interop

import (
	"context"
	"errors"
	"slices"
	"time"

	"github.com/segmentio/kafka-go"
	"github.com/segmentio/kafka-go/sasl/plain"
	"github.com/twmb/franz-go/pkg/kerr"

	"github.com/runnelmq/runnel/internal/test/kit"
)

// kafkaGo uses both of kafka-go's protocol stacks: Writer and Client negotiate versions, Reader and Conn use old ones.
type kafkaGo struct{}

func kafkaGoTransport(r *run) *kafka.Transport {
	// MetadataTTL is also the timeout of a metadata request.
	t := &kafka.Transport{DialTimeout: *patience, MetadataTTL: *patience}
	r.Cleanup(t.CloseIdleConnections)
	return t
}

func kafkaGoClient(r *run) *kafka.Client {
	return &kafka.Client{Addr: kafka.TCP(r.addr), Transport: kafkaGoTransport(r)}
}

func (kafkaGo) produce(r *run, acks, codec int, rec record) (offset int64, err error) {
	w := &kafka.Writer{Addr: kafka.TCP(r.addr), Transport: kafkaGoTransport(r), Topic: r.topic,
		RequiredAcks: kafka.RequiredAcks(acks), Compression: kafka.Compression(codec), AllowAutoTopicCreation: true,
		BatchSize: 1, BatchBytes: 4 << 20, ReadTimeout: *patience, WriteTimeout: *patience,
		Balancer:   kafka.BalancerFunc(func(kafka.Message, ...int) int { return int(rec.partition) }),
		Completion: func(sent []kafka.Message, _ error) { offset = sent[0].Offset }}
	defer w.Close()
	// The writer leaves it to its caller to wait for a new topic.
	eventually(r, "the topic is unknown", false, func() bool {
		err = w.WriteMessages(r.ctx, kafka.Message{Key: nullable(rec.key), Value: nullable(rec.value), Time: rec.time(),
			Headers: []kafka.Header{{Key: "h", Value: nullable(rec.header)}}})
		return errors.Is(err, kafka.UnknownTopicOrPartition)
	})
	if each, ok := errors.AsType[kafka.WriteErrors](err); ok {
		err = each[0]
	}
	return offset, err
}

func (kafkaGo) consume(ctx context.Context, r *run, c *consumer) error {
	// read passes on the records of one partition.
	read := func(ctx context.Context, partition int, offset int64, commit func(next int64) error) error {
		reader := kafka.NewReader(kafka.ReaderConfig{Brokers: []string{r.addr}, Topic: r.topic, Partition: partition,
			MaxBytes: fetchBytes, MaxWait: 500 * time.Millisecond})
		defer reader.Close()
		for err := reader.SetOffset(offset); ; err = commit(offset) {
			if err != nil {
				return err
			}
			m, err := reader.ReadMessage(ctx)
			if err != nil {
				return err
			}
			rec := record{partition: int32(partition), key: text(m.Key), value: text(m.Value), millis: m.Time.UnixMilli()}
			for _, h := range m.Headers {
				rec.header += text(h.Value)
			}
			c.add(rec)
			offset = m.Offset + 1
		}
	}
	if !c.group {
		return read(ctx, 0, kafka.FirstOffset, func(int64) error { return nil })
	}
	// A Reader with a GroupID does the same, but does not tell its assignment.
	group, err := kafka.NewConsumerGroup(kafka.ConsumerGroupConfig{ID: r.topic, Brokers: []string{r.addr},
		Topics: []string{r.topic}, HeartbeatInterval: 100 * time.Millisecond, SessionTimeout: sessionTimeout,
		Timeout: *patience})
	if err != nil {
		return err
	}
	defer group.Close()
	for {
		gen, err := group.Next(ctx)
		if err != nil {
			return err
		}
		for _, p := range gen.Assignments[r.topic] {
			gen.Start(func(ctx context.Context) {
				c.assign(int32(p.ID))
				defer c.revoke(int32(p.ID))
				err := read(ctx, p.ID, p.Offset, func(next int64) error {
					return gen.CommitOffsets(map[string]map[int]int64{r.topic: {p.ID: next}})
				})
				if ctx.Err() == nil {
					r.Errorf("partition %d: %v", p.ID, err)
				}
			})
		}
	}
}

func (kafkaGo) offsetAt(r *run, millis int64) int64 {
	conn := kit.Must(kafka.DialLeader(r.ctx, "tcp", r.addr, r.topic, 0))(r)
	defer conn.Close()
	return kit.Must(conn.ReadOffset(time.UnixMilli(millis)))(r)
}

func (kafkaGo) committed(r *run) int64 {
	cl := kafkaGoClient(r)
	defer cl.Transport.(*kafka.Transport).CloseIdleConnections()
	resp := kit.Must(cl.OffsetFetch(r.ctx,
		&kafka.OffsetFetchRequest{GroupID: r.topic, Topics: map[string][]int{r.topic: {0}}}))(r)
	kit.Check(r, resp.Error)
	return resp.Topics[r.topic][0].CommittedOffset
}

func (kafkaGo) errorFor(code int16) error { return kafka.Error(code) }

func (kafkaGo) login(r *run, password string) (string, error) {
	dialer := kafka.Dialer{TLS: r.clientTLS(), SASLMechanism: plain.Mechanism{Username: user, Password: password}}
	conn, err := dialer.DialLeader(r.ctx, "tcp", r.secureAddr, r.topic, 0)
	if err != nil {
		return "", err
	}
	defer conn.Close()
	m, err := conn.ReadMessage(fetchBytes)
	return text(m.Value), err
}

func kafkaGoDeleteGroup(r *run, cl *kafka.Client) error {
	req := &kafka.DeleteGroupsRequest{GroupIDs: []string{r.topic}}
	return kit.Must(cl.DeleteGroups(r.ctx, req))(r).Errors[r.topic]
}

func (k kafkaGo) admin(r *run) {
	cl, ctx, name := kafkaGoClient(r), r.ctx, r.newTopic().topic
	conn := kit.Must(kafka.DialContext(ctx, "tcp", r.addr))(r)
	defer conn.Close()
	kit.Eq(r, "controller", kit.Must(conn.Controller())(r).ID, 1)
	partitions := func() int {
		cl.Transport.(*kafka.Transport).CloseIdleConnections() // drops the cached metadata
		return len(kit.Must(cl.Metadata(ctx, &kafka.MetadataRequest{Topics: []string{name}}))(r).Topics[0].Partitions)
	}
	topics := []kafka.TopicConfig{{Topic: name, NumPartitions: 1, ReplicationFactor: 1}}
	kit.Check(r, conn.CreateTopics(topics...))
	again := kit.Must(cl.CreateTopics(ctx, &kafka.CreateTopicsRequest{Topics: topics}))(r)
	refused(r, k, again.Errors[name], kerr.TopicAlreadyExists)
	kit.Must(cl.CreatePartitions(ctx,
		&kafka.CreatePartitionsRequest{Topics: []kafka.TopicPartitionsConfig{{Name: name, Count: 3}}}))(r)
	eventually(r, "partitions", 3, partitions)
	kit.Must(cl.AlterConfigs(ctx, &kafka.AlterConfigsRequest{Resources: []kafka.AlterConfigRequestResource{{
		ResourceType: kafka.ResourceTypeTopic, ResourceName: name,
		Configs: []kafka.AlterConfigRequestConfig{{Name: "retention.ms", Value: "60000"}}}}}))(r)
	describe := &kafka.DescribeConfigsRequest{Resources: []kafka.DescribeConfigRequestResource{{
		ResourceType: kafka.ResourceTypeTopic, ResourceName: name, ConfigNames: []string{"retention.ms"}}}}
	eventually(r, "retention.ms", "60000", func() string {
		return kit.Must(cl.DescribeConfigs(ctx, describe))(r).Resources[0].ConfigEntries[0].ConfigValue
	})
	kit.Check(r, conn.DeleteTopics(name))
	eventually(r, "partitions", 0, partitions)

	member := startMember(r, k)
	group := kit.Must(cl.DescribeGroups(ctx, &kafka.DescribeGroupsRequest{GroupIDs: []string{r.topic}}))(r).Groups[0]
	kit.Eq(r, "group", []any{group.GroupState, len(group.Members)}, []any{"Stable", 1})
	listed := slices.ContainsFunc(kit.Must(cl.ListGroups(ctx, &kafka.ListGroupsRequest{}))(r).Groups,
		func(g kafka.ListGroupsResponseGroup) bool { return g.GroupID == r.topic })
	kit.Eq(r, "the group is listed", listed, true)
	refused(r, k, kafkaGoDeleteGroup(r, cl), kerr.NonEmptyGroup)
	member.stop()
	kit.Check(r, kafkaGoDeleteGroup(r, cl))
}

func (k kafkaGo) unknown(r *run) {
	cl, name := kafkaGoClient(r), r.newTopic().topic
	deleted := kit.Must(cl.DeleteTopics(r.ctx, &kafka.DeleteTopicsRequest{Topics: []string{name}}))(r)
	refused(r, k, deleted.Errors[name], kerr.UnknownTopicOrPartition)
	kit.Eq(r, "committed offset", k.committed(r), -1)
	refused(r, k, kafkaGoDeleteGroup(r, cl), kerr.GroupIDNotFound)
}
