package elected

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/runnelmq/runnel/internal/base/chans"
	"github.com/runnelmq/runnel/stream"
)

// Kafka has no DeleteFinished, and any retention would delete jobs while no keeper is up to copy them. So the keepers delete the
// records that all queues have copied. Kafka takes no setting that it does not know, so a retention that never ends marks the topic.
const (
	// FinishedRetention is the retention.ms that stands for DeleteFinished. It is 100 years.
	FinishedRetention = "3155760000000"
	// keptForGroups is how long records stay all the same, since consumer groups may read them.
	keptForGroups = 7 * 24 * time.Hour
	// weekRetention is Kafka's default, and stood for DeleteFinished in 9c9eeab6.
	weekRetention = "604800000"

	deletionInterval = time.Hour
)

// deleteFinished runs until the term ends. It says once in a term why a topic can lose jobs, or keeps its records.
func (t *term) deleteFinished() {
	warned, hasFailed := map[string]bool{}, map[string]bool{}
	for pause := t.slowed(maintenanceInterval); chans.Sleep(t.ctx, pause); pause = max(pause, deletionInterval) {
		var ends []string
		for _, topic := range t.mirror.Topics() {
			settings, _ := t.Cluster.Settings(t.ctx, topic) // reading them takes a right that a queue does not need
			var warning string
			var err error
			switch settings["retention.ms"] {
			case weekRetention:
				warning = "the topic keeps records for 7 days, so jobs are lost if no instance runs for that long; set retention.ms=" +
					FinishedRetention + " to have the queue delete them instead"
			case FinishedRetention:
				err = t.deleteCopied(topic, &ends)
				if err != nil && hasFailed[topic] { // at first, another queue may have yet to tell its ends
					warning = "cannot delete the old records of the topic, so it grows; will retry"
				}
			}
			if warning != "" && !warned[topic] && t.ctx.Err() == nil {
				t.Logger.Warn(warning, "queue", t.queue, "topic", topic, "error", err)
			}
			warned[topic] = warning != ""
			hasFailed[topic] = err != nil
		}
		t.copiedEnds.Store(&ends)
	}
}

// copiedPrefix begins the entry of a topic's copied ends in the list of publishTopics. No name of a topic has an "@".
func (t *term) copiedPrefix(topic string) string {
	id, _ := t.mirror.Topic(topic)
	return fmt.Sprintf("%s@%x", topic, id[:])
}

// deleteCopied deletes the old records of a topic that all its queues have copied, and adds this queue's entry to a list.
func (t *term) deleteCopied(topic string, entries *[]string) error {
	entry := t.copiedPrefix(topic)
	before := map[stream.TopicPartition]int64{}
	var tps []stream.TopicPartition
	for _, p := range t.mirror.Partitions(topic) {
		before[p.TopicPartition], _ = p.End()
		entry += fmt.Sprint(":", before[p.TopicPartition])
		tps = append(tps, p.TopicPartition)
	}
	if err := t.writer.Confirm(t.ctx); err != nil || len(tps) == 0 {
		return err
	}
	*entries = append(*entries, entry)

	admin := t.Cluster.Admin()
	starts, startsErr := admin.StartOffsets(t.ctx, tps...)
	young, youngErr := admin.OffsetsForTime(t.ctx, time.Now().Add(-keptForGroups), tps...)
	if err := cmp.Or(startsErr, youngErr); err != nil {
		return err
	}
	for tp, first := range young {
		before[tp] = min(before[tp], first.Offset)
	}
	isEmpty := func(tp stream.TopicPartition, end int64) bool { return end <= starts[tp].Offset }
	maps.DeleteFunc(before, isEmpty)
	if len(before) == 0 {
		return nil
	}
	if err := t.lowerToOtherQueues(t.ctx, topic, before); err != nil {
		return err
	}
	return admin.DeleteRecords(t.ctx, before)
}

// lowerToOtherQueues lowers offsets of a topic to what each other queue has copied of it. A queue that does not tell that may need all.
func (t *term) lowerToOtherQueues(ctx context.Context, topic string, offsets map[stream.TopicPartition]int64) error {
	queues, err := queueNames(ctx, t.Options)
	if err != nil {
		return err
	}
	for _, queue := range slices.DeleteFunc(queues, func(queue string) bool { return queue == t.queue }) {
		g, err := t.Cluster.Group(ctx, queue)
		if err != nil {
			return fmt.Errorf("cannot see whether the queue %q needs them: %w", queue, err)
		}
		list := strings.Split(g.Offsets[firstOf(newSite(nil, queue).calls)].Metadata, ",")
		if list[0] != "" && list[0] != anyTopic && !slices.Contains(list, topic) {
			continue
		}
		if newSite(t.Options, queue).isMadeAhead(ctx) {
			continue
		}
		ends := copiedEndsIn(list, t.copiedPrefix(topic))
		for tp := range offsets {
			if int(tp.Partition) >= len(ends) {
				return fmt.Errorf("the queue %q may need them; run it with this release, or delete it", queue)
			}
			offsets[tp] = min(offsets[tp], ends[tp.Partition])
		}
	}
	return nil
}

// copiedEndsIn returns the ends of the entry with a prefix, by partition, or nil.
func copiedEndsIn(list []string, prefix string) (ends []int64) {
	for _, entry := range list {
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
