//go:build !invariants

package log

func (l *Log) assertOffsets(int64) {}
