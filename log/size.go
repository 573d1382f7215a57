package log

// SegmentBytes returns the bytes of the batches in all segments, without indexes and reserved space.
func (l *Log) SegmentBytes() (n int64) {
	l.segments.Load().each(func(s *segment) { n += s.written.Load() })
	return n
}
