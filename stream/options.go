package stream

import (
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"strconv"
	"time"

	"github.com/runnelmq/runnel/internal/broker"
	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/vfs"
)

// Options configures an engine. The zero value is good.
type Options struct {
	// FS is the file system; nil: this machine's. Usable only inside this module.
	FS vfs.FS
	// Logger gets state transitions, never a line per record; nil: silent. Its handler must not call the engine.
	Logger *slog.Logger
	// Events are called when something happened that an operator should know.
	Events Events
	// ReadOnly opens a directory that is there without writing a byte, also on a file system that cannot be written to,
	// and without keeping anybody from opening it. Whatever would change something is ErrReadOnly, NewProducer and
	// commits among it; consumers of a group commit nothing by themselves. Records that another engine appends meanwhile
	// are seen by polls, some time later. If another engine has the directory open already, topics have their default
	// settings and only the partitions that have records, and what the metadata holds, committed offsets first of all, is
	// ErrLocked. What another engine has written and not yet synced counts as Durable here.
	ReadOnly bool
	// AutoCreate makes topics that are produced to, subscribed to or assigned and missing, with this configuration
	// (auto.create.topics.enable); nil: they are ErrUnknownTopic, but a subscription waits for them to be made.
	AutoCreate *TopicConfig
	// SyncInterval is the time from the first unsynced append to the background sync that covers it; 0: 1 s (flush.ms).
	SyncInterval time.Duration
	// SyncBytes is how many unsynced bytes of a partition start the background sync earlier; 0: 64 MiB.
	SyncBytes int64
	// MinFree is how many bytes of the file system appends leave free; below it they are ErrDiskFull. 0: the lesser of
	// 64 MiB and 5 % of the file system; negative: none.
	MinFree int64
	// CleanInterval is the time between two looks at what retention and compaction have to do, besides those when a
	// segment is full; 0: 30 s (log.retention.check.interval.ms, log.cleaner.backoff.ms).
	CleanInterval time.Duration
	// CleanRate bounds the bytes a second that compaction reads and writes, so that it leaves the disk to others; 0: 32
	// MiB; negative: no bound (log.cleaner.io.max.bytes.per.second).
	CleanRate int64
	// OffsetRetention is how long committed offsets are kept after a group has lost its last member, or after the commit
	// if it had none or no member subscribes to the topic; looked at every ten minutes. 0: for ever
	// (offsets.retention.minutes).
	OffsetRetention time.Duration
	// CleanMemory bounds the memory in bytes in which compaction remembers keys, 24 bytes each, beside a quarter of it
	// for offsets; where it has no room it makes several passes. 0: 16 MiB (log.cleaner.dedupe.buffer.size).
	CleanMemory int64
	// CloseTimeout is how long Close waits for producers to flush; 0: 30 s.
	CloseTimeout time.Duration
	// WallClock feeds timestamps and retention; nil: time.Now. For tests that step the clock: timers follow package time.
	WallClock func() time.Time
}

// Events tells the program what happened to its data. Nil funcs are skipped; they must return soon and not call back.
type Events struct {
	// TailCut: after an unclean shutdown or a failed sync, recovery found the log's end at offset end. The n bytes behind
	// it (reserved space included) have been put into the file quarantine; "" if a failing disk took no copy. If whole
	// batches were among them, the name says how many ("….12-batches.tail"), and so does BatchesCut.
	TailCut func(tp TopicPartition, end, n int64, quarantine string)
	// IndexRebuilt: an index was missing or wrong and has been made anew from the log.
	IndexRebuilt func(tp TopicPartition, baseOffset int64, reason error)
	// PartitionState: a partition's state has changed; err is why, nil with PartitionOK. See Admin.Health.
	PartitionState func(tp TopicPartition, s PartitionState, err error)
	// MetaFailed: a storage error has stopped the metadata store. Until MetaRecovered whatever needs it is ErrMetaFailed:
	// commits, changes of topics, first appends, new segments, new producers. Other appends and reads go on. The engine
	// opens the store again by itself when the disk works.
	MetaFailed    func(err error)
	MetaRecovered func()
	// StrayDirectory: a partition directory that belongs to no topic has been renamed. If that fails, to equals from
	// and the engine retries.
	StrayDirectory func(from, to string)
	// OffsetClamped: an offset lay behind the log's end and has been taken as the end: one that was committed, in a
	// directory put together from copies of different age, or a consumer's position, after a partition that failed was
	// opened again without its last records.
	OffsetClamped func(group string, tp TopicPartition, from, to int64)
	// Corrupt: damage has been found, by a reader or in the background; once for each place. See Engine.SkipCorrupt.
	Corrupt func(err *CorruptError)
	// Quarantined: a file that cannot be used has been moved to the quarantine directory.
	Quarantined func(tp TopicPartition, file, to string, reason error)
	// Expired: retention has removed the oldest segments of a partition; logStart is its log start offset now.
	Expired func(tp TopicPartition, segments int, bytes, logStart int64)
	// Compacted: the records from one offset up to another have been compacted with what was there before; the segments
	// that have been replaced had before bytes, and have after.
	Compacted func(tp TopicPartition, from, to, before, after int64)
	// ClockJumped: the wall clock is so much ahead of the time that has passed, or no engine was open for more than a
	// week, which nobody can tell from that. Until the engine has run like that for a day, what only the jump makes too
	// old goes slowly: a tenth of a partition's segments in five minutes.
	ClockJumped func(by time.Duration)
	// BatchesCut follows a TailCut that has cut whole batches, with their number and that of their records. A loss of
	// power leaves such batches when it keeps a later page and loses an earlier one. So does damage to records that
	// were synced just before it. Engine.Verify reports the file quarantine until it is removed.
	BatchesCut func(tp TopicPartition, end, batches, records int64, quarantine string)
}

// Validate reports all faults at once; they match ErrInvalidConfig.
func (o *Options) Validate() error {
	var errs []error
	if o.ReadOnly && o.AutoCreate != nil {
		errs = append(errs, fmt.Errorf("%w: ReadOnly and AutoCreate are both set", kafka.ErrInvalidConfig))
	}
	errs = append(errs, notNegative("SyncInterval", o.SyncInterval), notNegative("SyncBytes", o.SyncBytes),
		notNegative("CloseTimeout", o.CloseTimeout),
		notNegative("CleanInterval", o.CleanInterval), notNegative("CleanMemory", o.CleanMemory),
		notNegative("OffsetRetention", o.OffsetRetention))
	if o.AutoCreate != nil {
		errs = append(errs, o.AutoCreate.Validate())
	}
	return errors.Join(errs...)
}

func notNegative[T int | int64 | time.Duration](name string, v T) error {
	if v < 0 {
		return fmt.Errorf("%w: %s is negative", kafka.ErrInvalidConfig, name)
	}
	return nil
}

// Cleanup says what is done with old records (cleanup.policy).
type Cleanup int8

const (
	// CleanupDelete removes records by age and size; off unless a retention is set.
	CleanupDelete Cleanup = iota
	// CleanupCompact keeps the last value of every key. Every record needs a key: others are ErrInvalidRecord.
	CleanupCompact
	// CleanupCompactDelete does both.
	CleanupCompactDelete
)

// TopicConfig configures a topic. The zero value is good.
type TopicConfig struct {
	// Partitions is the number of partitions; 0: 1 (num.partitions).
	Partitions int
	// SegmentBytes is the size at which a segment file is full; 0: 1 GiB; at least 1 KiB, at most 2 GiB - 1
	// (segment.bytes).
	SegmentBytes int64
	// RetentionBytes is the size in bytes of a partition above which its oldest segments go, whole ones only, so that it
	// never falls below; 0: none (retention.bytes).
	RetentionBytes int64
	// Retention is the age above which old segments go, counted from a segment's greatest timestamp; 0: none
	// (retention.ms). At least 1 ms.
	Retention time.Duration
	// DeleteRetention is how long compaction keeps tombstones, from the pass that first meets them; 0: 24 h
	// (delete.retention.ms). "0" in Config: not at all.
	DeleteRetention time.Duration
	// Cleanup says what is done with old records.
	Cleanup Cleanup
	// Config has the rest, by Kafka's names: segment.ms, segment.index.bytes, index.interval.bytes, max.message.bytes,
	// message.timestamp.type, min.compaction.lag.ms, max.compaction.lag.ms, min.cleanable.dirty.ratio, and those of the
	// fields above. A field and its name here exclude each other.
	Config map[string]string
}

// Validate reports all faults at once; they match ErrInvalidConfig or ErrInvalidPartitions.
func (c *TopicConfig) Validate() error {
	var errs []error
	if c.Partitions < 0 || c.Partitions > broker.MaxPartitions {
		errs = append(errs, fmt.Errorf("%w: %d", kafka.ErrInvalidPartitions, c.Partitions))
	}
	if c.Cleanup < CleanupDelete || c.Cleanup > CleanupCompactDelete {
		errs = append(errs, fmt.Errorf("%w: Cleanup is %d", kafka.ErrInvalidConfig, c.Cleanup))
	}
	errs = append(errs, notNegative("SegmentBytes", c.SegmentBytes), notNegative("RetentionBytes", c.RetentionBytes),
		notNegative("Retention", c.Retention), notNegative("DeleteRetention", c.DeleteRetention))
	for name := range c.fields() {
		if _, both := c.Config[name]; both {
			errs = append(errs, fmt.Errorf("%w: %s is set in Config and by its field", kafka.ErrInvalidConfig, name))
		}
	}
	_, err := broker.ParseConfig(c.settings())
	return errors.Join(append(errs, err)...)
}

// settings returns what differs from the defaults, by Kafka's names.
func (c *TopicConfig) settings() map[string]string {
	m := c.fields()
	maps.Copy(m, c.Config)
	return m
}

// fields are the settings that have a field of their own.
func (c *TopicConfig) fields() map[string]string {
	m := map[string]string{}
	number := func(name string, n int64) {
		if n != 0 {
			m[name] = strconv.FormatInt(n, 10)
		}
	}
	// Less than a millisecond is not nothing.
	millis := func(d time.Duration) int64 {
		ms := int64(d / time.Millisecond)
		if d%time.Millisecond > 0 {
			ms++
		}
		return ms
	}
	number("segment.bytes", c.SegmentBytes)
	number("retention.bytes", c.RetentionBytes)
	number("retention.ms", millis(c.Retention))
	number("delete.retention.ms", millis(c.DeleteRetention))
	switch c.Cleanup {
	case CleanupCompact:
		m["cleanup.policy"] = "compact"
	case CleanupCompactDelete:
		m["cleanup.policy"] = "compact,delete"
	}
	return m
}
