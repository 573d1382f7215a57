package elected

import (
	"context"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/runnelmq/runnel/internal/client"
	"github.com/runnelmq/runnel/stream"
)

// report is what a keeper tells other queues and the tools: the queue's topics, and how far it has copied them. It has commas
// between its entries, and is stored as the metadata of offsets in the queue's group. docs/dev/format.md has the form.
//
// Kafka shows an offset only to a client that may describe its topic. So the report is committed at the queue's topic of calls,
// and again at each topic of jobs, where the queues that share this topic can read it.
type report string

const (
	// maxReport is the number of bytes that Kafka keeps with an offset, less the room for reportPrefix and a time.
	maxReport = 4096 - len(reportPrefix) - len("9223372036854775807:")
	// anyTopic replaces a list of topics that is longer than maxReport.
	anyTopic = "*"
	// reportPrefix tells a report at a topic of jobs from the metadata that a consumer group of the same name has left there.
	reportPrefix = "runnel-queue:"
)

// newReport lists the topics, and as many of the entries of copiedEntry as fit.
func newReport(topics, entries []string) report {
	text := strings.Join(topics, ",")
	if len(text) > maxReport {
		return anyTopic
	}
	for _, entry := range entries {
		if len(text)+len(",")+len(entry) <= maxReport {
			text += "," + entry
		}
	}
	return report(text)
}

// copiedPrefix begins the entry that has a topic's copied ends. No name of a topic has an "@".
func (t *term) copiedPrefix(topic string) string {
	id, _ := t.mirror.Topic(topic)
	return fmt.Sprintf("%s@%x", topic, id[:])
}

// copiedEntry returns the entry of a report for a topic that has been copied up to these ends, by partition.
func (t *term) copiedEntry(topic string, ends []int64) string {
	var entry strings.Builder
	entry.WriteString(t.copiedPrefix(topic))
	for _, end := range ends {
		fmt.Fprint(&entry, ":", end)
	}
	return entry.String()
}

// lists reports whether the topic is among those of the queue, or may be.
func (r report) lists(topic string) bool {
	return r == anyTopic || slices.Contains(strings.Split(string(r), ","), topic)
}

// copiedEnds returns the ends of the entry with a prefix, by partition, or nil.
func (r report) copiedEnds(prefix string) (ends []int64) {
	for entry := range strings.SplitSeq(string(r), ",") {
		fields := strings.Split(entry, ":")
		if fields[0] != prefix {
			continue
		}
		for _, field := range fields[1:] {
			end, err := strconv.ParseInt(field, 10, 64)
			if err != nil || end < 0 {
				return nil
			}
			ends = append(ends, end)
		}
		break
	}
	return ends
}

// reportIn returns the report at the queue's topic of calls, or "".
func (s *site) reportIn(g Group) report { return report(g.Metadata[firstOf(s.calls)]) }

// reportAt returns the report at a topic of jobs, and the time in ms at which a keeper has committed it. Without one it returns "".
func (g Group) reportAt(topic string) (_ report, committedAt int64) {
	text, exists := strings.CutPrefix(g.Metadata[firstOf(topic)], reportPrefix)
	millis, text, _ := strings.Cut(text, ":")
	committedAt, err := strconv.ParseInt(millis, 10, 64)
	if !exists || err != nil {
		return "", 0
	}
	return report(text), committedAt
}

// publishReport commits the report of a term that serves, if that has changed. The offset at the topic of calls also keeps the
// group alive while it has no members, so that no share group takes the name and runs all jobs again.
func (c *candidate) publishReport(ctx context.Context) {
	if !c.term.isServing() {
		return
	}
	topics := c.term.topics()
	var entries []string
	if stored := c.term.copiedEntries.Load(); stored != nil {
		entries = *stored
	}
	r := newReport(topics, entries)
	isRetryDue := !c.reportFailed.IsZero() && time.Since(c.reportFailed) >= c.link.slowed(maintenanceInterval)
	if r == c.published && !isRetryDue {
		return
	}
	if c.member.Commit(ctx, stream.Offsets{firstOf(c.link.calls): {LeaderEpoch: -1, Metadata: string(r)}}) != nil {
		return
	}

	// A topic that is missing or forbidden fails alone. Sending that again at each heartbeat would not help.
	err := c.publishAtTopics(ctx, r, topics)
	if client.IsCommitRejected(err) || ctx.Err() != nil {
		return
	}
	c.published = r
	c.reportFailed = time.Time{}
	if err != nil {
		c.reportFailed = time.Now()
		c.link.Logger.Debug("cannot tell the other queues of a topic what this one has copied", "queue", c.link.queue, "error", err)
	}
}

// publishAtTopics commits a report at the given topics, and at the topics that the queue has left. It moves no offset. Where the
// group has no offset it commits -1, which clients treat as none.
func (c *candidate) publishAtTopics(ctx context.Context, r report, topics []string) error {
	limited, cancel := context.WithTimeout(ctx, sessionTimeout/2) // no heartbeat is sent meanwhile
	defer cancel()
	g, err := c.link.Cluster.Group(limited, c.link.queue)
	if err != nil {
		return err
	}
	topics = slices.Clone(topics)
	for tp := range g.Metadata {
		if earlier, _ := g.reportAt(tp.Topic); earlier.lists(tp.Topic) {
			topics = append(topics, tp.Topic)
		}
	}
	offsets := stream.Offsets{}
	for _, topic := range topics {
		at, exists := g.Offsets[firstOf(topic)]
		if !exists {
			at = stream.OffsetMetadata{Offset: -1, LeaderEpoch: -1}
		}
		at.Metadata = fmt.Sprintf("%s%d:%s", reportPrefix, time.Now().UnixMilli(), r)
		offsets[firstOf(topic)] = at
	}
	return c.member.Commit(ctx, offsets)
}
