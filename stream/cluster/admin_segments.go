package cluster

import (
	"context"
	"strconv"

	"github.com/runnelmq/runnel/internal/broker"
	"github.com/runnelmq/runnel/log"
)

// Kafka's default for segment.bytes does not adapt to retention.bytes, so the client sets a fitting value. That value is one byte
// more than the engine would use, so that the client can tell it from a size that the program has chosen.

// fittedSize returns the segment.bytes that the client sets on a topic with these settings, or "" if the topic needs none. all may
// lack the settings that have their defaults.
func fittedSize(all map[string]string) string {
	c := segmentSettings(all)
	if !c.LimitsBytes() || c.FittingSegmentBytes() >= log.DefaultSegmentBytes {
		return ""
	}
	return strconv.FormatInt(c.FittingSegmentBytes()+1, 10)
}

// segmentSettings parses the settings that concern a topic's segments.
func segmentSettings(all map[string]string) broker.Config {
	some := map[string]string{}
	for _, name := range append([]string{"retention.bytes", "segment.bytes", "max.message.bytes", "segment.ms"}, ageSettings...) {
		if all[name] != "" {
			some[name] = all[name]
		}
	}
	c, _ := broker.ParseConfig(some) // the broker has accepted them
	return c
}

// isFitted reports whether the client has set the segment.bytes among a topic's own settings.
func isFitted(all, own map[string]string) bool {
	return own["segment.bytes"] != "" && own["segment.bytes"] == fittedSize(all)
}

// affectsSegments reports whether a change of these settings can change the fittedSize.
func affectsSegments(changed map[string]string) bool {
	_, hasLimit := changed["retention.bytes"]
	_, hasBatch := changed["max.message.bytes"]
	return hasLimit || hasBatch
}

// fitSegments sets a topic's segment.bytes to suit its retention.bytes, if mayFit allows that. Otherwise it warns if the segments
// are too large. Call it after creating or changing the topic. The topic works either way, so an error is only logged.
func (a admin) fitSegments(ctx context.Context, topic string, mayFit func(all, own map[string]string) bool) {
	all, own, err := a.conn.settings(ctx, topicResource(topic))
	if size := fittedSize(all); err == nil && mayFit(all, own) && size != own["segment.bytes"] {
		if err = a.alterSettings(ctx, topicResource(topic), map[string]string{"segment.bytes": size}); err == nil {
			return
		}
	}
	if err != nil {
		a.client.options.Logger.Warn("cannot make segment.bytes suit retention.bytes, so the topic may exceed its limit", "topic", topic,
			"error", err)
		return
	}
	c := segmentSettings(all)
	c.WarnOfLargeSegments(a.client.options.Logger, topic)
}

// fitNewTopic fits segment.bytes for a topic that has just been created with these settings, if they limit its size.
func (a admin) fitNewTopic(ctx context.Context, topic string, settings map[string]string) {
	if c := segmentSettings(settings); c.LimitsBytes() {
		// A Runnel fits the segments itself.
		a.fitSegments(ctx, topic, func(all, own map[string]string) bool {
			now := segmentSettings(all)
			return own["segment.bytes"] == "" && !a.client.options.leftToCluster["segment.bytes"] && now.SegmentBytes > now.FittingSegmentBytes()
		})
	}
}

// alterTopicSettings changes a topic's settings. If the client has fitted segment.bytes or segment.ms, it updates them to match.
func (a admin) alterTopicSettings(ctx context.Context, topic string, want map[string]string) error {
	if !affectsSegments(want) && !affectsAge(want) {
		return a.alterSettings(ctx, topicResource(topic), want)
	}
	all, own, unread := a.conn.settings(ctx, topicResource(topic)) // reading needs a separate right
	if err := a.alterSettings(ctx, topicResource(topic), want); err != nil || unread != nil {
		return err
	}
	if affectsSegments(want) {
		_, namesSize := want["segment.bytes"]
		wasFitted := isFitted(all, own)
		a.fitSegments(ctx, topic, func(_, _ map[string]string) bool { return wasFitted && !namesSize })
	}
	if affectsAge(want) {
		a.followAgeChange(ctx, topic, hasFittedAge(own) && want["segment.ms"] == "")
	}
	return nil
}
