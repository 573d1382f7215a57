package owner

import (
	"context"
	"errors"
	"fmt"
	"strconv"
	"time"

	"github.com/runnelmq/runnel/internal/base/sabotage"
	"github.com/runnelmq/runnel/internal/base/usercode"
	"github.com/runnelmq/runnel/internal/kafka"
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
	prepared  prepared
	// storedAfter is a wall time by which the record was not yet in its partition. Its Timestamp counts as such a time.
	storedAfter int64

	// decode sets these, and merged.At, once all earlier events of its partition have been handled.
	decoded    Decoded // nil after an attempt, which may have changed the value
	flaw       error   // why it is bad input
	hasOwnTime bool    // Input.Time has given it a valid time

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

// decode decodes the record, and finds its time, or that it is timeless, or its flaw.
func (r *record) decode(h *host, wall int64) {
	r.merged.At = form.None
	at, err := r.callDecoder()
	if err != nil {
		r.flaw = fmt.Errorf("it does not decode: %w", err)
		return
	}
	if r.flaw = r.checkPlace(h); r.flaw != nil {
		return
	}
	hasOwnTime := !at.IsZero()
	if !hasOwnTime {
		if r.flaw = r.checkWithoutTime(h); r.flaw != nil {
			return
		}
		at = r.Timestamp
	}

	own, arrival := form.Millis(at), r.merged.Timestamp
	if arrival == kafka.NoTimestamp && !sabotage.On(sabotage.NoTimestampCounts) {
		arrival = own
	}
	switch {
	case own > wall+maxAhead.Milliseconds():
		r.flaw = fmt.Errorf("its time, %s, is %w, %s", form.FormatTime(own), errAfterWall, form.FormatTime(wall))
	case own > arrival+maxAhead.Milliseconds():
		r.flaw = fmt.Errorf("its time, %s, is over an hour after its Timestamp, %s", form.FormatTime(own), form.FormatTime(arrival))
	default:
		r.flaw = nil
		r.merged.At = min(own, arrival, wall) // a producer whose clock is fast has both wrong
		r.hasOwnTime = hasOwnTime
		r.merged.IsTimeless = !hasOwnTime && !r.countsByTimestamp()
	}
}

// checkWithoutTime returns the flaw that Config.Strict finds in a record without a time of its own, or nil.
func (r *record) checkWithoutTime(h *host) error {
	switch {
	case !h.Config.Strict || sabotage.On(sabotage.TimelessMovesClock):
	case r.partition.input.HasTime:
		return errors.New("its Input.Time is zero")
	case r.merged.Timestamp == kafka.NoTimestamp:
		return errors.New("it has no Timestamp, and its input has no Time")
	}
	return nil
}

// countsByTimestamp reports whether a record without a time of its own moves the clock to its Timestamp. Among records that have their
// own times it must not, since the Timestamps of a backfill are far ahead of those.
func (r *record) countsByTimestamp() bool {
	isAmongTimes := r.partition.input.HasTime && r.partition.position.HasTimes
	return (!isAmongTimes && r.merged.Timestamp != kafka.NoTimestamp) || sabotage.On(sabotage.TimelessMovesClock)
}

// callDecoder decodes the record, and returns its own time. It treats a panic as bad input, because the same bytes would cause it again.
func (r *record) callDecoder() (at time.Time, err error) {
	defer func() {
		if v := recover(); v != nil {
			err = fmt.Errorf("panic: %s", kafka.Private(fmt.Sprint(v)))
		}
	}()
	r.decoded, at, err = r.partition.input.Decode(r.Record, r.prepared.take())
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
	return c.handleTraced(ctx, r.Record, decoded)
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
