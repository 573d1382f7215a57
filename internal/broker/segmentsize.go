package broker

import (
	"log/slog"
	"maps"
)

// Retention removes whole segments, so the smaller the segments are, the more closely a topic keeps to retention.bytes.
const (
	segmentsPerLimit   = 4
	leastFittedSegment = 1 << 20
)

// LimitsBytes reports whether retention removes records by size.
func (c *Config) LimitsBytes() bool { return c.Delete && c.RetentionBytes >= 0 }

// FittingSegmentBytes returns the size of segments that suits retention.bytes. It has room for the largest batch, as Kafka requires.
func (c *Config) FittingSegmentBytes() int64 {
	return max(c.RetentionBytes/segmentsPerLimit, leastFittedSegment, int64(c.MaxMessageBytes))
}

// HasLargeSegments reports whether one segment can hold more than retention.bytes.
func (c *Config) HasLargeSegments() bool { return c.LimitsBytes() && c.SegmentBytes > c.RetentionBytes }

// WarnOfLargeSegments logs a warning if HasLargeSegments.
func (c *Config) WarnOfLargeSegments(logger *slog.Logger, topic string) {
	if c.HasLargeSegments() {
		logger.Warn("the topic will exceed retention.bytes, since only whole segments are removed; lower segment.bytes", "topic", topic,
			"retention.bytes", c.RetentionBytes, "segment.bytes", c.SegmentBytes)
	}
}

// parseFitting parses settings like ParseConfig. If fits is set, it lowers the default of segment.bytes to suit retention.bytes.
func parseFitting(given map[string]string, fits bool) (Config, error) {
	c, err := ParseConfig(given)
	if _, isGiven := given["segment.bytes"]; fits && !isGiven && c.LimitsBytes() {
		c.SegmentBytes = min(c.SegmentBytes, c.FittingSegmentBytes())
	}
	return c, err
}

// DefaultSegmentBytes returns the size of the topic's segments without a segment.bytes of its own.
func (s *TopicSpec) DefaultSegmentBytes() int64 {
	others := maps.Clone(s.Config)
	delete(others, "segment.bytes")
	c, _ := parseFitting(others, !s.keepsSegmentSize) // the size is right even if another setting is not
	return c.SegmentBytes
}
