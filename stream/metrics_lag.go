package stream

import (
	"cmp"
	"errors"
	"time"

	"github.com/runnelmq/runnel/internal/broker"
	"github.com/runnelmq/runnel/internal/kafka"
)

// GroupMetrics holds the state of a consumer group. Its Lag is the sum over its topics, and its LagTime is the maximum.
type GroupMetrics struct {
	LagMetrics
	Members int
	// Topics has the topics in which the group can be behind; see GroupInfo.Lag.
	Topics map[string]LagMetrics
}

// LagMetrics says how far committed offsets are behind the ends of their logs. It covers the partitions of GroupInfo.Lag.
// The figures are estimated from each log's offset sketch, a small summary that survives restarts.
// Admin.Groups reads the logs instead, and is exact.
type LagMetrics struct {
	// Lag is the number of unread records, and 0 for a group that has read them all. Markers of transactions and aborted records
	// do not count. For a group that is far behind, Lag is an upper bound: it may include some markers and aborted records, and
	// some records that compaction or DeleteFinished has removed. In a read-only engine after a crash, it may lack the last
	// records.
	Lag int64
	// Oldest is the timestamp of the oldest among the partitions' first unread records, and LagTime its age. Both are
	// zero without lag.
	//
	// LagTime is an estimate, which assumes that timestamps rise with the offsets:
	//
	//   - Near the end of a log, it is at most 100 ms too high.
	//   - For a stalled group, the error is about the time between two calls of Metrics, if you call Metrics regularly.
	//   - Elsewhere it may be too high by half.
	//   - For the last records before a crash, it is too low by up to a minute.
	//   - Records that were imported, or written by a version without offset sketches, all count as about as old as
	//     the newest of them.
	Oldest  time.Time
	LagTime time.Duration
	// LagBytes is the size of the unread records as they are stored, which TopicConfig.MaxBacklogBytes limits in each partition. It may
	// be a batch and a few KiB too high for each partition. For records that no reader has touched since Open, it assumes that all have
	// one size.
	LagBytes int64
}

// add adds a partition's unread records. oldest is in ms.
func (l *LagMetrics) add(records, bytes, oldest int64, now time.Time) {
	l.Lag += records
	l.LagBytes += bytes
	l.Oldest = earlier(l.Oldest, oldest)
	if !l.Oldest.IsZero() {
		l.LagTime = max(now.Sub(l.Oldest), 0)
	}
}

// groupMetrics returns the metrics of all consumer groups. It returns nil if there is no group, or if another engine has locked
// the metadata.
func (e *Engine) groupMetrics() (all map[string]GroupMetrics, err error) {
	groups, err := e.b.GroupAdmin.DescribeGroups()
	if errors.Is(err, kafka.ErrLocked) {
		return nil, nil
	}
	now := time.UnixMilli(e.b.NowMillis())
	for _, d := range groups {
		if all == nil {
			all = make(map[string]GroupMetrics, len(groups))
		}
		g, unknown := e.measureGroup(d, now)
		all[d.Group] = g
		err = cmp.Or(err, unknown)
	}
	return all, err
}

// measureGroup returns the metrics of one group. If it returns an error, the figures lack the partitions that could not be
// measured.
func (e *Engine) measureGroup(d broker.DescribedGroup, now time.Time) (g GroupMetrics, err error) {
	g = GroupMetrics{Members: len(d.Members), Topics: map[string]LagMetrics{}}
	for tp, offset := range e.b.GroupAdmin.Positions(d) {
		t, deleted := e.b.Catalog.Topic(tp.Topic)
		if deleted != nil {
			continue
		}
		records, oldest, unknown := t.EstimateLag(tp.Partition, offset)
		err = cmp.Or(err, unknown)
		inTopic := g.Topics[tp.Topic]
		bytes := t.EstimateLagBytes(tp.Partition, offset)
		inTopic.add(records, bytes, oldest, now)
		g.Topics[tp.Topic] = inTopic
		g.add(records, bytes, oldest, now)
	}
	return g, err
}
