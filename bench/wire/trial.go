package main

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/runnelmq/runnel/bench/internal/dataset"
	"github.com/runnelmq/runnel/bench/internal/harness"
)

const (
	trialTimeout  = 5 * time.Minute
	deleteTimeout = 10 * time.Second
)

// A trial is one workload on one broker, in a topic of its own.
type trial struct {
	ctx      context.Context
	topic    string
	opts     []kgo.Opt
	gen      *dataset.Generator
	producer *kgo.Client
	sent     int
}

// runTrial returns a figure for each metric of w, measured with n records.
func runTrial(ctx context.Context, e endpoint, w workload, n int) (figures harness.Sample, err error) {
	ctx, cancel := context.WithTimeout(ctx, trialTimeout)
	defer cancel()
	t := &trial{ctx: ctx, topic: "runnel-bench-" + rand.Text(), gen: dataset.NewGenerator(w.size)}
	// Acks and idempotence are the client's defaults. Kafka announces a new topic late, so retries are quick.
	t.opts = []kgo.Opt{
		kgo.SeedBrokers(e.addr), kgo.Dialer(e.dial), kgo.DefaultProduceTopic(t.topic),
		kgo.ProducerBatchCompression(kgo.NoCompression()), kgo.MetadataMinAge(20 * time.Millisecond),
		kgo.UnknownTopicRetries(-1), kgo.RetryBackoffFn(func(int) time.Duration { return 20 * time.Millisecond }),
	}
	if t.producer, err = kgo.NewClient(slices.Concat(t.opts, w.opts)...); err != nil {
		return nil, err
	}
	defer t.producer.Close()
	if err := t.createTopic(); err != nil {
		return nil, fmt.Errorf("create a topic: %w", err)
	}
	defer func() { err = errors.Join(err, t.deleteTopic()) }()
	if err := t.produceOne(); err != nil { // connects, and gets a producer id
		return nil, err
	}
	figures = harness.Sample{}
	for _, m := range w.metrics {
		f, err := m.measure(t, n)
		if err != nil {
			return nil, err
		}
		figures[m.key()] = f
	}
	check := dataset.NewChecker(t.gen, 0, 1)
	var wrong error
	err = t.readAll(func(r *kgo.Record) { wrong = cmp.Or(wrong, check.Add(r.Key, r.Value, r.Offset)) })
	return figures, cmp.Or(err, wrong, check.Done(t.sent))
}

func (t *trial) createTopic() error {
	req := kmsg.NewPtrCreateTopicsRequest()
	req.Topics = []kmsg.CreateTopicsRequestTopic{{Topic: t.topic, NumPartitions: 1, ReplicationFactor: 1}}
	resp, err := req.RequestWith(t.ctx, t.producer)
	if err != nil {
		return err
	}
	return kerr.ErrorForCode(resp.Topics[0].ErrorCode)
}

func (t *trial) deleteTopic() error {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(t.ctx), deleteTimeout)
	defer cancel()
	req := kmsg.NewPtrDeleteTopicsRequest()
	req.TopicNames, req.Topics = []string{t.topic}, []kmsg.DeleteTopicsRequestTopic{{Topic: &t.topic}}
	resp, err := req.RequestWith(ctx, t.producer)
	if err == nil {
		err = kerr.ErrorForCode(resp.Topics[0].ErrorCode)
	}
	if err != nil {
		return fmt.Errorf("delete topic %s: %w", t.topic, err)
	}
	return nil
}

func (t *trial) nextRecord() *kgo.Record {
	r := new(struct {
		kgo.Record
		key [dataset.KeySize]byte
	})
	t.gen.Key(&r.key, 0, t.sent)
	r.Key, r.Value = r.key[:], t.gen.Value(0, t.sent)
	t.sent++
	return &r.Record
}

func (t *trial) produceOne() error { return t.producer.ProduceSync(t.ctx, t.nextRecord()).FirstErr() }

func (t *trial) newConsumer(opts ...kgo.Opt) (*kgo.Client, error) {
	return kgo.NewClient(slices.Concat(t.opts, opts, []kgo.Opt{kgo.ConsumeTopics(t.topic)})...)
}

func (t *trial) readAll(visit func(*kgo.Record)) error {
	consumer, err := t.newConsumer()
	if err != nil {
		return err
	}
	defer consumer.Close()
	return t.readToEnd(consumer, visit)
}

// readToEnd polls up to the high watermark. It waits for at least one record.
func (t *trial) readToEnd(consumer *kgo.Client, visit func(*kgo.Record)) error {
	for atEnd := false; !atEnd; {
		fetches := consumer.PollFetches(t.ctx)
		if err := fetches.Err(); err != nil {
			return err
		}
		fetches.EachPartition(func(p kgo.FetchTopicPartition) {
			for _, r := range p.Records {
				visit(r)
				atEnd = r.Offset+1 >= p.HighWatermark
			}
		})
	}
	return nil
}
