package interop

import (
	"context"
	"crypto/rand"
	"errors"
	"strings"
	"sync"
	"time"

	"github.com/IBM/sarama"
	kafkago "github.com/segmentio/kafka-go"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/runnelmq/runnel/stream/streamtest"
)

// This file has the Go services of TestTorture. Each turns the records of "orders" into those of "invoices", as the group "billing".

type serviceFunc = func(ctx context.Context, addr string) error

func invoiceFor(order []byte) []byte {
	return []byte(strings.Replace(string(order), "order", "invoice", 1))
}

// withFranz runs loop on a member of the group, until ctx ends or loop fails.
func withFranz(loop func(ctx context.Context, c *kgo.Client) error, more ...kgo.Opt) serviceFunc {
	return func(ctx context.Context, addr string) error {
		c, err := kgo.NewClient(franzOptions(addr, more...)...)
		if err != nil {
			return err
		}
		defer c.Close()
		for ctx.Err() == nil && err == nil {
			err = loop(ctx, c)
		}
		return err
	}
}

func franzOptions(addr string, more ...kgo.Opt) []kgo.Opt {
	return append([]kgo.Opt{
		kgo.SeedBrokers(addr), kgo.ConsumerGroup("billing"), kgo.ConsumeTopics("orders"), kgo.DefaultProduceTopic("invoices"),
	}, more...)
}

func bill(ctx context.Context, c *kgo.Client, orders ...*kgo.Record) error {
	for _, order := range orders {
		if err := c.ProduceSync(ctx, kgo.SliceRecord(invoiceFor(order.Value))).FirstErr(); err != nil {
			return err
		}
	}
	return nil
}

func commitsLast(ctx context.Context, c *kgo.Client) error {
	orders := c.PollRecords(ctx, 2).Records()
	if err := bill(ctx, c, orders...); err != nil {
		return err
	}
	return c.CommitRecords(ctx, orders...)
}

func commitsFirst(ctx context.Context, c *kgo.Client) error {
	orders := c.PollRecords(ctx, 2).Records()
	if err := c.CommitRecords(ctx, orders...); err != nil {
		return err
	}
	return bill(ctx, c, orders...)
}

func ignoresErrors(ctx context.Context, c *kgo.Client) error {
	orders := c.PollRecords(ctx, 2).Records()
	_ = bill(ctx, c, orders...)
	return c.CommitRecords(ctx, orders...)
}

// pollsAfterOutput is correct with automatic commits, since franz-go commits only what earlier polls have returned.
func pollsAfterOutput(ctx context.Context, c *kgo.Client) error {
	orders := c.PollFetches(ctx).Records()
	return bill(ctx, c, orders...)
}

func neverFlushes(ctx context.Context, c *kgo.Client) error {
	c.PollFetches(ctx).EachRecord(func(r *kgo.Record) { c.Produce(ctx, kgo.SliceRecord(invoiceFor(r.Value)), nil) })
	return nil
}

// pool gives each order to a worker of its own, and the first takes the longest. A wrong worker commits its own order.
func pool(isCorrect bool) serviceFunc {
	return withFranz(func(ctx context.Context, c *kgo.Client) error {
		orders := c.PollRecords(ctx, 3).Records()
		errs := make([]error, len(orders))
		var workers sync.WaitGroup
		for i, order := range orders {
			workers.Go(func() {
				time.Sleep(time.Duration(len(orders)-i) * 50 * time.Millisecond)
				errs[i] = bill(ctx, c, order)
				if errs[i] == nil && !isCorrect {
					c.MarkCommitRecords(order)
					errs[i] = c.CommitMarkedOffsets(ctx)
				}
			})
		}
		workers.Wait()
		if err := errors.Join(errs...); err != nil {
			return err
		}
		c.MarkCommitRecords(orders...)
		return c.CommitMarkedOffsets(ctx)
	}, kgo.AutoCommitMarks())
}

// buffer writes its orders once none has come for a while. A wrong one commits them when they enter the buffer.
func buffer(isCorrect bool, wait time.Duration) serviceFunc {
	return func(ctx context.Context, addr string) error {
		var buffered []*kgo.Record
		return withFranz(func(ctx context.Context, c *kgo.Client) error {
			pollCtx, cancel := context.WithTimeout(ctx, wait)
			defer cancel()
			orders := c.PollRecords(pollCtx, 2).Records()
			buffered = append(buffered, orders...)
			switch {
			case len(orders) > 0 && isCorrect:
				return nil
			case len(orders) > 0:
				return c.CommitRecords(ctx, orders...)
			}
			if err := bill(ctx, c, buffered...); err != nil {
				return err
			}
			defer func() { buffered = nil }()
			return c.CommitRecords(ctx, buffered...)
		}, kgo.DisableAutoCommit())(ctx, addr)
	}
}

// filters writes nothing for the even orders, among them the last, and does not commit those.
func filters(ctx context.Context, c *kgo.Client) error {
	for _, order := range c.PollRecords(ctx, 1).Records() {
		if order.Offset%2 == 1 {
			continue
		}
		if err := bill(ctx, c, order); err != nil {
			return err
		}
		return c.CommitRecords(ctx, order)
	}
	return nil
}

func startsAfter(delay time.Duration, service serviceFunc) serviceFunc {
	return func(ctx context.Context, addr string) error {
		select {
		case <-time.After(delay):
			return service(ctx, addr)
		case <-ctx.Done():
			return nil
		}
	}
}

func franzTransaction(more ...kgo.Opt) serviceFunc {
	return func(ctx context.Context, addr string) error {
		options := append(franzOptions(addr, more...), kgo.TransactionalID(rand.Text()), kgo.FetchIsolationLevel(kgo.ReadCommitted()))
		session, err := kgo.NewGroupTransactSession(options...)
		if err != nil {
			return err
		}
		defer session.Close()
		for ctx.Err() == nil {
			orders := session.PollRecords(ctx, 2).Records()
			if err := session.Begin(); err != nil {
				return err
			}
			if err := bill(ctx, session.Client(), orders...); err != nil {
				return err
			}
			if _, err := session.End(ctx, kgo.TryCommit); err != nil {
				return err
			}
		}
		return nil
	}
}

// ownTransaction runs its transactions by hand. sendOffsets is called inside each of them, and commitOffsets after it.
func ownTransaction(sendOffsets, commitOffsets func(ctx context.Context, c *kgo.Client, last *kgo.Record) error) serviceFunc {
	return func(ctx context.Context, addr string) error {
		return withFranz(func(ctx context.Context, c *kgo.Client) error {
			orders := c.PollRecords(ctx, 2).Records()
			if len(orders) == 0 {
				return nil
			}
			last := orders[len(orders)-1]
			if err := c.BeginTransaction(); err != nil {
				return err
			}
			if err := bill(ctx, c, orders...); err != nil {
				return err
			}
			if err := sendOffsets(ctx, c, last); err != nil {
				return err
			}
			if err := c.EndTransaction(ctx, kgo.TryCommit); err != nil {
				return err
			}
			return commitOffsets(ctx, c, last)
		}, kgo.TransactionalID(rand.Text()), kgo.FetchIsolationLevel(kgo.ReadCommitted()))(ctx, addr)
	}
}

func noOffsets(context.Context, *kgo.Client, *kgo.Record) error { return nil }

func commitPlainly(ctx context.Context, c *kgo.Client, last *kgo.Record) error {
	return c.CommitRecords(ctx, last)
}

// sendWithoutMember adds an offset to the transaction as clients did before KIP-447. Nothing then fences a member that has lost the
// partition.
func sendWithoutMember(ctx context.Context, c *kgo.Client, last *kgo.Record) error {
	req := kmsg.NewPtrTxnOffsetCommitRequest()
	req.TransactionalID, req.Group = c.OptValue(kgo.TransactionalID).(string), "billing"
	var err error
	if req.ProducerID, req.ProducerEpoch, err = c.ProducerID(ctx); err != nil {
		return err
	}
	req.Topics = []kmsg.TxnOffsetCommitRequestTopic{{Topic: last.Topic, Partitions: []kmsg.TxnOffsetCommitRequestTopicPartition{
		{Partition: last.Partition, Offset: last.Offset + 1, LeaderEpoch: -1},
	}}}
	resp, err := req.RequestWith(ctx, c)
	if err != nil {
		return err
	}
	return kerr.ErrorForCode(resp.Topics[0].Partitions[0].ErrorCode)
}

// kafkaGoService commits after each invoice if isCorrect, and otherwise when it reads the order.
func kafkaGoService(isCorrect bool, acks kafkago.RequiredAcks) serviceFunc {
	return func(ctx context.Context, addr string) error {
		dialer, transport := new(kafkago.Dialer), new(kafkago.Transport)
		if strings.HasSuffix(addr, ":1") { // there is no port in virtual time
			dialer.DialFunc, transport.Dial = streamtest.DialService(ctx), streamtest.DialService(ctx)
		}
		reader := kafkago.NewReader(kafkago.ReaderConfig{Brokers: []string{addr}, Dialer: dialer, GroupID: "billing", Topic: "orders"})
		defer reader.Close()
		defer transport.CloseIdleConnections()
		writer := &kafkago.Writer{
			Addr: kafkago.TCP(addr), Topic: "invoices", RequiredAcks: acks, BatchTimeout: time.Millisecond, Transport: transport,
		}
		defer writer.Close()
		next := reader.ReadMessage
		if isCorrect {
			next = reader.FetchMessage
		}
		for {
			order, err := next(ctx)
			if err != nil {
				return err
			}
			if err := writer.WriteMessages(ctx, kafkago.Message{Value: invoiceFor(order.Value)}); err != nil {
				return err
			}
			if !isCorrect {
				continue
			}
			if err := reader.CommitMessages(ctx, order); err != nil {
				return err
			}
		}
	}
}

// saramaService bills the orders of a claim.
type saramaService struct {
	marksFirst, ignoresErrors bool
	producer                  sarama.SyncProducer
}

func (saramaService) Setup(sarama.ConsumerGroupSession) error   { return nil }
func (saramaService) Cleanup(sarama.ConsumerGroupSession) error { return nil }

func (h saramaService) ConsumeClaim(session sarama.ConsumerGroupSession, claim sarama.ConsumerGroupClaim) error {
	for order := range claim.Messages() {
		if h.marksFirst {
			session.MarkMessage(order, "")
		}
		_, _, err := h.producer.SendMessage(&sarama.ProducerMessage{Topic: "invoices", Value: sarama.ByteEncoder(invoiceFor(order.Value))})
		if err != nil && !h.ignoresErrors {
			return err
		}
		session.MarkMessage(order, "")
	}
	return nil
}

// run keeps sarama's default of starting at the end of a partition without an offset.
func (h saramaService) run(ctx context.Context, addr string) (err error) {
	config := sarama.NewConfig()
	config.Producer.Return.Successes = true
	if h.producer, err = sarama.NewSyncProducer([]string{addr}, config); err != nil {
		return err
	}
	defer h.producer.Close()
	group, err := sarama.NewConsumerGroup([]string{addr}, "billing", config)
	if err != nil {
		return err
	}
	defer group.Close()
	for ctx.Err() == nil && err == nil {
		err = group.Consume(ctx, []string{"orders"}, h)
	}
	return err
}
