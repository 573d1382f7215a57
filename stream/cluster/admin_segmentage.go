package cluster

import (
	"context"
	"slices"

	"github.com/runnelmq/runnel/internal/broker"
	"github.com/runnelmq/runnel/internal/client"
	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/stream"
)

// Kafka's default for segment.ms does not adapt to a topic's retention or compaction. So the client sets a fitting value on a new
// topic, and updates the value when those settings change. It recognizes its own value by broker.IsFittedSegmentMillis. The topic
// works either way, so errors are only logged.

// ageSettings are the settings from which the fitted segment.ms is computed.
var ageSettings = []string{"cleanup.policy", "retention.ms", "max.compaction.lag.ms", broker.DeleteFinished}

// affectsAge reports whether a change of these settings can change the segment.ms that a topic should have.
func affectsAge(changed map[string]string) bool {
	for name := range changed {
		if name == "segment.ms" || slices.Contains(ageSettings, name) {
			return true
		}
	}
	return false
}

// hasFittedAge reports whether the client has set the segment.ms among a topic's own settings.
func hasFittedAge(own map[string]string) bool { return broker.IsFittedSegmentMillis(own["segment.ms"]) }

// needsLowerSegmentAge reports whether a topic with these settings needs a lower segment.ms, and the program has left that choice to the
// client.
func (a admin) needsLowerSegmentAge(topic string, all, own map[string]string) bool {
	if own["segment.ms"] != "" || a.client.options.leftToCluster["segment.ms"] || kafka.IsRunnelTopic(topic) {
		return false
	}
	c := segmentSettings(all) // a Runnel shows the age that it has fitted itself
	return !c.DeleteFinished && c.FittingSegmentAge() > 0 && c.SegmentAge > c.FittingSegmentAge()
}

// isOfQueue reports whether topic belongs to a queue: either ctx says so, or the client has opened a queue with the topic.
func (a admin) isOfQueue(ctx context.Context, topic string) bool {
	_, hasQueue := a.client.queueTopics.Load(topic)
	return hasQueue || client.IsForQueue(ctx)
}

// fitNewAge sets a fitting segment.ms on a topic that has just been given these settings, if the topic needs one.
func (a admin) fitNewAge(ctx context.Context, topic string, settings map[string]string) {
	if a.isOfQueue(ctx, topic) || !a.needsLowerSegmentAge(topic, settings, settings) {
		return
	}
	all, own, err := a.conn.settings(ctx, topicResource(topic))
	if err == nil && a.needsLowerSegmentAge(topic, all, own) {
		c := segmentSettings(all)
		err = a.setAge(ctx, topic, c.FittedSegmentMillis())
	}
	a.reportUnfittedAge(topic, err)
}

// updateSegmentAge adapts a segment.ms that the client has set earlier to the topic's current settings. If the cluster refuses the
// new value, the topic returns to the default, since the old value may be far too low.
func (a admin) updateSegmentAge(ctx context.Context, topic string, all, own map[string]string) {
	c := segmentSettings(all)
	fitted := c.FittedSegmentMillis()
	if fitted == own["segment.ms"] {
		return
	}
	err := a.setAge(ctx, topic, fitted)
	if err != nil && fitted != "" {
		_ = a.setAge(ctx, topic, "") // the warning below covers its failure too
	}
	a.reportUnfittedAge(topic, err)
}

// followAgeChange reads a topic's settings again after a change, and passes them to checkAge.
func (a admin) followAgeChange(ctx context.Context, topic string, isFitted bool) {
	all, own, err := a.conn.settings(ctx, topicResource(topic))
	if err == nil {
		a.checkAge(ctx, topic, all, own, isFitted)
	} else if isFitted {
		a.reportUnfittedAge(topic, err)
	}
}

// checkAge updates the segment.ms of an existing topic if isFitted says that the client has set it. Otherwise it warns, once for
// each topic, if the topic needs a lower segment.ms.
func (a admin) checkAge(ctx context.Context, topic string, all, own map[string]string, isFitted bool) {
	if isFitted {
		a.updateSegmentAge(ctx, topic, all, own)
		return
	}
	if a.isOfQueue(ctx, topic) || !a.needsLowerSegmentAge(topic, all, own) {
		return
	}
	if _, wasAdvised := a.client.ageAdvised.LoadOrStore(topic, true); !wasAdvised {
		c := segmentSettings(all)
		broker.WarnOfOldSegments(a.client.options.Logger, topic, c.FittingSegmentAge())
	}
}

// clearFittedSegmentAge removes the fitted segment.ms from the topics of a queue. Retention also deletes unfinished jobs, and would
// reach them sooner with short segments.
func (a admin) clearFittedSegmentAge(ctx context.Context, c stream.QueueConfig) {
	if a.client.keeperLink.Load() != nil { // a Runnel knows its queues
		return
	}
	for _, topic := range append(slices.Clone(c.Topics), c.DeadLetter) {
		if topic == "" {
			continue
		}
		a.client.queueTopics.Store(topic, true)
		_, own, err := readSettings(ctx, a.conn, topicResource(topic))
		if isAny(err, kafka.ErrUnknownTopic, ErrAccessDenied) { // a queue waits for its topic, and needs no right to read settings
			continue
		}
		if err == nil && hasFittedAge(own) {
			err = a.setAge(ctx, topic, "")
		}
		if err != nil {
			a.client.options.Logger.Warn("cannot remove segment.ms from a queue's topic, so retention may reach its jobs sooner",
				"topic", topic, "error", err)
		}
	}
}

// setAge sets a topic's segment.ms. "" unsets it.
func (a admin) setAge(ctx context.Context, topic, millis string) error {
	return a.alterSettings(ctx, topicResource(topic), map[string]string{"segment.ms": millis})
}

// reportUnfittedAge warns that a topic's segment.ms could not be fitted. It does nothing if err is nil.
func (a admin) reportUnfittedAge(topic string, err error) {
	if err != nil {
		a.client.ageAdvised.Store(topic, true)
		a.client.options.Logger.Warn("cannot make segment.ms suit the retention or compaction, so the topic may keep old records for days",
			"topic", topic, "error", err)
	}
}
