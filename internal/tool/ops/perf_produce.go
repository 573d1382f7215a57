package ops

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"strconv"
	"time"

	"github.com/runnelmq/runnel/internal/base/chans"
	"github.com/runnelmq/runnel/internal/base/hidden"
	"github.com/runnelmq/runnel/internal/client"
	"github.com/runnelmq/runnel/stream"
)

// maxPerfBytes limits the size of records and batches, since they take memory in the running program.
const maxPerfBytes = 16 << 20

// maxPerfKeyBytes fits into the room that a producer's limit has beside the largest value.
const maxPerfKeyBytes = 512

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
	case req.WarmupRecords < 0 || req.WarmupRecords >= req.Records:
		problem = "--warmup-records must be below --num-records"
	case req.KeyRange < 0 || (req.Keys != "") != (req.KeyRange > 0):
		problem = "--key-distribution range or random, and a --record-key-range of at least 1, go together"
	case req.KeySize < 0 || req.KeySize > maxPerfKeyBytes:
		problem = "--record-key-size must be between 0 and 512"
	case req.largestValue() > maxPerfBytes:
		problem = "a value of --payload-file is larger than 16 MiB; check --payload-delimiter"
	case !(req.Throughput == -1 || (req.Throughput >= 1e-3 && req.Throughput <= 1e12)):
		problem = "--throughput must be between 0.001 and 1e12 records a second, or -1"
	case req.Tuning.BufferMemory != 0 && req.Tuning.BufferMemory < int64(req.BatchSize):
		problem = "buffer.memory must be at least batch.size"
	default:
		config := req.producerConfig()
		return config.Validate()
	}
	return fmt.Errorf("%w: %s", stream.ErrInvalidConfig, problem)
}

func (req PerfRequest) hasKeys() bool { return req.Keys != "" || req.KeySize > 0 }

// largestValue returns the size in bytes of the largest value that is sent.
func (req PerfRequest) largestValue() (size int) {
	if len(req.Payloads) == 0 {
		return req.RecordSize
	}
	for _, value := range req.Payloads {
		size = max(size, len(value))
	}
	return size
}

func (req PerfRequest) producerConfig() stream.ProducerConfig {
	t := req.Tuning
	config := stream.ProducerConfig{
		Acks: req.Acks, Compression: req.Compression, Linger: req.Linger, BatchSize: req.BatchSize,
		TransactionalID: string(req.TransactionalID), BufferMemory: t.BufferMemory, CompressionLevel: t.CompressionLevel,
		DeliveryTimeout: t.DeliveryTimeout, MaxBlock: t.MaxBlock, MaxInFlight: t.MaxInFlight, Retries: t.Retries,
		MaxMessageBytes: cmp.Or(t.MaxMessageBytes, max(req.largestValue(), req.BatchSize, 1<<20)+1<<10),
		FailWhenFull:    true, // no reader may be running
	}
	hidden.Of(&config).SendsAcks = true
	if req.TransactionalID != "" {
		config.TransactionTimeout = t.TransactionTimeout
	}
	return config
}

// perfWriter is a producer of generated records.
type perfWriter struct {
	stream.Producer
	req     PerfRequest
	letters []byte // nil with payloads
	key     []byte
}

// perfLetters is the number of bytes after which values repeat. It exceeds the windows of the codecs.
const perfLetters = 2 << 20

// newPerfWriter checks the request and returns a producer for it. It creates the topic if that is missing.
func newPerfWriter(ctx context.Context, b backendClient, req PerfRequest, o Observer) (*perfWriter, error) {
	if err := req.CheckWrite(); err != nil {
		return nil, err
	}
	if err := preparePerfTopic(ctx, b, req, o); err != nil {
		return nil, err
	}
	var letters []byte
	if len(req.Payloads) == 0 {
		letters = make([]byte, min(min(req.Records, perfLetters)*int64(req.RecordSize), perfLetters)+int64(req.RecordSize))
	}
	for i := range letters {
		letters[i] = 'A' + byte(rand.N(26))
	}
	p, err := b.client.NewProducer(ctx, req.producerConfig())
	return &perfWriter{Producer: p, req: req, letters: letters}, err
}

// preparePerfTopic creates the topic, or checks an existing topic with checkPerfTopic. It looks the topic up first, since a user of a
// cluster may lack the right to create topics.
func preparePerfTopic(ctx context.Context, b backendClient, req PerfRequest, o Observer) error {
	_, err := b.client.Admin().Topics(ctx, req.Topic)
	if errors.Is(err, stream.ErrUnknownTopic) {
		if err = b.client.Admin().CreateTopic(ctx, req.Topic, stream.TopicConfig{Partitions: req.Partitions}); err == nil {
			o.Notef("topic %s created; it stays, with its records", req.Topic)
			return nil
		}
	}
	if err != nil && !errors.Is(err, stream.ErrTopicExists) {
		return err
	}
	return checkPerfTopic(ctx, b, req, o)
}

// perfTail is how many of a topic's newest records checkPerfTopic reads. On a cluster it reads this many offsets of each partition.
const perfTail = 10

// checkPerfTopic refuses a topic whose newest records are neither generated records nor the request's payloads. Appended records
// cannot be taken back, and may push the real records out of retention.
func checkPerfTopic(ctx context.Context, b backendClient, req PerfRequest, o Observer) error {
	check := func(key, value []byte, headers int) error {
		isGenerated := len(bytes.TrimLeft(value, "ABCDEFGHIJKLMNOPQRSTUVWXYZ")) == 0
		isPayload := slices.ContainsFunc(req.Payloads, func(payload []byte) bool { return bytes.Equal(payload, value) })
		// A real topic may have numbers as its keys and a short word as each value.
		const longerThanAWord = 32
		mayHaveKey := len(value) >= longerThanAWord || (req.hasKeys() && (isPayload || len(value) == req.RecordSize))
		isOwnKey := key == nil || (mayHaveKey && len(key) > 0 && len(bytes.TrimLeft(key, "0123456789")) == 0)
		if !isOwnKey || headers > 0 || (!isGenerated && !isPayload) {
			return fmt.Errorf("topic %s holds records that perf did not write, or wrote from another file; name a new topic", req.Topic)
		}
		return nil
	}
	if b.engine == nil {
		return visitTailOnCluster(ctx, b.client, req.Topic, func(r *stream.Record) error { return check(r.Key, r.Value, len(r.Headers)) })
	}
	return Consume.runOn(ctx, b.engine, ConsumeRequest{Topic: req.Topic, Last: new(int64(perfTail))}, o, func(rs []Record) error {
		for _, r := range rs {
			if err := check(r.Key, r.Value, len(r.Headers)); err != nil {
				return err
			}
		}
		return nil
	})
}

// next waits until record i is due, and stores the record in r.
func (w *perfWriter) next(ctx context.Context, m *meter, i int64, r *stream.Record) sentRecord {
	w.generate(i, r)
	var due time.Duration
	if w.req.Throughput > 0 {
		due = time.Duration(float64(i) / w.req.Throughput * 1e9)
		chans.Sleep(ctx, due-m.elapsed())
	}
	return sentRecord{number: i, bytes: len(r.Key) + len(r.Value), due: due, at: m.elapsed()}
}

// generate stores record i in r. Its key is valid until the next call.
func (w *perfWriter) generate(i int64, r *stream.Record) {
	*r = stream.Record{Topic: w.req.Topic}
	if payloads := w.req.Payloads; len(payloads) > 0 {
		r.Value = payloads[rand.N(len(payloads))]
	} else {
		size := int64(w.req.RecordSize)
		r.Value = w.letters[i%perfLetters*size%perfLetters:][:size]
	}
	switch {
	case w.req.Keys == KeysInTurn:
		w.key = strconv.AppendInt(w.key[:0], i%w.req.KeyRange, 10)
	case w.req.Keys == RandomKeys:
		w.key = strconv.AppendInt(w.key[:0], rand.N(w.req.KeyRange), 10)
	case w.req.KeySize > 0 && w.key == nil:
		w.key = bytes.Repeat([]byte("0"), w.req.KeySize)
	}
	r.Key = w.key
}

func perfProduce(ctx context.Context, b backendClient, req PerfRequest, out Out[PerfResult]) (err error) {
	w, err := newPerfWriter(ctx, b, req, out)
	if err != nil {
		return err
	}
	ctx, fail := context.WithCancelCause(ctx)
	defer fail(nil)
	defer func() {
		closing := client.WithoutGrace(ctx) // after an interruption or a failure, the buffered records are not worth a wait
		if req.TransactionalID != "" {      // but an open transaction would hold up readers
			closing = context.WithoutCancel(ctx)
		}
		err = cmp.Or(err, w.Close(closing))
	}()
	var waiting *backlog
	if b.engine == nil {
		noteSmallBatches(ctx, b, req, out)
		waiting = newBacklog(cmp.Or(req.BatchSize, clusterBatchSize))
	}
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
			sent := w.next(ctx, m, i, &r)
			waiting.add(ctx, sent.bytes)
			send(ctx, &r, func(_ stream.Receipt, err error) {
				if err != nil {
					fail(err)
					return
				}
				m.addSent(sent)
				waiting.remove(sent.bytes)
			})
			m.tick(sent.at)
			more = req.TransactionalID == "" || sent.at-began < req.TxnDuration
		}
		if err := end(ctx); err != nil || ctx.Err() != nil {
			return cmp.Or(context.Cause(ctx), err)
		}
	}
	took := m.elapsed()
	w.noteRepeats(out)
	return m.finish(took)
}

// noteRepeats says if compression has had an easier task than in production, since batches have held a payload more than once.
func (w *perfWriter) noteRepeats(o Observer) {
	sent, payloads := w.Metrics(), int64(len(w.req.Payloads))
	if payloads > 0 && sent.Records > payloads*sent.Batches && sent.WrittenBytes < sent.Bytes {
		o.Notef("the values of --payload-file repeat within a batch, so compression has made the batches %.1f times smaller; "+
			"real records shrink less, so give it more values", float64(sent.Bytes)/float64(sent.WrittenBytes))
	}
}
