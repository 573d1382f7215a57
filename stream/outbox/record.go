package outbox

import (
	"encoding/binary"
	"fmt"
	"math"
	"time"

	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/queue/records"
	"github.com/runnelmq/runnel/internal/storage/batch"
	"github.com/runnelmq/runnel/stream"
)

const (
	tokenHeader = kafka.HeaderOutbox

	// recordVersion is the first byte of the column record. docs/dev/format.md has the rest.
	recordVersion = 1
	// absent stands for a zero Timestamp, and is the length of nil bytes.
	absent = -1
)

var errBadRecord = fmt.Errorf("%w: the column record is not what Add writes", stream.ErrInvalidRecord)

// withToken returns r as the relay produces it. A record that is passed on loses the token of its earlier row.
func withToken(r stream.Record, token string) stream.Record {
	r.Headers = records.WithToken(r.Headers, token)
	return r
}

// checkRecord finds the faults that are known without the client, so that the application can still roll back.
func checkRecord(r stream.Record, maxBytes int) error {
	if err := kafka.CheckTopicName(r.Topic); err != nil {
		return err
	}
	if r.Topic == listTopic {
		return fmt.Errorf("%w: %s is the relay's own", stream.ErrInvalidTopic, listTopic)
	}
	outOfRange := r.Timestamp.Before(time.UnixMilli(0)) || r.Timestamp.After(time.UnixMilli(math.MaxInt64))
	if outOfRange && !r.Timestamp.IsZero() {
		return fmt.Errorf("%w: timestamp %v is before 1970, or too late", stream.ErrInvalidRecord, r.Timestamp)
	}
	if size := batch.HeaderSize + batch.SizeBound(r.Key, r.Value, r.Headers); size > maxBytes {
		return tooLarge(size, maxBytes)
	}
	return nil
}

func tooLarge(size, maxBytes int) error {
	return fmt.Errorf("%w: %d bytes; Config.Producer.MaxMessageBytes is %d", stream.ErrRecordTooLarge, size, maxBytes)
}

// encodeRecord returns the column record. One column for all keeps nil and empty bytes apart, which not all drivers do.
func encodeRecord(r stream.Record) []byte {
	timestamp := int64(absent)
	if !r.Timestamp.IsZero() {
		timestamp = r.Timestamp.UnixMilli()
	}
	b := make([]byte, 0, batch.SizeBound(r.Key, r.Value, r.Headers))
	b = append(b, recordVersion)
	b = binary.AppendVarint(b, int64(r.Partition))
	b = binary.AppendVarint(b, timestamp)
	b = appendBytes(b, r.Key)
	b = appendBytes(b, r.Value)
	b = binary.AppendVarint(b, int64(len(r.Headers)))
	for _, h := range r.Headers {
		b = binary.AppendVarint(b, int64(len(h.Key)))
		b = append(b, h.Key...)
		b = appendBytes(b, h.Value)
	}
	return b
}

func appendBytes(b, field []byte) []byte {
	if field == nil {
		return binary.AppendVarint(b, absent)
	}
	return append(binary.AppendVarint(b, int64(len(field))), field...)
}

// decodeRecord reads the column record. The result has no topic, and aliases b.
func decodeRecord(b []byte) (stream.Record, error) {
	if len(b) == 0 || b[0] != recordVersion {
		return stream.Record{}, errBadRecord
	}
	d := decoder{rest: b[1:]}
	var r stream.Record
	r.Partition = int32(d.varint(math.MinInt32, math.MaxInt32))
	if timestamp := d.varint(absent, math.MaxInt64); timestamp != absent {
		r.Timestamp = time.UnixMilli(timestamp)
	}
	r.Key = d.bytes()
	r.Value = d.bytes()
	for range d.varint(0, int64(len(d.rest))) {
		key := d.bytes()
		r.Headers = append(r.Headers, stream.Header{Key: string(key), Value: d.bytes()})
	}
	if d.failed || len(d.rest) > 0 {
		return stream.Record{}, errBadRecord
	}
	return r, nil
}

// decoder reads fields. One that is malformed reads as zero, and sets failed.
type decoder struct {
	rest   []byte
	failed bool
}

func (d *decoder) varint(lowest, highest int64) int64 {
	value, size := binary.Varint(d.rest)
	if size <= 0 || value < lowest || value > highest {
		d.failed = true
		return 0
	}
	d.rest = d.rest[size:]
	return value
}

func (d *decoder) bytes() []byte {
	length := d.varint(absent, math.MaxInt32)
	if length == absent {
		return nil
	}
	if length > int64(len(d.rest)) {
		d.failed = true
		return nil
	}
	field := d.rest[:length:length]
	d.rest = d.rest[length:]
	return field
}
