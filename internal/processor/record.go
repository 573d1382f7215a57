package processor

import (
	"context"
	"errors"
	"fmt"
	"strconv"
	"time"

	"github.com/runnelmq/runnel/internal/base/usercode"
	"github.com/runnelmq/runnel/internal/processor/fault"
	"github.com/runnelmq/runnel/internal/processor/form"
	"github.com/runnelmq/runnel/internal/processor/watermark"
	"github.com/runnelmq/runnel/stream"
)

// maxAhead is how far a record's time may be after its Timestamp, and after the wall clock.
const maxAhead = time.Hour

var errAfterWall = errors.New("over an hour after the wall clock")

// record is a record of an input that waits for its handler.
type record struct {
	*stream.Record
	partition *partition
	next      *record // in the partition
	merged    watermark.Record

	// decode sets these, and merged.At, when the record becomes the first of its partition.
	decoded Decoded // nil after an attempt, which may have changed the value
	flaw    error   // why it is bad input

	hasWaited bool // for its flaw to pass
}

func (r *record) size() int {
	const overhead = 256
	size := len(r.Key) + len(r.Value) + overhead
	for _, h := range r.Headers {
		size += len(h.Key) + len(h.Value)
	}
	return size
}

func (r *record) decode(wall int64) {
	r.merged.At = form.None
	r.flaw = nil
	at, err := r.callDecoder()
	if err != nil {
		r.flaw = fmt.Errorf("it does not decode: %w", err)
		return
	}

	own, arrival := form.Millis(at), r.merged.Timestamp
	switch {
	case own > wall+maxAhead.Milliseconds():
		r.flaw = fmt.Errorf("its time, %s, is %w, %s", form.FormatTime(own), errAfterWall, form.FormatTime(wall))
	case own > arrival+maxAhead.Milliseconds():
		r.flaw = fmt.Errorf("its time, %s, is over an hour after its Timestamp, %s", form.FormatTime(own), form.FormatTime(arrival))
	default:
		r.merged.At = min(own, arrival, wall) // a producer whose clock is fast has both wrong
	}
}

// callDecoder decodes the record, and returns its own time. It treats a panic as bad input, because the same bytes would cause it again.
func (r *record) callDecoder() (at time.Time, err error) {
	defer func() {
		if v := recover(); v != nil {
			err = fmt.Errorf("panic: %v", v)
		}
	}()
	r.decoded, at, err = r.partition.decode(r.Record)
	if err != nil {
		return at, fault.OfCodec(usercode.SafeError(err))
	}
	return at, nil
}

func (r *record) String() string { return fmt.Sprintf("%s offset %d", r.partition.tp, r.Offset) }

func (r *record) remove(*Call) {}

func (r *record) handle(ctx context.Context, c *Call) error {
	if r.flaw != nil {
		return stream.Reject(r.flaw)
	}
	if r.decoded == nil {
		if _, err := r.callDecoder(); err != nil {
			return err
		}
	}
	decoded := r.decoded
	r.decoded = nil
	c.IsInput = true
	return decoded.Handle(ctx, c)
}

func (r *record) content() stream.Record {
	return stream.Record{Key: r.Key, Value: r.Value, Headers: r.Headers}
}

func (r *record) place() []stream.Header {
	return []stream.Header{
		errorHeader("topic", r.Topic),
		errorHeader("partition", strconv.Itoa(int(r.Partition))),
		errorHeader("offset", strconv.FormatInt(r.Offset, 10)),
		errorHeader("timestamp", form.FormatTime(form.Millis(r.Timestamp))),
	}
}
