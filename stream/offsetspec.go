package stream

import (
	"time"

	"github.com/runnelmq/runnel/internal/kafka"
)

// OffsetSpec describes a position in a log. The zero value is the log start.
type OffsetSpec struct {
	kind offsetKind
	n    int64
	t    time.Time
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
func ToEnd() OffsetSpec { return OffsetSpec{kind: specEnd} }

// ToOffset is the given offset.
func ToOffset(offset int64) OffsetSpec { return OffsetSpec{kind: specOffset, n: offset} }

// ToTime is the first record at or after t, or the log end.
func ToTime(t time.Time) OffsetSpec { return OffsetSpec{kind: specTime, t: t} }

// ToShift is the committed offset plus by, which may be negative. Without a committed offset it counts from the log start. As in
// Kafka it counts offsets, and transactions and compaction leave offsets without a record. To skip a particular record, use
// ToOffset with its offset plus one.
func ToShift(by int64) OffsetSpec { return OffsetSpec{kind: specShift, n: by} }

// Resolve returns the offset that s describes, clamped to the log's start and end. committed is the group's committed
// offset, or -1. atTime finds the first record at or after a time.
//
// Deprecated: It is exported only for other packages of this module. Pass s to Admin.ResetOffsets.
func (s OffsetSpec) Resolve(
	committed, start, end int64, atTime func(t time.Time) (offset int64, ok bool, err error),
) (int64, error) {
	at := start
	switch s.kind {
	case specEnd:
		at = end
	case specOffset:
		at = s.n
	case specShift:
		at = kafka.SaturatingAdd(max(committed, start), s.n)
	case specTime:
		offset, ok, err := atTime(s.t)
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
