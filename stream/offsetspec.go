package stream

import (
	"time"

	"github.com/runnelmq/runnel/internal/base/hidden"
	"github.com/runnelmq/runnel/internal/kafka"
)

// OffsetSpec describes a position in a log. The zero value is the log start.
type OffsetSpec struct {
	//lint:ignore U1000 staticcheck does not see that hidden.Of uses it
	positionPart
}

type positionPart = hidden.Part[logPosition]

// logPosition is what an OffsetSpec holds.
type logPosition struct {
	kind offsetKind
	n    int64
	t    time.Time
}

func (p logPosition) spec() (s OffsetSpec) {
	*hidden.Of(&s) = p
	return s
}

type offsetKind int8

const (
	specStart offsetKind = iota
	specEnd
	specOffset
	specTime
	specShift
)

// ToStart is the log start.
func ToStart() OffsetSpec { return OffsetSpec{} }

// ToEnd is the log end.
func ToEnd() OffsetSpec { return logPosition{kind: specEnd}.spec() }

// ToOffset is the given offset.
func ToOffset(offset int64) OffsetSpec { return logPosition{kind: specOffset, n: offset}.spec() }

// ToTime is the first record at or after t, or the log end.
func ToTime(t time.Time) OffsetSpec { return logPosition{kind: specTime, t: t}.spec() }

// ToShift is the committed offset plus by, which may be negative. Without a committed offset it counts from the log start. As in
// Kafka it counts offsets, and transactions and compaction leave offsets without a record. To skip a particular record, use
// ToOffset with its offset plus one.
func ToShift(by int64) OffsetSpec { return logPosition{kind: specShift, n: by}.spec() }

// Resolve returns the offset that p describes, clamped to the log's start and end. committed is the group's committed
// offset, or -1. atTime finds the first record at or after a time.
func (p logPosition) Resolve(
	committed, start, end int64, atTime func(t time.Time) (offset int64, ok bool, err error),
) (int64, error) {
	at := start
	switch p.kind {
	case specEnd:
		at = end
	case specOffset:
		at = p.n
	case specShift:
		at = kafka.SaturatingAdd(max(committed, start), p.n)
	case specTime:
		offset, ok, err := atTime(p.t)
		if err != nil {
			return 0, err
		}
		at = end
		if ok {
			at = offset
		}
	}
	return min(max(at, start), end), nil
}
