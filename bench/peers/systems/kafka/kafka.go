// Package kafka adapts franz-go, with a broker in this process or with Apache Kafka.
package kafka

import (
	"context"
	"net"
	"slices"
	"sync/atomic"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/runnelmq/runnel/bench/store"
)

// localTopic is the topic on a broker of the trial's own.
const localTopic = "bench"

type log struct {
	ctx        context.Context
	topic      string
	options    []kgo.Opt
	client     *kgo.Client
	closes     []func()
	partitions int
	requests   requestCounter
}

// requestCounter is a hook that counts Produce requests, and notes the time of the first Fetch.
type requestCounter struct {
	produced   atomic.Int64
	firstFetch atomic.Pointer[time.Time]
}

func (c *requestCounter) OnBrokerWrite(_ kgo.BrokerMetadata, key int16, _ int, _, _ time.Duration, _ error) {
	switch kmsg.Key(key) {
	case kmsg.Produce:
		c.produced.Add(1)
	case kmsg.Fetch:
		c.firstFetch.CompareAndSwap(nil, new(time.Now()))
	}
}

// Open is a store.Open of kfake, with its data on disk and pipes instead of sockets.
func Open(ctx context.Context, c store.Config) (store.Log, error) {
	options := []kfake.Opt{kfake.DataDir(c.Dir)}
	if c.Synced {
		options = append(options, kfake.SyncWrites())
	}
	return openFake(ctx, c, options...)
}

// OpenInMemory is a store.Open of kfake without files.
func OpenInMemory(ctx context.Context, c store.Config) (store.Log, error) { return openFake(ctx, c) }

func openFake(ctx context.Context, c store.Config, options ...kfake.Opt) (store.Log, error) {
	listen, dialer := network(c.Transport)
	cluster, err := kfake.NewCluster(append(options, kfake.NumBrokers(1), kfake.ListenFn(listen))...)
	if err != nil {
		return nil, err
	}
	return OpenLocal(ctx, c, cluster.Close, kgo.SeedBrokers(cluster.ListenAddrs()...), dialer)
}

// network returns how a broker listens, and how its clients reach it: through pipes, unless the transport is TCP.
func network(t store.Transport) (listen func(network, address string) (net.Listener, error), dialer kgo.Opt) {
	if t == store.TCP {
		return net.Listen, kgo.Dialer(nil)
	}
	var pipes kfake.VirtualNetwork
	return pipes.Listen, kgo.Dialer(pipes.DialContext)
}

// OpenLocal opens a topic of a broker of the trial's own, which the options reach. Closing the log, or an error, calls stop.
func OpenLocal(ctx context.Context, c store.Config, stop func(), options ...kgo.Opt) (store.Log, error) {
	l := &log{ctx: ctx, topic: localTopic, closes: []func(){stop}}
	return l.open(c, nil, options...)
}

// OpenRemote is a store.Open of the topic Config.Name at Config.Address.
func OpenRemote(ctx context.Context, c store.Config) (store.Log, error) {
	settings := []kmsg.CreateTopicsRequestTopicConfig{{Name: "file.delete.delay.ms", Value: new("0")}}
	if c.Synced {
		settings = append(settings, kmsg.CreateTopicsRequestTopicConfig{Name: "flush.messages", Value: new("1")})
	}
	return (&log{ctx: ctx, topic: c.Name()}).open(c, settings, kgo.SeedBrokers(c.Address))
}

// RemoveRemote deletes the topic of OpenRemote, if it exists.
func RemoveRemote(ctx context.Context, c store.Config) error {
	client, err := kgo.NewClient(kgo.SeedBrokers(c.Address))
	if err != nil {
		return err
	}
	defer client.Close()
	topic, req := c.Name(), kmsg.NewPtrDeleteTopicsRequest()
	req.TopicNames, req.Topics = []string{topic}, []kmsg.DeleteTopicsRequestTopic{{Topic: &topic}}
	resp, err := req.RequestWith(ctx, client)
	if err != nil || resp.Topics[0].ErrorCode == kerr.UnknownTopicOrPartition.Code {
		return err
	}
	return kerr.ErrorForCode(resp.Topics[0].ErrorCode)
}

func (l *log) open(
	c store.Config, settings []kmsg.CreateTopicsRequestTopicConfig, options ...kgo.Opt,
) (_ store.Log, err error) {
	defer func() {
		if err != nil {
			l.Close()
		}
	}()
	l.options = append(options, kgo.DefaultProduceTopic(l.topic), kgo.RecordPartitioner(kgo.ManualPartitioner()),
		kgo.ProducerBatchCompression(kgo.NoCompression()), kgo.MetadataMinAge(50*time.Millisecond),
		kgo.MaxBufferedRecords(50_000), kgo.MaxBufferedBytes(32<<20), kgo.WithHooks(&l.requests))
	l.partitions = c.Partitions
	if c.Callers > 0 {
		l.options = append(l.options, kgo.ProducerLinger(0))
	}
	if l.client, err = l.newClient(); err != nil {
		return nil, err
	}
	req := kmsg.NewPtrCreateTopicsRequest()
	req.Topics = []kmsg.CreateTopicsRequestTopic{
		{Topic: l.topic, NumPartitions: int32(c.Partitions), ReplicationFactor: 1, Configs: settings},
	}
	resp, err := req.RequestWith(l.ctx, l.client)
	if err != nil || resp.Topics[0].ErrorCode == kerr.TopicAlreadyExists.Code {
		return l, err
	}
	return l, kerr.ErrorForCode(resp.Topics[0].ErrorCode)
}

// newClient returns a client that is closed with the log.
func (l *log) newClient() (*kgo.Client, error) {
	client, err := kgo.NewClient(l.options...)
	if err == nil {
		l.closes = append(l.closes, client.Close)
	}
	return client, err
}

func (l *log) Close() error {
	for _, f := range slices.Backward(l.closes) {
		f()
	}
	return nil
}

func (l *log) Requests() int64 { return l.requests.produced.Load() }

func (l *log) FirstFetch() time.Time { return *l.requests.firstFetch.Load() }

func (l *log) Append(key, value []byte) error {
	r := &kgo.Record{Partition: int32(store.PartitionOf(key, l.partitions)), Key: key, Value: value}
	return l.client.ProduceSync(l.ctx, r).FirstErr()
}

type writer struct {
	ctx     context.Context
	client  *kgo.Client
	keys    store.Copier
	promise func(*kgo.Record, error)
	err     error
}

func (l *log) Writer() (store.Writer, error) {
	client, err := l.newClient()
	w := &writer{ctx: l.ctx, client: client}
	w.promise = func(_ *kgo.Record, err error) {
		if err != nil {
			w.err = err
		}
	}
	return w, err
}

func (w *writer) Add(partition int, key, value []byte) error {
	w.client.Produce(w.ctx, &kgo.Record{Partition: int32(partition), Key: w.keys.Copy(key), Value: value}, w.promise)
	return nil
}

func (w *writer) Flush() error {
	if err := w.client.Flush(w.ctx); err != nil {
		return err
	}
	return w.err
}

// Scan needs a partition that has records: it learns the end from the first fetch.
func (l *log) Scan(partition int, visit store.Visit) error {
	return l.read(l.ctx, partition, false, visit)
}

func (l *log) Follow(ctx context.Context, visit store.Visit) error {
	return l.read(ctx, 0, true, visit)
}

func (l *log) read(ctx context.Context, partition int, wait bool, visit store.Visit) error {
	start := map[string]map[int32]kgo.Offset{l.topic: {int32(partition): kgo.NewOffset().At(0)}}
	client, err := kgo.NewClient(append(slices.Clip(l.options), kgo.ConsumePartitions(start))...)
	if err != nil {
		return err
	}
	defer client.Close()
	for atEnd := false; err == nil && (wait || !atEnd); {
		fetches := client.PollFetches(ctx)
		err = fetches.Err()
		fetches.EachPartition(func(p kgo.FetchTopicPartition) {
			for i := 0; i < len(p.Records) && err == nil; i++ {
				r := p.Records[i]
				err, atEnd = visit(r.Key, r.Value, r.Offset), r.Offset+1 == p.HighWatermark
			}
		})
	}
	return err
}

// Getter sends a Fetch for one batch. A consumer that seeks would also read ahead.
func (l *log) Getter() (store.Get, error) {
	describe := kmsg.MetadataRequest{Topics: []kmsg.MetadataRequestTopic{{Topic: &l.topic}}}
	metadata, err := describe.RequestWith(l.ctx, l.client)
	if err != nil {
		return nil, err
	}
	topic := metadata.Topics[0]
	if err := kerr.ErrorForCode(topic.ErrorCode); err != nil {
		return nil, err
	}
	leader, decompressor := l.client.Broker(int(topic.Partitions[0].Leader)), kgo.DefaultDecompressor()
	return func(offset int64, visit store.Visit) error {
		req, p := kmsg.NewPtrFetchRequest(), kmsg.NewFetchRequestTopicPartition()
		p.FetchOffset, p.PartitionMaxBytes = offset, 1
		req.Topics = []kmsg.FetchRequestTopic{
			{Topic: l.topic, TopicID: topic.TopicID, Partitions: []kmsg.FetchRequestTopicPartition{p}},
		}
		resp, err := req.RequestWith(l.ctx, leader)
		if err != nil {
			return err
		}
		if len(resp.Topics) == 0 {
			return kerr.ErrorForCode(resp.ErrorCode)
		}
		got, _ := kgo.ProcessFetchPartition(kgo.ProcessFetchPartitionOpts{Offset: offset},
			&resp.Topics[0].Partitions[0], decompressor, nil)
		if len(got.Records) == 0 {
			return got.Err
		}
		return visit(got.Records[0].Key, got.Records[0].Value, got.Records[0].Offset)
	}, nil
}
