package stream

import (
	"fmt"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/runnelmq/runnel/internal/broker"
	"github.com/runnelmq/runnel/internal/kafka"
)

// pollTimeouts keeps the last poll timeout of each group in each partition, for Explain. It belongs to the engine, because the
// records may be delivered again to another consumer. No other lock is taken while its lock is held.
type pollTimeouts struct {
	sync.Mutex
	byGroup map[string]map[TopicPartition]pollTimeout
}

// pollTimeout records that a partition's owner exceeded MaxPollInterval.
type pollTimeout struct {
	err       PollTimeoutError
	at        time.Time
	topicID   [16]byte
	delivered int64 // the offset after the last delivered record; 0: none, or committed since
	count     int   // consecutive timeouts at this offset
}

// add records a timeout in all partitions of c; c.mu is held.
func (ts *pollTimeouts) add(c *consumer, err *PollTimeoutError) {
	ts.Lock()
	defer ts.Unlock()
	if ts.byGroup == nil {
		ts.byGroup = map[string]map[TopicPartition]pollTimeout{}
	}
	last := ts.byGroup[c.c.Group]
	if last == nil {
		last = map[TopicPartition]pollTimeout{}
		ts.byGroup[c.c.Group] = last
	}
	for _, pc := range c.mu.partitions {
		t := pollTimeout{err: *err, at: time.Now(), topicID: pc.p.Topic().ID(), count: 1}
		if pc.epoch >= 0 {
			t.delivered = pc.position
		}
		if old := last[pc.tp]; old.topicID == t.topicID && old.delivered == t.delivered && t.delivered > 0 {
			t.count += old.count
		}
		last[pc.tp] = t
	}
}

func (ts *pollTimeouts) forget(group string) {
	ts.Lock()
	defer ts.Unlock()
	delete(ts.byGroup, group)
}

// onCommit resolves the timeouts whose records cs covers, so that they are not blamed for a later rewind.
func (ts *pollTimeouts) onCommit(group string, cs []broker.Commit) {
	ts.Lock()
	defer ts.Unlock()
	last := ts.byGroup[group]
	for _, o := range cs {
		tp := o.Partition.TopicPartition()
		if t, ok := last[tp]; ok && o.Offset >= t.delivered {
			t.delivered = 0
			last[tp] = t
		}
	}
}

// unresolved returns the timeouts whose records are still uncommitted, or whose member is in evicted.
func (ts *pollTimeouts) unresolved(
	group string, committed map[TopicPartition]int64, evicted []string,
) map[TopicPartition]pollTimeout {
	ts.Lock()
	defer ts.Unlock()
	out := maps.Clone(ts.byGroup[group])
	maps.DeleteFunc(out, func(tp TopicPartition, t pollTimeout) bool {
		return committed[tp] >= t.delivered && !slices.Contains(evicted, t.err.Member)
	})
	return out
}

// repeats reports whether a poll timeout has left delivered records of tp uncommitted.
func (x *explainer) repeats(tp TopicPartition) bool {
	return x.committed[tp] < x.timeouts[tp].delivered
}

// timeoutText returns the clause about a partition's unresolved poll timeout, or "".
func (x *explainer) timeoutText(tp TopicPartition) string {
	t, ok := x.timeouts[tp]
	if !ok {
		return ""
	}
	text := fmt.Sprintf("; member %s was removed %v ago for exceeding MaxPollInterval (%v)",
		kafka.Printable(t.err.Member), time.Since(t.at).Round(time.Millisecond), t.err.Limit)
	if t.err.Offset >= 0 {
		text += fmt.Sprintf(", last at %s offset %d", t.err.TopicPartition, t.err.Offset)
	}
	if x.repeats(tp) {
		text += ", so its uncommitted records are delivered again"
		if t.count > 1 {
			text += fmt.Sprintf("; that has happened %d times", t.count)
		}
	}
	return text
}
