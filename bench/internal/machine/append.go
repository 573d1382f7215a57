package machine

import (
	"errors"
	"sync"
	"sync/atomic"
	"time"
)

// An Appender is the call shape that a client has: a call a record, and a callback with the record's offset.
type Appender interface {
	Append(key, value []byte, promise func(offset int64, err error)) error
	AppendOne(key, value []byte) (offset int64, err error)
	Flush()
}

var ErrSpace = errors.New("the limit's file is full")

// Log is the least that a log of RecordBatch v2 does for AcksWritten: records are encoded where they stay, batches
// get their header and checksum, and one atomic store publishes them. No segments, no indexes, no sequences.
type Log struct {
	Space *Space
	end   atomic.Int64 // bytes that are published

	mu       sync.Mutex // guards what follows
	start    int        // of the open batch
	at       int        // where its next record goes
	base     int64      // offset of its first record
	promises []func(int64, error)
}

var _ Appender = (*Log)(nil)

func NewLog(s *Space) *Log {
	return &Log{Space: s, at: BatchHeader}
}

// LogSize is the room that n records need whose keys and values have size bytes together, in batches of perBatch.
func LogSize(n, size, perBatch int) int {
	const page = 4 << 10
	need := n*RecordBound(size) + (n/perBatch+2)*BatchHeader + BatchTarget
	return (need + page - 1) &^ (page - 1)
}

func (l *Log) Append(key, value []byte, promise func(int64, error)) error {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.at-l.start+RecordBound(len(key)+len(value)) > BatchTarget {
		l.seal()
	}
	if l.at+RecordBound(len(key)+len(value)) > len(l.Space.bytes) {
		return ErrSpace
	}
	l.at = putRecord(l.Space.bytes, l.at, len(l.promises), key, value)
	l.promises = append(l.promises, promise)
	return nil
}

// seal ends the open batch.
func (l *Log) seal() {
	count := len(l.promises)
	if count == 0 {
		return
	}
	l.publish(count)
	for i, promise := range l.promises {
		promise(l.base+int64(i), nil)
	}
	l.promises = l.promises[:0]
	l.base += int64(count)
}

// publish closes the open batch, of count records, and begins the next. The clock is read once a batch.
func (l *Log) publish(count int) {
	Seal(l.Space.bytes[l.start:l.at], l.base, count, time.Now().UnixMilli())
	l.end.Store(int64(l.at))
	l.Space.reached(l.at)
	l.start = l.at
	l.at += BatchHeader
}

// AppendOne makes a batch of one record.
func (l *Log) AppendOne(key, value []byte) (int64, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.at+RecordBound(len(key)+len(value)) > len(l.Space.bytes) {
		return 0, ErrSpace
	}
	offset := l.base
	l.at = putRecord(l.Space.bytes, l.at, 0, key, value)
	l.publish(1)
	l.base++
	return offset, nil
}

func (l *Log) Flush() {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.seal()
}

// Published returns the bytes of the log.
func (l *Log) Published() []byte { return l.Space.bytes[:l.end.Load()] }
