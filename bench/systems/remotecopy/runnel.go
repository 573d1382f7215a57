package remotecopy

import (
	"context"
	"errors"
	"os"
	"strings"
	"time"

	"github.com/runnelmq/runnel/bench/internal/dataset"
	"github.com/runnelmq/runnel/internal/tool/host"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/remote/bucket"
)

const topic = "bench"

// runnel is the system that is measured. It runs in this process.
type runnel struct{}

// engine is a database with one topic.
type engine struct {
	*stream.Engine
	ctx      context.Context
	gen      *dataset.Generator
	producer stream.Producer
}

func (runnel) open(t *trial, dir string) (database, error) {
	return openEngine(t.ctx, dir, t.url(), t.gen, stream.Options{Remote: &stream.Remote{}})
}

// openEngine completes o.Remote with the store of a URL, or removes it if that is "".
func openEngine(ctx context.Context, dir, url string, gen *dataset.Generator, o stream.Options) (_ *engine, err error) {
	if url == "" {
		o.Remote = nil
	} else if o.Remote.Store, err = bucket.Open(ctx, url); err != nil {
		return nil, err
	}
	e := &engine{ctx: ctx, gen: gen}
	if e.Engine, err = stream.OpenContext(ctx, dir, &o); err != nil {
		return nil, err
	}
	if _, err = e.Admin().EnsureTopic(ctx, topic, stream.TopicConfig{}); err == nil {
		e.producer, err = e.NewProducer(ctx, stream.ProducerConfig{Partitioner: stream.ManualPartitioner()})
	}
	if err != nil {
		return nil, errors.Join(err, e.Close())
	}
	return e, nil
}

func (e *engine) record(shard, i int) stream.Record {
	key := new([dataset.KeySize]byte)
	e.gen.Key(key, shard, i)
	return stream.Record{Topic: topic, Key: key[:], Value: e.gen.Value(shard, i)}
}

func (e *engine) write(shard, first, n int) error {
	if n == 1 {
		_, err := e.producer.ProduceSync(e.ctx, new(e.record(shard, first)))
		return err
	}
	records := make([]stream.Record, n)
	for i := range records {
		records[i] = e.record(shard, first+i)
	}
	_, err := e.producer.ProduceAll(e.ctx, records, nil)
	return err
}

func (e *engine) cpu() time.Duration { return host.CPU(os.Getpid()) }

func (e *engine) close() error { return e.Close() }

func (runnel) isCommit(path string) bool { return strings.Contains(path, "/increments/") }

func (runnel) restore(t *trial, dir string, commit *request) (time.Duration, error) {
	store, err := bucket.Open(t.ctx, t.url())
	if err != nil {
		return 0, err
	}
	var at time.Time
	if commit != nil {
		at = commit.arrived // its instant lies before that, and the next one after its answer
	}
	before := host.CPU(os.Getpid())
	_, err = stream.RestoreRemote(t.ctx, store, dir, at, stream.BackupOptions{})
	return host.CPU(os.Getpid()) - before, err
}

// read takes each partition for the shard of its number, unless there is only one.
func (runnel) read(t *trial, dir string, check *dataset.Checker) (err error) {
	eng, err := stream.Open(dir, nil)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, eng.Close()) }()
	consumer, err := eng.NewConsumer(t.ctx, stream.ConsumerConfig{Reset: stream.ResetEarliest, MaxWait: -1})
	if err != nil {
		return err
	}
	topics, err := eng.Admin().Topics(t.ctx, topic)
	if err != nil {
		return err
	}
	for partition := range topics[0].Partitions {
		if err := consumer.Assign(stream.TopicPartition{Topic: topic, Partition: int32(partition)}); err != nil {
			return err
		}
		check.Offset = 0
		if err := readToEnd(t.ctx, consumer, check); err != nil {
			return err
		}
	}
	return nil
}

func readToEnd(ctx context.Context, consumer stream.Consumer, check *dataset.Checker) error {
	for {
		records, err := consumer.Poll(ctx, 0)
		if err != nil || len(records) == 0 {
			return err
		}
		for _, r := range records {
			if err := check.Add(r.Key, r.Value, r.Offset); err != nil {
				return err
			}
		}
	}
}
