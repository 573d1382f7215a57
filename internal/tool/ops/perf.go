package ops

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"time"

	"github.com/runnelmq/runnel/internal/base/chans"
	"github.com/runnelmq/runnel/stream"
)

// PerfRequest describes a measurement. It runs where the engine is, so no record crosses the socket.
type PerfRequest struct {
	Topic    string        `json:"topic"`
	Records  int64         `json:"records"`           // 0 for PerfConsume: all that are there
	Interval time.Duration `json:"interval,omitzero"` // between results; 0: only the total

	// For PerfProduce and PerfEndToEnd.
	Partitions  int                `json:"partitions,omitzero"` // of a topic that has to be created
	RecordSize  int                `json:"record_size,omitzero"`
	Throughput  float64            `json:"throughput,omitzero"` // records a second; -1: no limit
	Acks        stream.Acks        `json:"acks,omitzero"`
	Compression stream.Compression `json:"compression,omitzero"`
	Linger      time.Duration      `json:"linger,omitzero"`
	BatchSize   int                `json:"batch_size,omitzero"`

	// For PerfProduce.
	TransactionalID Text          `json:"transactional_id,omitzero"`
	TxnDuration     time.Duration `json:"txn_duration,omitzero"`

	// For PerfConsume.
	Isolation  stream.Isolation `json:"isolation,omitzero"`
	FromLatest bool             `json:"from_latest,omitzero"`
	Timeout    time.Duration    `json:"timeout,omitzero"` // without a record
}

// The measurements, after Kafka's ProducerPerformance, ConsumerPerformance and EndToEndLatency.
var (
	PerfProduce  = define("perf.produce", Create, perfProduce)
	PerfConsume  = define("perf.consume", ReadLogs, perfConsume)
	PerfEndToEnd = define("perf.e2e", Create, perfEndToEnd)
)

// maxPerfBytes limits records and batches, whose memory is the running program's.
const maxPerfBytes = 16 << 20

// CheckWrite validates a request that produces.
func (req PerfRequest) CheckWrite() error {
	var problem string
	switch {
	case req.Records < 1:
		problem = "--num-records must be at least 1"
	case req.Partitions < 1:
		problem = "--partitions must be at least 1"
	case min(req.RecordSize, req.BatchSize) < 0 || max(req.RecordSize, req.BatchSize) > maxPerfBytes:
		problem = "--record-size and --batch-size must be between 0 and 16 MiB"
	case !(req.Throughput == -1 || req.Throughput >= 1e-3 && req.Throughput <= 1e12):
		problem = "--throughput must be between 0.001 and 1e12 records a second, or -1"
	default:
		return nil
	}
	return fmt.Errorf("%w: %s", stream.ErrInvalidConfig, problem)
}

// perfWriter is a producer of generated records.
type perfWriter struct {
	stream.Producer
	req     PerfRequest
	letters []byte
}

// perfLetters is the number of bytes after which values repeat. It exceeds the windows of the codecs.
const perfLetters = 2 << 20

// newPerfWriter creates the topic if it is missing.
func newPerfWriter(ctx context.Context, e *stream.Engine, req PerfRequest, o Observer) (*perfWriter, error) {
	if err := req.CheckWrite(); err != nil {
		return nil, err
	}
	switch err := e.Admin().CreateTopic(ctx, req.Topic, stream.TopicConfig{Partitions: req.Partitions}); {
	case err == nil:
		o.Notef("topic %s created; it stays, with its records", req.Topic)
	case !errors.Is(err, stream.ErrTopicExists):
		return nil, err
	default:
		if err := checkPerfTopic(ctx, e, req.Topic, o); err != nil {
			return nil, err
		}
	}
	letters := make([]byte, min(min(req.Records, perfLetters)*int64(req.RecordSize), perfLetters)+int64(req.RecordSize))
	for i := range letters {
		letters[i] = 'A' + byte(rand.N(26))
	}
	p, err := e.NewProducer(ctx, stream.ProducerConfig{
		Acks: req.Acks, Compression: req.Compression, Linger: req.Linger, BatchSize: req.BatchSize,
		TransactionalID: string(req.TransactionalID), MaxMessageBytes: max(req.RecordSize, req.BatchSize, 1<<20) + 1<<10,
	})
	return &perfWriter{p, req, letters}, err
}

// checkPerfTopic refuses a topic whose newest records are not generated ones. Appended records cannot be taken back,
// and may push the real ones out of retention.
func checkPerfTopic(ctx context.Context, e *stream.Engine, topic string, o Observer) error {
	return Consume.runOn(ctx, e, ConsumeRequest{Topic: topic, Last: new(int64(10))}, o, func(rs []Record) error {
		for _, r := range rs {
			if r.Key != nil || r.Headers != nil || len(bytes.TrimLeft(r.Value, "ABCDEFGHIJKLMNOPQRSTUVWXYZ")) > 0 {
				return fmt.Errorf("topic %s holds records that perf did not write; name a new topic", topic)
			}
		}
		return nil
	})
}

// next waits until record i is due, and sets r to it. It returns meter.elapsed.
func (w *perfWriter) next(ctx context.Context, m *meter, i int64, r *stream.Record) time.Duration {
	size := int64(w.req.RecordSize)
	*r = stream.Record{Topic: w.req.Topic, Value: w.letters[i%perfLetters*size%perfLetters:][:size]}
	if w.req.Throughput > 0 {
		chans.Sleep(ctx, time.Duration(float64(i)/w.req.Throughput*1e9)-m.elapsed())
	}
	return m.elapsed()
}

func perfProduce(ctx context.Context, e *stream.Engine, req PerfRequest, out Out[PerfResult]) (err error) {
	w, err := newPerfWriter(ctx, e, req, out)
	if err != nil {
		return err
	}
	defer func() { err = cmp.Or(err, w.Close(context.WithoutCancel(ctx))) }()
	ctx, fail := context.WithCancelCause(ctx)
	defer fail(nil)
	m := newMeter(req, out)
	var r stream.Record
	for i := int64(0); i < req.Records; {
		send := w.Produce
		end := w.Flush
		began := m.elapsed()
		if req.TransactionalID != "" {
			tx, err := w.Begin(ctx)
			if err != nil {
				return err
			}
			send, end = tx.Produce, tx.Commit
		}
		for more := true; more && i < req.Records && ctx.Err() == nil; i++ {
			at := w.next(ctx, m, i, &r)
			send(ctx, &r, func(_ stream.Receipt, err error) {
				if err != nil {
					fail(err)
					return
				}
				m.add(1, m.req.RecordSize, m.elapsed()-at)
			})
			m.tick(at)
			more = req.TransactionalID == "" || at-began < req.TxnDuration
		}
		if err := end(ctx); err != nil || ctx.Err() != nil {
			return cmp.Or(context.Cause(ctx), err)
		}
	}
	return m.finish(m.elapsed())
}

// perfReader returns a consumer of the whole topic, without a group. Its positions are fixed.
func perfReader(ctx context.Context, e *stream.Engine, req PerfRequest) (stream.Consumer, error) {
	topics, err := e.Admin().Topics(ctx, req.Topic)
	if err != nil {
		return nil, err
	}
	tps := make([]stream.TopicPartition, topics[0].Partitions)
	for i := range tps {
		tps[i] = stream.TopicPartition{Topic: req.Topic, Partition: int32(i)}
	}
	c, err := e.NewConsumer(ctx, stream.ConsumerConfig{
		Isolation: req.Isolation, Reset: stream.ResetEarliest, Reuse: true, MaxWait: cmp.Or(req.Timeout, -1),
	})
	if err != nil {
		return nil, err
	}
	if err = c.Assign(tps...); err == nil && req.FromLatest {
		err = c.SeekToEnd()
	}
	if err != nil {
		return nil, errors.Join(err, c.Close(ctx))
	}
	return c, nil
}

func perfConsume(ctx context.Context, e *stream.Engine, req PerfRequest, out Out[PerfResult]) (err error) {
	if req.Records < 0 {
		return fmt.Errorf("%w: --num-records is negative", stream.ErrInvalidConfig)
	}
	if req.Records == 0 && !req.FromLatest {
		req.Timeout = 0
	}
	c, err := perfReader(ctx, e, req)
	if err != nil {
		return err
	}
	defer func() { err = cmp.Or(err, c.Close(context.WithoutCancel(ctx))) }()
	rs, m := make([]stream.Record, 500), newMeter(req, out)
	var took time.Duration // until the last record, without the final wait
	for left := cmp.Or(req.Records, 1<<62); left > 0; {
		n, err := c.PollInto(ctx, rs[:min(left, int64(len(rs)))])
		if err != nil {
			return err
		}
		if n == 0 {
			if req.Records > 0 {
				out.Notef("only %d of %d records were read: no more came for %v", req.Records-left, req.Records, req.Timeout)
			}
			break
		}
		size := 0
		for i := range n {
			size += len(rs[i].Key) + len(rs[i].Value)
		}
		left, took = left-int64(n), m.elapsed()
		m.add(n, size, noLatency)
		m.tick(took)
	}
	return m.finish(took)
}

// perfEndToEnd sends one record at a time, waits for its acknowledgement, and then reads it.
func perfEndToEnd(ctx context.Context, e *stream.Engine, req PerfRequest, out Out[PerfResult]) (err error) {
	if req.Acks == stream.AcksNone {
		return fmt.Errorf("%w: end-to-end latency needs --acks 1 or all", stream.ErrInvalidConfig)
	}
	w, err := newPerfWriter(ctx, e, req, out)
	if err != nil {
		return err
	}
	defer func() { err = cmp.Or(err, w.Close(context.WithoutCancel(ctx))) }()
	c, err := perfReader(ctx, e, PerfRequest{Topic: req.Topic, FromLatest: true, Timeout: time.Minute})
	if err != nil {
		return err
	}
	defer func() { err = cmp.Or(err, c.Close(context.WithoutCancel(ctx))) }()
	var r stream.Record
	got, m := make([]stream.Record, 1), newMeter(req, out)
	for i := range req.Records {
		at := w.next(ctx, m, i, &r)
		sent, err := w.ProduceSync(ctx, &r)
		if err != nil {
			return err
		}
		n, err := c.PollInto(ctx, got)
		switch {
		case err != nil:
			return err
		case n == 0:
			return fmt.Errorf("record %d was not read within a minute", i+1)
		case got[0].Offset != sent.Offset || !bytes.Equal(got[0].Value, r.Value):
			return fmt.Errorf("another record was read than was sent: %s must have no other producer", req.Topic)
		}
		m.add(1, req.RecordSize, m.elapsed()-at)
		m.tick(at)
	}
	return m.finish(m.elapsed())
}
