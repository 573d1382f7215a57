//go:build invariants

package log

import "fmt"

// assertOffsets panics if the offset invariants of the package doc are violated. It needs the build tag invariants.
func (l *Log) assertOffsets(recoveryPoint int64) {
	synced := l.synced.Load() // from the lowest to the highest, since they only rise
	durable := l.durable.Load()
	if end := l.end.Load(); recoveryPoint > synced || synced > durable || durable > end {
		panic(fmt.Sprintf("%s: recovery point %d, synced end %d, durable end %d, log end %d",
			l.o.TopicPartition, recoveryPoint, synced, durable, end))
	}
}
