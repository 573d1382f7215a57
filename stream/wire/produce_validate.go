package wire

import (
	"errors"
	"fmt"
	"runtime"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/runnelmq/runnel/internal/batch"
	"github.com/runnelmq/runnel/internal/broker"
	"github.com/runnelmq/runnel/internal/kafka"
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
	sum, err := c.summarize(b)
	switch {
	case errors.Is(err, batch.ErrCRC):
		return refusef(kerr.CorruptMessage, "%v", err)
	case errors.Is(err, batch.ErrTimestamp):
		return refusef(kerr.InvalidTimestamp, "%v", err)
	case errors.Is(err, batch.ErrTooLarge):
		return fmt.Errorf("%w: %w", kafka.ErrRecordTooLarge, err)
	case err != nil:
		return fmt.Errorf("%w: %w", kafka.ErrInvalidRecord, err)
	case sum.MinTimestamp < kafka.NoTimestamp:
		return refusef(kerr.InvalidTimestamp, "timestamp %d is before 1970", sum.MinTimestamp)
	case sum.Keyless >= 0 && t.Compacted():
		err := fmt.Errorf("%w: a compacted topic needs a key", kafka.ErrInvalidRecord)
		call.answer(produced).ErrorRecords = []kmsg.ProduceResponseTopicPartitionErrorRecord{
			{RelativeOffset: sum.Keyless, ErrorMessage: errorMessage(err)},
		}
		return err
	}
	return nil
}

// summarize validates each record of b.
func (c *conn) summarize(b batch.Batch) (batch.Summary, error) {
	if b.Codec() == batch.None {
		return new(batch.Decompressor).Admit(b, nil, 0)
	}
	if err := c.ctx.Err(); err != nil {
		return batch.Summary{}, err
	}
	v := <-c.validators
	defer func() {
		if cap(v.buf) > maxValidatorBuffer {
			*v = validator{}
		}
		c.validators <- v
	}()
	return v.Admit(b, &v.buf, min(c.o.MaxRequestBytes, log.MaxDecompressed))
}
