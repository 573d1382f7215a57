package wire

import (
	"errors"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/runnelmq/runnel/internal/broker"
	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/queue"
	"github.com/runnelmq/runnel/internal/storage/meta"
)

// The values of share.auto.offset.reset.
const (
	resetEarliest   = "earliest"
	resetLatest     = "latest"
	resetByDuration = "by_duration:"
)

// defaultReset returns the default of share.auto.offset.reset. It is Kafka's "latest", unless a program has opened the queue. A
// program expects every record to be a job, so the default is then "earliest".
func defaultReset(settings meta.Queue) string {
	if settings.ExternalOnly {
		return resetLatest
	}
	return resetEarliest
}

// isoDuration matches the durations of ISO 8601 that have no months and no years. The digits cannot overflow seconds.
var isoDuration = regexp.MustCompile(`(?i)^P(?:(\d{1,9})D)?` +
	`(?:T(?:(\d{1,9})H)?(?:(\d{1,9})M)?(?:(\d{1,12}(?:\.\d{1,9})?)S)?)?$`)

// parseResetAge returns the ms of a value such as by_duration:P1DT12H.
func parseResetAge(value string) (millis int64, ok bool) {
	text, ok := strings.CutPrefix(value, resetByDuration)
	parts := isoDuration.FindStringSubmatch(text)
	if !ok || parts == nil || strings.ContainsAny(text[len(text)-1:], "PTpt") {
		return 0, false
	}
	for i, unit := range []time.Duration{24 * time.Hour, time.Hour, time.Minute, time.Second} {
		n, _ := strconv.ParseFloat(parts[i+1], 64) // a part that is left out is 0
		millis += int64(n * float64(unit.Milliseconds()))
	}
	return millis, true
}

func isReset(value string) bool {
	_, isAge := parseResetAge(value)
	return isAge || value == resetEarliest || value == resetLatest
}

// startOffsets returns where a group begins in the topics that are new to it. The logs are durable up to there.
func (c *conn) startOffsets(
	group string, settings meta.Queue, topics []string,
) (map[kafka.TopicPartition]queue.Start, error) {
	reset := c.groupValue(settings, resetSetting)
	starts := map[kafka.TopicPartition]queue.Start{}
	for _, name := range topics {
		t, err := c.b.Catalog.Topic(name)
		if err != nil || reset == resetEarliest || slices.Contains(settings.Topics, name) {
			continue
		}
		var skipped int64
		for _, p := range t.UsedPartitions() {
			first, start, err := c.startIn(p, reset)
			if errors.Is(err, kafka.ErrUnknownTopic) {
				break // the queue waits for the topic, as for any that is missing
			}
			if err != nil {
				return nil, err
			}
			starts[p.TopicPartition()] = queue.Start{Topic: t.ID(), Offset: start}
			skipped += start - first
		}
		if _, isChosen := settings.GroupConfig[resetSetting]; skipped > 0 && !isChosen {
			c.warn("a new share group skips the records that its topic has; "+resetSetting+"=earliest would take them",
				"group", kafka.Printable(group), "topic", name, "offsets", skipped)
		}
	}
	return starts, nil
}

// startIn returns a partition's log start, and the offset that a value of share.auto.offset.reset stands for.
func (c *conn) startIn(p *broker.Partition, reset string) (first, start int64, err error) {
	f, err := p.Log()
	if err != nil {
		return 0, 0, err
	}
	first, _, _ = f.Bounds()
	start = max(first, f.LastStableOffset())
	if age, ok := parseResetAge(reset); ok {
		found, err := firstRecordAt(p, max(c.b.NowMillis()-age, 0), start)
		if err != nil {
			return 0, 0, err
		}
		if found != offsetNotFound {
			start = found.Offset
		}
	}
	return first, start, f.WaitDurable(c.ctx, start)
}
