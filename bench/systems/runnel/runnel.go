// Package runnel adapts Runnel, through its public interface and with its default settings.
package runnel

import (
	"context"
	"errors"
	"fmt"
	"reflect"
	"strconv"

	"github.com/runnelmq/runnel/bench/store"
	"github.com/runnelmq/runnel/stream"
)

// Topic is the topic that Engine creates.
const Topic = "bench"

// pollSize is the default of max.poll.records.
const pollSize = 500

type log struct {
	ctx      context.Context
	engine   *stream.Engine
	topics   []string
	produce  stream.ProducerConfig
	consume  stream.ConsumerConfig
	producer stream.Producer // of Append
	record   *stream.Record  // reused if there is only one caller
	scanned  []stream.Record
}

// Open is a store.Open.
func Open(ctx context.Context, c store.Config) (store.Log, error) {
	return open(ctx, c, stream.ConsumerConfig{Borrow: c.Borrow})
}

// OpenCommitted is a store.Open whose readers see only committed transactions.
func OpenCommitted(ctx context.Context, c store.Config) (store.Log, error) {
	return open(ctx, c, stream.ConsumerConfig{Isolation: stream.ReadCommitted})
}

// OpenWith returns an Open whose consumers set one bool field of ConsumerConfig. The field is given by name so that
// this package builds with a commit that lacks it; the error is then errors.ErrUnsupported.
func OpenWith(field string) store.Open {
	return func(ctx context.Context, c store.Config) (store.Log, error) {
		var consume stream.ConsumerConfig
		f := reflect.ValueOf(&consume).Elem().FieldByName(field)
		if f.Kind() != reflect.Bool {
			return nil, fmt.Errorf("ConsumerConfig.%s: %w", field, errors.ErrUnsupported)
		}
		f.SetBool(true)
		return open(ctx, c, consume)
	}
}

// messageLimit is the default limit on a record's size, raised for large values.
func messageLimit(c store.Config) int { return max(1<<20+12, c.ValueSize+1024) }

// topicsOf returns Topic, or a topic for each partition.
func topicsOf(c store.Config) []string {
	topics := []string{Topic}
	for c.Topics && len(topics) < c.Partitions {
		topics = append(topics, Topic+strconv.Itoa(len(topics)))
	}
	return topics
}

// Engine opens an engine that has the topics.
func Engine(ctx context.Context, c store.Config) (*stream.Engine, error) {
	e, err := stream.Open(c.Dir, nil)
	if err != nil {
		return nil, err
	}
	topics := topicsOf(c)
	config := stream.TopicConfig{
		Partitions: c.Partitions / len(topics),
		Config:     map[string]string{"max.message.bytes": strconv.Itoa(messageLimit(c))},
	}
	for _, topic := range topics {
		err := e.Admin().CreateTopic(ctx, topic, config)
		if err != nil && !errors.Is(err, stream.ErrTopicExists) {
			return nil, errors.Join(err, e.Close())
		}
	}
	return e, nil
}

func open(ctx context.Context, c store.Config, consume stream.ConsumerConfig) (store.Log, error) {
	e, err := Engine(ctx, c)
	if err != nil {
		return nil, err
	}
	l := &log{ctx: ctx, engine: e, topics: topicsOf(c), consume: consume, scanned: make([]stream.Record, pollSize)}
	l.produce = stream.ProducerConfig{MaxMessageBytes: messageLimit(c)}
	if !c.Synced {
		l.produce.Acks = stream.AcksWritten
	}
	if c.Callers == 1 {
		l.record = new(stream.Record)
	}
	if c.Callers > 0 {
		if l.producer, err = e.NewProducer(ctx, l.produce); err != nil {
			return nil, errors.Join(err, e.Close())
		}
	}
	return l, nil
}

func (l *log) Close() error { return l.engine.Close() }

func (l *log) Append(key, value []byte) error {
	r := l.record
	if r == nil {
		r = new(stream.Record)
	}
	r.Topic = l.topics[store.PartitionOf(key, len(l.topics))]
	r.Key, r.Value = key, value
	_, err := l.producer.ProduceSync(l.ctx, r)
	return err
}

type writer struct {
	ctx      context.Context
	producer stream.Producer
	record   stream.Record
	callback func(stream.Receipt, error)
	err      error
}

func (l *log) Writer() (store.Writer, error) {
	config := l.produce
	config.Partitioner = stream.ManualPartitioner()
	p, err := l.engine.NewProducer(l.ctx, config)
	w := &writer{ctx: l.ctx, producer: p, record: stream.Record{Topic: Topic}}
	w.callback = func(_ stream.Receipt, err error) {
		if err != nil {
			w.err = err
		}
	}
	return w, err
}

func (w *writer) Add(partition int, key, value []byte) error {
	w.record.Partition = int32(partition)
	w.record.Key = key
	w.record.Value = value
	w.producer.Produce(w.ctx, &w.record, w.callback)
	return nil
}

func (w *writer) Flush() error {
	if err := w.producer.Flush(w.ctx); err != nil {
		return err
	}
	return w.err
}

func (l *log) consumer(partition int, wait bool) (stream.Consumer, error) {
	config := l.consume
	config.Reset = stream.ResetEarliest
	if !wait {
		config.MaxWait = -1
	}
	c, err := l.engine.NewConsumer(l.ctx, config)
	if err != nil {
		return nil, err
	}
	if len(l.topics) > 1 {
		return c, c.Assign(stream.TopicPartition{Topic: l.topics[partition]})
	}
	return c, c.Assign(stream.TopicPartition{Topic: Topic, Partition: int32(partition)})
}

func poll(ctx context.Context, c stream.Consumer, dst []stream.Record, visit store.Visit) (int, error) {
	n, err := c.PollInto(ctx, dst)
	for i := 0; i < n && err == nil; i++ {
		err = visit(dst[i].Key, dst[i].Value, dst[i].Offset)
	}
	return n, err
}

func (l *log) read(ctx context.Context, partition int, wait bool, visit store.Visit) error {
	c, err := l.consumer(partition, wait)
	if err != nil {
		return err
	}
	defer c.Close(l.ctx)
	for {
		if n, err := poll(ctx, c, l.scanned, visit); err != nil || (n == 0 && !wait) {
			return err
		}
	}
}

func (l *log) Scan(partition int, visit store.Visit) error {
	return l.read(l.ctx, partition, false, visit)
}

func (l *log) Follow(ctx context.Context, visit store.Visit) error {
	return l.read(ctx, 0, true, visit)
}

func (l *log) Getter() (store.Get, error) {
	c, err := l.consumer(0, false)
	return func(offset int64, visit store.Visit) error {
		if err := c.Seek(stream.TopicPartition{Topic: Topic}, offset); err != nil {
			return err
		}
		_, err := poll(l.ctx, c, l.scanned[:1], visit)
		return err
	}, err
}
