package cluster

import (
	"cmp"
	"context"
	"fmt"
	"math"
	"sync"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/runnelmq/runnel/internal/batch"
	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/move"
	"github.com/runnelmq/runnel/stream"
)

// moveID is the transactional id of all moves. It gives each run the same producer id with a higher epoch.
const moveID = "runnel.move"

// moveTarget implements move.Target. Its batches are idempotent, but not transactional. The marker of an empty
// transaction tells a partition the run's epoch, after which the partition refuses batches of lower epochs.
type moveTarget struct {
	p          *producer
	partitions sync.Map // stream.TopicPartition → *partitionProducer, once fenced
}

// OpenMove implements move.Opener.
func (a admin) OpenMove(ctx context.Context, c stream.Compression) (move.Target, error) {
	p, err := a.c.NewProducer(ctx, stream.ProducerConfig{TransactionalID: moveID, Compression: c})
	if err != nil {
		return nil, err
	}
	return &moveTarget{p: p.(*producer)}, nil
}

func (m *moveTarget) Close() { _ = m.p.Close(context.Background()) } // it buffers nothing

func (m *moveTarget) Fence(ctx context.Context, tps []stream.TopicPartition) error {
	t := m.p.newTransaction()
	id, err := t.addPartitions(ctx, tps...)
	if err != nil {
		return err
	}
	for _, tp := range tps {
		m.partitions.Store(tp, &partitionProducer{tp: tp, id: id})
	}
	return t.coordinate(ctx, func(*txnSession) error { return t.commit(ctx) })
}

// Append differs from sendBatch in that it never takes a new producer id, which no later run could fence.
func (m *moveTarget) Append(ctx context.Context, tp stream.TopicPartition, b batch.Batch) (int64, error) {
	fenced, _ := m.partitions.Load(tp)
	pp := fenced.(*partitionProducer)
	b.SetProducer(pp.id.id, pp.id.epoch, pp.sequence)
	pp.sequence = (pp.sequence + b.Count()) & math.MaxInt32
	d := delivery{p: m.p, b: &producerBatch{pp: pp}, data: m.p.compress(b)}
	err := m.p.conn.retry(ctx, func(ctx context.Context) error {
		defer func() { d.b.retries++ }()
		return d.attempt(ctx)
	})
	if isAny(err, kerr.InvalidProducerEpoch, kerr.ProducerFenced) {
		err = fmt.Errorf("%w: transactional id %s", kafka.ErrFenced, moveID)
	}
	return d.b.offset, err
}

func (m *moveTarget) Scan(
	ctx context.Context, tp stream.TopicPartition, from, to int64, visit func(*stream.Record) error,
) error {
	var r stream.Record
	var stopped error
	err := m.p.c.scan(ctx, tp, from, to, fetchOptions{maxBytes: partitionFetchBytes}, func(k *kgo.Record) bool {
		r.Offset, r.Timestamp, r.Key, r.Value, r.Headers = k.Offset, k.Timestamp, k.Key, k.Value, r.Headers[:0]
		for _, h := range k.Headers {
			r.Headers = append(r.Headers, stream.Header(h))
		}
		stopped = visit(&r)
		return stopped == nil
	})
	return cmp.Or(stopped, err)
}

func (m *moveTarget) SetSequences(ctx context.Context, byName map[string]map[stream.TopicPartition]int64) error {
	s := newSequences(m.p)
	store := s.store.tp
	if err := s.ensureTopic(ctx); err != nil {
		return err
	}
	if err := m.Fence(ctx, []stream.TopicPartition{store}); err != nil {
		return err
	}
	for name, last := range byName {
		topics, err := m.p.conn.lookup(ctx, partitionsOf(last)...)
		if err != nil {
			return err
		}
		next := map[stream.TopicPartition]storedSequence{}
		for tp, sequence := range last {
			next[tp] = storedSequence{topics[tp.Topic].id, sequence}
		}
		for _, b := range s.encode(name, next) {
			if _, err := m.Append(ctx, store, b.builder.Seal(batch.NoProducer())); err != nil {
				return err
			}
		}
	}
	return nil
}

func (m *moveTarget) CheckQueues(ctx context.Context) error {
	req := kmsg.NewPtrApiVersionsRequest()
	req.ClientSoftwareName, req.ClientSoftwareVersion = "runnel", "1"
	return query(ctx, m.p.conn, req, func(resp *kmsg.ApiVersionsResponse) error {
		for _, f := range resp.FinalizedFeatures {
			if f.Name == "share.version" && f.MaxVersionLevel > 0 {
				return nil
			}
		}
		return cmp.Or(codeError(resp.ErrorCode, "API versions", nil),
			fmt.Errorf("%w: the cluster has no share groups", kafka.ErrUnsupported))
	})
}

func (m *moveTarget) SetQueueStart(ctx context.Context, queue string, o stream.Offsets) error {
	return m.p.conn.setQueueStart(ctx, queue, o)
}
