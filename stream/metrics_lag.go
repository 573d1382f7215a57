package stream

import "time"

// GroupMetrics holds the state of a consumer group. Its lag is the sum over its topics, and its age the greatest.
type GroupMetrics struct {
	LagMetrics
	Members int
	// Topics has the topics in which the group has a committed offset, or a member has a partition.
	Topics map[string]LagMetrics
}

// LagMetrics says how far committed offsets are behind the ends of their logs. A member's partition without a committed
// offset counts from its start.
type LagMetrics struct {
	// Lag is the number of unread records.
	Lag int64
	// Oldest is the timestamp of the oldest among the partitions' first unread records, and LagTime its age. Both are
	// zero without lag.
	Oldest  time.Time
	LagTime time.Duration
}

// TopicMetrics holds the size of a topic.
type TopicMetrics struct {
	Partitions int
	// Bytes is the size of its records in the segment files, after compression.
	Bytes int64
}
