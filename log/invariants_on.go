//go:build invariants

package log

import "fmt"

// assertOffsets panics if the offset invariants of the package doc are violated. It needs the build tag invariants.
func (l *Log) assertOffsets(recoveryPoint int64) {
	durable := l.durable.Load() // before the end, which only rises
	if end := l.end.Load(); recoveryPoint > durable || durable > end {
		panic(fmt.Sprintf("%s: recovery point %d, durable end %d, log end %d", l.o.TopicPartition, recoveryPoint, durable, end))
	}
}
