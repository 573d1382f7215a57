package wire

import (
	"errors"
	"fmt"
	"runtime"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/runnelmq/runnel/internal/broker"
	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/storage/batch"
	"github.com/runnelmq/runnel/log"
)

// validator holds the memory for decompressing one batch. A server has few, which bounds that memory.
type validator struct {
	batch.Decompressor
	buf []byte
}

const (
	maxValidators      = 4
	maxValidatorBuffer = 8 << 20 // a larger one is not kept
)

func newValidators() chan *validator {
	vs := make(chan *validator, min(runtime.GOMAXPROCS(0), maxValidators))
	for range cap(vs) {
		vs <- new(validator)
	}
	return vs
}

// admit returns an error unless the client's bytes are one batch that the topic accepts.
func (c *conn) admit(call *produceCall, produced *producedBatch, t *broker.Topic) error {
	b := batch.Batch(produced.records)
	size, err := batch.Peek(b)
	switch {
	case err != nil:
		return fmt.Errorf("%w: %w", kafka.ErrInvalidRecord, err)
	case size != len(b):
		return fmt.Errorf("%w: %d bytes are not exactly one batch", kafka.ErrInvalidRecord, len(b))
	case size > t.MaxMessageBytes():
		return fmt.Errorf("%w: %d bytes; max.message.bytes is %d", kafka.ErrRecordTooLarge, size, t.MaxMessageBytes())
	case b.Codec() > batch.Zstd, b.Codec() == batch.Zstd && call.version < 7:
		return fmt.Errorf("%w: %s", kafka.ErrUnsupportedCodec, b.Codec())
	}
	b.SetOffset(0, 0)
	if b.Codec() == batch.None {
		return c.admitRecords(call, produced, t, new(batch.Decompressor), nil)
	}
	if err := c.ctx.Err(); err != nil {
		return err
	}
	var v *validator
	select {
	case v = <-c.validators:
	case <-c.ctx.Done():
		return c.ctx.Err()
	}
	defer func() {
		if cap(v.buf) > maxValidatorBuffer {
			*v = validator{}
		}
		c.validators <- v
	}()
	return c.admitRecords(call, produced, t, &v.Decompressor, &v.buf)
}

// admitRecords validates each record of a batch. buf may be nil if the batch is not compressed.
func (c *conn) admitRecords(
	call *produceCall, produced *producedBatch, t *broker.Topic, d *batch.Decompressor, buf *[]byte,
) error {
	compacted := t.Compacted()
	plain, sum, err := d.Admit(produced.records, buf, min(c.o.MaxRequestBytes, log.MaxDecompressed))
	switch {
	case errors.Is(err, batch.ErrCRC):
		return refusef(kerr.CorruptMessage, "%v", err)
	case errors.Is(err, batch.ErrTimestamp):
		return refusef(kerr.InvalidTimestamp, "%v", err)
	case errors.Is(err, batch.ErrTooLarge):
		return fmt.Errorf("%w: %w", kafka.ErrRecordTooLarge, err)
	case err != nil:
		return fmt.Errorf("%w: %w", kafka.ErrInvalidRecord, err)
	case sum.MinTimestamp < kafka.NoTimestamp, sum.Keyless && compacted:
		call.listInvalid(produced, plain, compacted)
		if sum.MinTimestamp < kafka.NoTimestamp {
			return refusef(kerr.InvalidTimestamp, "timestamp %d is before 1970", sum.MinTimestamp)
		}
		return fmt.Errorf("%w: %s", kafka.ErrInvalidRecord, needsKey)
	}
	if len(c.b.Queues().QueuesOf(t.Name())) > 0 {
		produced.jobs = countJobs(plain)
	}
	return nil
}

// countJobs returns the number of records with an id or a due time.
func countJobs(plain batch.Batch) (jobs int64) {
	var r batch.Record
	for it := plain.Iter(); it.Next(&r); {
		_, hasID := r.Header(kafka.HeaderJobID)
		_, hasDue := r.Header(kafka.HeaderDue)
		if hasID || hasDue {
			jobs++
		}
	}
	return jobs
}

const (
	needsKey = "a compacted topic needs a key"
	// maxListed limits the invalid records that one response lists. It is librdkafka's default batch.num.messages.
	maxListed = 10_000
)

// listInvalid puts the records that made a batch fail into its answer (KIP-467). It lists all or none, since clients
// report the other records as valid.
func (p *produceCall) listInvalid(b *producedBatch, plain batch.Batch, compacted bool) {
	var list []kmsg.ProduceResponseTopicPartitionErrorRecord
	var r batch.Record
	keyless, early := new(needsKey), new("the timestamp is before 1970")
	for it := plain.Iter(); it.Next(&r); {
		why := early
		if compacted && r.Key == nil {
			why = keyless
		} else if r.Timestamp >= kafka.NoTimestamp {
			continue
		}
		if p.listed == maxListed {
			return
		}
		p.listed++
		list = append(list, kmsg.ProduceResponseTopicPartitionErrorRecord{
			RelativeOffset: int32(r.Offset), ErrorMessage: why,
		})
	}
	p.answer(b).ErrorRecords = list
}
