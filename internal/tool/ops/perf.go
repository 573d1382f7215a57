package ops

import (
	"bytes"
	"cmp"
	"context"
	"fmt"
	"time"

	"github.com/runnelmq/runnel/stream"
)

// PerfRequest describes a measurement. It runs where the engine or the cluster's client is, so no record crosses the socket.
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
	Payloads    [][]byte           `json:"payloads,omitzero"` // the values to choose from, in place of RecordSize
	Tuning      PerfTuning         `json:"tuning,omitzero"`

	// For PerfProduce.
	TransactionalID Text          `json:"transactional_id,omitzero"`
	TxnDuration     time.Duration `json:"txn_duration,omitzero"`
	WarmupRecords   int64         `json:"warmup_records,omitzero"` // that the steady state leaves out
	Keys            PerfKeys      `json:"keys,omitzero"`
	KeyRange        int64         `json:"key_range,omitzero"` // the number of different keys

	// For PerfEndToEnd.
	KeySize int `json:"key_size,omitzero"` // bytes; 0: no key

	// For PerfConsume.
	Isolation  IsolationLevel `json:"isolation,omitzero"`
	FromLatest bool           `json:"from_latest,omitzero"`
	Timeout    time.Duration  `json:"timeout,omitzero"` // without a record
	FetchSize  int            `json:"fetch_size,omitzero"`
	// IsTimeoutGiven makes Timeout apply even while a cluster has records left, which a slow link may be carrying.
	IsTimeoutGiven bool `json:"-"`
}

// IsolationLevel is a stream.Isolation as it crosses the socket: by Kafka's number.
type IsolationLevel int8

// The isolation levels.
const (
	ReadUncommitted IsolationLevel = iota
	ReadCommitted
)

// PerfKeys says how a record gets its key, which is a decimal number. With "", it has none.
type PerfKeys string

// The distributions of keys, by Kafka's names.
const (
	KeysInTurn PerfKeys = "range"
	RandomKeys PerfKeys = "random"
)

// PerfTuning has further fields of stream.ProducerConfig.
type PerfTuning struct {
	BufferMemory       int64         `json:"buffer_memory,omitzero"`
	CompressionLevel   int           `json:"compression_level,omitzero"`
	DeliveryTimeout    time.Duration `json:"delivery_timeout,omitzero"`
	MaxBlock           time.Duration `json:"max_block,omitzero"`
	MaxInFlight        int           `json:"max_in_flight,omitzero"`
	MaxMessageBytes    int           `json:"max_message_bytes,omitzero"`
	Retries            int           `json:"retries,omitzero"`
	TransactionTimeout time.Duration `json:"transaction_timeout,omitzero"`
}

// The measurements, after Kafka's ProducerPerformance, ConsumerPerformance and EndToEndLatency.
var (
	PerfProduce  = defineOnBackend("perf.produce", Create, perfProduce)
	PerfConsume  = defineOnBackend("perf.consume", ReadLogs, perfConsume)
	PerfEndToEnd = defineOnBackend("perf.e2e", Create, perfEndToEnd)
)

// perfEndToEnd sends one record at a time, waits for its acknowledgement, and then reads it.
func perfEndToEnd(ctx context.Context, b backendClient, req PerfRequest, out Out[PerfResult]) (err error) {
	if req.Acks == stream.AcksNone {
		return fmt.Errorf("%w: end-to-end latency needs --acks 1 or all", stream.ErrInvalidConfig)
	}
	w, err := newPerfWriter(ctx, b, req, out)
	if err != nil {
		return err
	}
	defer func() { err = cmp.Or(err, w.Close(context.WithoutCancel(ctx))) }()
	c, err := perfReader(ctx, b.client, PerfRequest{Topic: req.Topic, FromLatest: true}, time.Minute)
	if err != nil {
		return err
	}
	defer func() { err = cmp.Or(err, c.Close(context.WithoutCancel(ctx))) }()
	var r stream.Record
	got, m := make([]stream.Record, 1), newMeter(req, out)
	for i := range req.Records {
		sent := w.next(ctx, m, i, &r)
		receipt, err := w.ProduceSync(ctx, &r)
		if err != nil {
			return err
		}
		n, err := c.PollInto(ctx, got)
		switch {
		case err != nil:
			return err
		case n == 0:
			return fmt.Errorf("record %d was not read within a minute", i+1)
		case got[0].Offset != receipt.Offset || !bytes.Equal(got[0].Value, r.Value):
			return fmt.Errorf("another record was read than was sent: %s must have no other producer", req.Topic)
		}
		m.addSent(sent)
		m.tick(sent.at)
	}
	return m.finish(m.elapsed())
}
