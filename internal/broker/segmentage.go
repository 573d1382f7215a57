package broker

import (
	"log/slog"
	"slices"
	"strconv"
	"time"

	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/queue"
	"github.com/runnelmq/runnel/log"
)

// Retention and compaction leave out the active segment, which by default lasts for a week. So a topic that is created with retention
// or compaction gets its segments rolled sooner, unless it has its own segment.ms or serves a queue. This is called fitting their age.
// The engine rolls them by the rules of earlyRolls. Kafka has only segment.ms, which ignores how few records a segment has, so a topic
// on Kafka gets the coarser FittingSegmentAge.

// The limits of earlyRolls.
const (
	leastRetentionAge      = time.Minute
	leastRetentionOffsets  = 5
	leastCompactionAge     = time.Hour
	leastCompactionOffsets = 1000
)

// The limits of FittingSegmentAge.
const (
	leastFittingAge     = 15 * time.Minute // hosted clusters commonly refuse much less
	compactedFittingAge = 24 * time.Hour
)

// limitsAge reports whether retention removes records by age.
func (c *Config) limitsAge() bool { return c.Delete && c.Retention >= 0 }

// asksForAge reports whether a topic that is created with these settings has the age of its segments fitted.
func (c *Config) asksForAge() bool { return c.limitsAge() || c.Compact }

// earlyRolls returns the rules by which the engine fits segments to the retention and the compaction. A segment is rolled for
// compaction only when it is large enough to trigger a compaction, so that a large topic does not collect small files.
func (c *Config) earlyRolls() (rules []log.EarlyRoll) {
	if c.limitsAge() {
		rules = append(rules, log.EarlyRoll{Age: max(c.Retention/segmentsPerLimit, leastRetentionAge), Offsets: leastRetentionOffsets})
	}
	if c.Compact {
		rules = append(rules, log.EarlyRoll{Age: leastCompactionAge, Offsets: leastCompactionOffsets, Share: c.DirtyRatio})
	}
	return rules
}

// FittingSegmentAge returns the segment.ms that suits the retention and the compaction, in whole minutes, or 0 if the default does.
// It is as long as the retention, because a lower value would give a slow topic a file for each record.
func (c *Config) FittingSegmentAge() time.Duration {
	age := log.DefaultSegmentAge
	if c.limitsAge() {
		age = min(age, max(c.Retention.Truncate(time.Minute), leastFittingAge))
	}
	if c.Compact {
		age = min(age, compactedFittingAge)
	}
	if age == log.DefaultSegmentAge || (c.Compact && c.MaxLag <= age) {
		return 0
	}
	return age
}

// FittedSegmentMillis returns FittingSegmentAge as a value of segment.ms, or "" if the default suits. The value is one millisecond less
// than the age, so that it can be told from a value that a program has chosen.
func (c *Config) FittedSegmentMillis() string {
	if age := c.FittingSegmentAge(); age > 0 {
		return strconv.FormatInt(age.Milliseconds()-1, 10)
	}
	return ""
}

// IsFittedSegmentMillis reports whether FittedSegmentMillis returns this value for some settings.
func IsFittedSegmentMillis(value string) bool {
	ms, _ := strconv.ParseInt(value, 10, 32)
	age := time.Duration(ms+1) * time.Millisecond
	return age%time.Minute == 0 && leastFittingAge <= age && age < log.DefaultSegmentAge
}

// WarnOfOldSegments logs that a topic whose segments are not fitted should have this segment.ms.
func WarnOfOldSegments(logger *slog.Logger, topic string, advised time.Duration) {
	logger.Warn("the topic will keep old records for days, since retention and compaction wait for a segment to end; "+
		"set segment.ms, unless a queue reads the topic", "topic", topic, "segment.ms", advised.Milliseconds())
}

// mayFitAge reports whether the topic's segments may be rolled early under these settings. The topics of queues are excluded, since
// retention also deletes unfinished jobs.
func (t *Topic) mayFitAge(cfg *topicConfig) bool {
	_, isGiven := cfg.given["segment.ms"]
	return !isGiven && !cfg.DeleteFinished && !kafka.IsRunnelTopic(t.Name()) && !t.servesQueue()
}

// servesQueue reports whether a queue, open or not, has its jobs or its dead letters in the topic.
func (t *Topic) servesQueue() bool {
	hasDeadLettersHere := func(q *queue.Queue) bool { return q.DeadLetterTopic() == t.Name() }
	return len(t.b.queues.QueuesOf(t.Name())) > 0 || slices.ContainsFunc(t.b.queues.Queues(), hasDeadLettersHere)
}

// FitsAge reports whether the engine rolls the topic's segments early, to suit its retention and compaction.
func (t *Topic) FitsAge() bool { return t.info.FitsAge && t.mayFitAge(t.config.Load()) }

// advisedSegmentAge returns the segment.ms that the topic should be given along with these settings, or 0 if it needs none.
func (t *Topic) advisedSegmentAge(cfg *topicConfig) time.Duration {
	if age := cfg.FittingSegmentAge(); age > 0 && !t.info.FitsAge && t.mayFitAge(cfg) {
		return age
	}
	return 0
}

// newAdvice returns the segment.ms to recommend after a change of the settings. It returns 0 if none is needed, or if the advice was
// the same before the change. before is nil at Open.
func (t *Topic) newAdvice(before, after *topicConfig) time.Duration {
	if age := t.advisedSegmentAge(after); before == nil || age != t.advisedSegmentAge(before) {
		return age
	}
	return 0
}

// FittedSegmentMillis returns what Kafka clients are shown as the default of the topic's segment.ms, or "" for the usual one.
func (s *TopicSpec) FittedSegmentMillis() string {
	c, _ := ParseConfig(s.Config) // the age is right even if another setting is not
	if s.keepsSegmentAge || c.DeleteFinished {
		return ""
	}
	return c.FittedSegmentMillis()
}
