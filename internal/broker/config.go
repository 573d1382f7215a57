package broker

import (
	"errors"
	"fmt"
	"maps"
	"math"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/runnelmq/runnel/log"

	"github.com/runnelmq/runnel/index"
	"github.com/runnelmq/runnel/internal/kafka"
)

// Config is a topic's settings, parsed.
type Config struct {
	log.Settings        // segment.bytes, segment.ms, segment.index.bytes, index.interval.bytes, message.timestamp.type
	MaxMessageBytes int // max.message.bytes

	Delete          bool          // cleanup.policy has delete
	Compact         bool          // cleanup.policy has compact
	Retention       time.Duration // retention.ms; negative: none
	RetentionBytes  int64         // retention.bytes; negative: none
	DeleteRetention time.Duration // delete.retention.ms
	MinLag          time.Duration // min.compaction.lag.ms
	MaxLag          time.Duration // max.compaction.lag.ms
	DirtyRatio      float64       // min.cleanable.dirty.ratio
	DeleteFinished  bool          // runnel.delete.finished
	MaxBacklogBytes int64         // runnel.max.backlog.bytes; 0: none
}

// Expires reports whether retention removes records by age or size.
func (c *Config) Expires() bool { return c.Delete && (c.Retention >= 0 || c.RetentionBytes >= 0) }

// forever is the longest time in milliseconds that a time.Duration holds.
const forever = time.Duration(math.MaxInt64 / int64(time.Millisecond) * int64(time.Millisecond))

// DefaultMaxMessageBytes is Kafka's default for max.message.bytes: a batch of 1 MiB and its header.
const DefaultMaxMessageBytes = 1<<20 + 12

// These are the names of the topic settings that Kafka does not have.
const (
	DeleteFinished  = "runnel.delete.finished"
	MaxBacklogBytes = "runnel.max.backlog.bytes"
)

// Suspended is the value of DeleteFinished after a repair that may have lost a reader of the topic. It acts as false, and EnsureTopic
// does not replace it by true. It is a value of the setting, so that clients see it, and any change of the setting ends it.
const Suspended = "suspended"

// EnsuredSettings returns the part of set that EnsureTopic applies to a topic with the settings have. A program calls EnsureTopic at its
// start, which is before the readers that a repair has lost are back.
func EnsuredSettings(set, have map[string]string) map[string]string {
	if have[DeleteFinished] != Suspended || !strings.EqualFold(set[DeleteFinished], "true") {
		return set
	}
	set = maps.Clone(set)
	delete(set, DeleteFinished)
	return set
}

// finishedSegmentBytes is the default of segment.bytes with DeleteFinished. Space is freed by segments.
const finishedSegmentBytes = 64 << 20

// On a small disk that default is lowered to a part of the disk, but not below leastFinishedSegment.
const (
	finishedSegmentsPerDisk = 32
	leastFinishedSegment    = 1 << 20
)

// With MaxBacklogBytes too, a segment is a part of the bound, but not below leastBoundedSegment. The files then hold the backlog, the
// finished start of its first segment, and what has been finished since the last roll has woken the cleaner.
const (
	segmentsPerBound    = 2
	leastBoundedSegment = 256 << 10
)

// logSettings returns the settings for a topic's logs. With DeleteFinished, it lowers the default segment size on a small disk, for two
// reasons: GC must find room in the reserve to copy a segment, and a queue's history can free no less than a segment at a time.
func (b *Broker) logSettings(t *Topic, cfg *topicConfig) log.Settings {
	settings := cfg.Settings
	settings.SegmentBytes = b.fitStateSegment(t, settings.SegmentBytes)
	if _, isGiven := cfg.given["segment.bytes"]; isGiven || !cfg.DeleteFinished || b.o.MinFree <= 0 {
		return settings
	}
	if _, total, err := b.o.FS.Free(b.o.Dir); err == nil {
		settings.SegmentBytes = min(settings.SegmentBytes, max(total/finishedSegmentsPerDisk, leastFinishedSegment))
	}
	return settings
}

// MinSegmentBytes is the minimum of segment.bytes.
const MinSegmentBytes = 1 << 10

// ParseConfig parses settings with Kafka's names. All errors are reported together and match kafka.ErrInvalidConfig.
func ParseConfig(m map[string]string) (Config, error) {
	c := Config{
		SegmentBytes:    log.DefaultSegmentBytes,
		SegmentAge:      log.DefaultSegmentAge,
		IndexBytes:      log.DefaultIndexBytes,
		IndexInterval:   index.Interval,
		MaxMessageBytes: DefaultMaxMessageBytes,
		Delete:          true,
		Retention:       -1,
		RetentionBytes:  -1,
		DeleteRetention: 24 * time.Hour,
		MaxLag:          forever,
		DirtyRatio:      0.5,
	}
	if len(m) == 0 {
		return c, nil
	}
	var errs []error
	for _, name := range slices.Sorted(maps.Keys(m)) {
		v := m[name]
		number := func(least, most int64) int64 {
			n, err := strconv.ParseInt(v, 10, 64)
			if err != nil || n < least || n > most {
				errs = append(errs, fmt.Errorf("%w: %s=%s is not a number from %d to %d",
					kafka.ErrInvalidConfig, name, kafka.Printable(v), least, most))
			}
			return n
		}
		duration := func(least int64) time.Duration {
			n := number(least, math.MaxInt64)
			if n < 0 {
				return -1
			}
			return time.Duration(min(n, forever.Milliseconds())) * time.Millisecond
		}
		switch name {
		case "segment.bytes":
			c.SegmentBytes = number(MinSegmentBytes, log.MaxSegmentBytes)
		case "segment.ms":
			c.SegmentAge = duration(1)
		case "segment.index.bytes":
			c.IndexBytes = int(number(1<<10, log.DefaultIndexBytes*10))
		case "index.interval.bytes":
			if c.IndexInterval = number(0, math.MaxInt32); c.IndexInterval == 0 {
				c.IndexInterval = -1 // in log.Settings, 0 means the default
			}
		case "max.message.bytes":
			c.MaxMessageBytes = int(number(100, 1<<30))
		case "retention.ms":
			c.Retention = duration(-1)
		case "retention.bytes":
			c.RetentionBytes = number(-1, math.MaxInt64)
		case "delete.retention.ms":
			c.DeleteRetention = duration(0)
		case "min.compaction.lag.ms":
			c.MinLag = duration(0)
		case "max.compaction.lag.ms":
			c.MaxLag = duration(1)
		case "min.cleanable.dirty.ratio":
			r, err := strconv.ParseFloat(v, 64)
			if err != nil || !(r >= 0 && r <= 1) {
				errs = append(errs, fmt.Errorf("%w: %s=%s is not a number from 0 to 1",
					kafka.ErrInvalidConfig, name, kafka.Printable(v)))
			}
			c.DirtyRatio = r
		case "message.timestamp.type":
			c.AppendTime = v == "LogAppendTime"
			if !c.AppendTime && v != "CreateTime" {
				errs = append(errs, fmt.Errorf("%w: %s=%s is neither CreateTime nor LogAppendTime",
					kafka.ErrInvalidConfig, name, kafka.Printable(v)))
			}
		case DeleteFinished:
			c.DeleteFinished = strings.EqualFold(v, "true")
			if !c.DeleteFinished && !strings.EqualFold(v, "false") && v != Suspended {
				errs = append(errs, fmt.Errorf("%w: %s=%s is neither true nor false",
					kafka.ErrInvalidConfig, name, kafka.Printable(v)))
			}
		case MaxBacklogBytes:
			c.MaxBacklogBytes = number(1, math.MaxInt64)
		case "cleanup.policy":
			c.Delete, c.Compact = false, false
			for policy := range strings.SplitSeq(v, ",") {
				switch strings.TrimSpace(policy) {
				case "delete":
					c.Delete = true
				case "compact":
					c.Compact = true
				default:
					errs = append(errs, fmt.Errorf("%w: %s=%s is not compact, delete, or both",
						kafka.ErrInvalidConfig, name, kafka.Printable(v)))
				}
			}
		default:
			errs = append(errs, fmt.Errorf("%w: unknown name %s", kafka.ErrInvalidConfig, kafka.Printable(name)))
		}
	}
	if c.MinLag > c.MaxLag {
		errs = append(errs, fmt.Errorf("%w: min.compaction.lag.ms is greater than max.compaction.lag.ms",
			kafka.ErrInvalidConfig))
	}
	if _, given := m["segment.bytes"]; c.DeleteFinished && !given {
		c.SegmentBytes = finishedSegmentBytes
		if c.MaxBacklogBytes > 0 {
			c.SegmentBytes = min(c.SegmentBytes, max(c.MaxBacklogBytes/segmentsPerBound, leastBoundedSegment))
		}
	}
	if c.Compact && c.MaxBacklogBytes > 0 {
		errs = append(errs, fmt.Errorf("%w: a compacted topic cannot have MaxBacklogBytes (%s)", kafka.ErrInvalidConfig, MaxBacklogBytes))
	}
	if c.Compact {
		// Records older than MaxLag must be in a sealed segment, or they cannot be compacted.
		c.SegmentAge = min(c.SegmentAge, c.MaxLag)
	}
	return c, errors.Join(errs...)
}
