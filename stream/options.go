package stream

import (
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"strconv"
	"time"

	"github.com/runnelmq/runnel/internal/base/hidden"
	"github.com/runnelmq/runnel/internal/broker"
	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/storage/meta"
	"github.com/runnelmq/runnel/internal/storage/vfs"
)

// Options configures an engine. The zero value is valid.
type Options struct {
	// Logger receives state transitions, warnings such as of records that a consumer has skipped, and a queue's dead records and
	// panics. If it is nil, warnings and errors go to slog.Default, each message at most ten times a minute, and a healthy program logs
	// nothing. Its handler is called in the same way as the functions of Events, so a handler that blocks or calls the engine delays
	// the engine by a second.
	Logger *slog.Logger
	// Events are called when something happened that an operator should know.
	Events Events
	// ReadOnly opens an existing directory without writing to it or locking other engines out. It works on a read-only file
	// system. Calls that would write, including NewProducer and commits, return ErrReadOnly, and consumers do not auto-commit.
	// Polls see another engine's appends and deletions after a delay, and its unsynced records count as Durable. Polls see a new
	// topic or partition once it has a record.
	//
	// A segment that the writer deletes keeps its space while it is open. The engine closes a segment about 20 seconds after its
	// last use at the latest, unless a consumer with Borrow may still refer to it.
	//
	// If another engine already has the directory open, topics show their default settings and only the partitions that have
	// records. Calls that need the metadata, such as reading committed offsets, then return ErrLocked. A consumer finds out by
	// itself which transactions have committed, but its Lag counts all records.
	//
	// A consumer skips a transaction that a crash has left open, as the next writer would abort it. If a Kafka client commits that
	// transaction after all, a poll returns a PartitionError with ErrLocked.
	ReadOnly bool
	// AutoCreate is the configuration for creating missing topics on produce, subscribe or assign
	// (auto.create.topics.enable). If it is nil, a subscription waits for the topic and the other calls return
	// ErrUnknownTopic.
	AutoCreate *TopicConfig
	// SyncInterval is the time from the first unsynced append to the background sync that covers it (flush.ms). The default is
	// 1 s. The sync comes earlier if the journal, through which partitions share syncs, is half full.
	SyncInterval time.Duration
	// SyncBytes is the number of unsynced bytes in a partition at which the background sync starts early. The default is 64 MiB,
	// but it applies only under sustained traffic, when the last background sync also covered 64 MiB. So a burst after light
	// traffic waits for SyncInterval, unless that is above 1 s.
	SyncBytes int64
	// MinFree is the reserve: the number of bytes that appends must leave free on the file system. An append that would leave
	// less fails with ErrDiskFull. The default is 64 MiB or 5 % of the file system, whichever is less. A negative value means no
	// reserve. MinFree has no effect on a file system that cannot report its free space.
	//
	// Queues need space to work off a backlog of jobs with ids or due times, so the reserve grows by about 256 bytes for each
	// such job, up to about 150 MB for a partition. While only the reserve is left, a call of Jobs that would have to read far
	// ahead returns ErrDiskFull. A processor of package state may use half of MinFree if it reads a topic with DeleteFinished,
	// or to delete keys, and so may the dead letters of cluster.Forward.
	//
	// When space is short, the engine deletes the oldest jobs from the queues' history (see QueueConfig.KeepFinished). It checks
	// whenever a job ends, or an append or a step is refused. Space is short if the free bytes are less than a margin above one
	// of these needs:
	//
	//   - the reserve;
	//   - the space that the metadata store needs to compact itself, which is its size, up to 96 MiB.
	//
	// The margin is half of MinFree, but at most 32 MiB. The engine deletes history until twice the margin is free above the
	// need. It keeps a history that is too small to help, until jobs are waiting for its space. With a negative MinFree it never
	// deletes history early, and a full disk can fail the metadata store.
	MinFree int64
	// CleanInterval is the time between checks for retention and compaction work (log.retention.check.interval.ms,
	// log.cleaner.backoff.ms). The default is 30 s. A full segment also triggers a check.
	CleanInterval time.Duration
	// CleanRate limits the bytes per second that compaction reads and writes, and that TopicConfig.DeleteFinished writes
	// (log.cleaner.io.max.bytes.per.second). The default is 32 MiB. A negative value means no limit.
	CleanRate int64
	// OffsetRetention is how long committed offsets are kept after a group loses its last member (offsets.retention.minutes). By
	// default they are kept for ever. If the group never had members, or no member subscribes to the topic, the time counts from
	// the commit. Expiry is checked every ten minutes.
	OffsetRetention time.Duration
	// CleanMemory limits compaction's key map, in bytes (log.cleaner.dedupe.buffer.size). The default is 16 MiB. That is enough for about
	// 890,000 keys in a partition. With more, compaction makes several passes, each of which rewrites what is already compacted. Another
	// quarter of CleanMemory is used for offsets.
	CleanMemory int64
	// CloseTimeout limits each step of Engine.Close: queues, consumers, producers. The default is 30 s.
	CloseTimeout time.Duration
	// QuickClose makes Engine.Close sync the records but not their index files, if over 256 partitions were written. No record depends
	// on those files: after a power cut, Open rebuilds them. Such a Close raises the leader epoch, as a crash does.
	QuickClose bool
	// LockTimeout is how long Open waits for another engine to close the directory before it returns ErrLocked. By default Open
	// does not wait. A timeout lets a new process start while the old one shuts down. ReadOnly never waits. With Remote,
	// LockTimeout also limits how long Open waits as the standby of a live instance; see OpenContext.
	LockTimeout time.Duration
	// WallClock returns the time for timestamps, retention and due times. The default is time.Now. It is meant for tests that
	// step the clock. Timers still use package time, and a queue notices a step within a second.
	WallClock func() time.Time
	// Remote keeps a copy of the engine in an object store. If it is nil, there is no copy.
	Remote *Remote

	//lint:ignore U1000 staticcheck does not see that hidden.Of uses it
	optionsPart
}

type optionsPart = hidden.Part[optionsInside]

// optionsInside are the options that only the packages of this module can set.
type optionsInside struct {
	// FS holds the engine's files in place of the disk. The engine does not close it.
	FS vfs.FS

	// These are passed on to replica.Settings, which describes them.
	IsWriterKilled, Rewinds, OutlastsOutages bool
	ReportStandby                            func(error)
	// Resign is called when another instance takes over. Before a handover, the program then gets CloseTimeout to call Close.
	Resign func()

	// Hosting and Commit make the engine the cache of a queue on Kafka.
	Hosting *broker.Hosting
	// Commit runs the transactions of Delivery.Finish and Save. It produces the records, calls link with their results, and
	// commits them together with the vouchers. After an error, either nothing has happened, or none of this engine's later
	// changes will take effect.
	Commit func(records []Record, link func([]Result) error, vouchers func(*meta.Batch)) error
}

// Validate reports all invalid settings at once. The error matches ErrInvalidConfig.
func (o *Options) Validate() error {
	var errs []error
	if o.ReadOnly && o.AutoCreate != nil {
		errs = append(errs, fmt.Errorf("%w: ReadOnly and AutoCreate are both set", kafka.ErrInvalidConfig))
	}
	errs = append(errs, notNegative("SyncInterval", o.SyncInterval), notNegative("SyncBytes", o.SyncBytes),
		notNegative("CloseTimeout", o.CloseTimeout), notNegative("LockTimeout", o.LockTimeout),
		notNegative("CleanMemory", o.CleanMemory), notNegative("OffsetRetention", o.OffsetRetention))
	if o.CleanInterval != broker.NoCleaning {
		errs = append(errs, notNegative("CleanInterval", o.CleanInterval))
	}
	if o.AutoCreate != nil {
		errs = append(errs, o.AutoCreate.Validate())
	}
	if o.Remote != nil {
		errs = append(errs, o.Remote.validate())
	}
	if o.Remote != nil && o.ReadOnly {
		errs = append(errs, fmt.Errorf("%w: ReadOnly and Remote are both set", kafka.ErrInvalidConfig))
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
	// CleanupDelete removes records by age and size. It removes nothing unless Retention or RetentionBytes is set.
	CleanupDelete Cleanup = iota
	// CleanupCompact keeps the last value of every key. A record without a key is refused with ErrInvalidRecord. Compaction also
	// removes aborted transactions. It skips the segment that is being written, and keeps the tombstones after a damaged segment,
	// which may contain the values that they delete.
	CleanupCompact
	// CleanupCompactDelete does both.
	CleanupCompactDelete
)

// TopicConfig configures a topic. The zero value is valid.
//
// # When a segment ends
//
// By default, a new segment begins after 7 days, or at SegmentBytes. A topic that is created with a retention or with compaction
// begins new segments sooner. If you later change such a topic's retention, its segments adapt to the new value.
//
//   - With Retention, a segment ends after a quarter of Retention, but at least a minute, once it has 5 records. On Kafka, it ends
//     after Retention, but at least 15 minutes.
//   - With compaction, a segment ends after an hour, once it has 1000 records and half of the partition's bytes. On Kafka, it ends
//     after a day.
//
// The minimum of 5 records keeps a slow topic from getting a file for each record. In return, such a topic can keep a record for up
// to five times its Retention.
//
//   - Your own segment.ms in Config replaces these times.
//   - They do not apply to a topic with DeleteFinished, or with the jobs or dead letters of a queue.
//   - If you add a retention or compaction to an existing topic, its segments stay as large as before, and a warning says what to set.
//     If you then lower SegmentBytes, the large old segment is deleted once the later segments together have reached RetentionBytes.
//   - A Runnel server, and so streamtest.Kafka, uses an engine's times for all its clients.
//
// On Kafka, the client sets the topic's segment.bytes and segment.ms. If the cluster refuses, the client only logs that.
//
//   - The client updates both when you change the topic with Admin. But once a topic's Retention has been a week or more, the client
//     no longer adapts segment.ms, even if you shorten the retention again.
//   - Kafka does not know which topics belong to a queue, so opening a queue removes the segment.ms that the client has set. If the
//     workers may not read or alter the topic's settings, create the topic with a segment.ms of your own, such as 604800000 (7 days).
type TopicConfig struct {
	// Partitions is the number of partitions (num.partitions). The default is 1.
	Partitions int
	// SegmentBytes is the size at which a segment file is full (segment.bytes). It must be between 1 KiB and 2 GiB - 1, and a
	// cluster returns ErrInvalidConfig below 1 MiB. The default is 1 GiB. Since space is freed a segment at a time, the default
	// is smaller in these cases:
	//
	//   - With DeleteFinished it is 64 MiB, or a 32nd of the disk if the disk is smaller than 2 GiB, but at least 1 MiB.
	//   - With DeleteFinished and MaxBacklogBytes, it is at most half of MaxBacklogBytes, but at least 256 KiB.
	//   - In a topic that was created with RetentionBytes, it is at most a quarter of RetentionBytes, but at least 1 MiB and at
	//     least max.message.bytes.
	SegmentBytes int64
	// RetentionBytes is the partition size in bytes above which the oldest segments are deleted (retention.bytes). By default
	// there is no limit. Only whole segments are deleted, and never so many that the size falls below the limit. The logger gets
	// a warning if a segment is larger than the limit, as can happen when you add the limit to an existing topic.
	RetentionBytes int64
	// Retention is the age at which a segment is deleted (retention.ms). By default there is no limit; the minimum is 1 ms. A
	// topic that is created with a Retention also starts new segments sooner: see "When a segment ends" at TopicConfig.
	//
	// The age counts from the highest Record.Timestamp in the segment or from its last append, whichever is later. On Kafka only the
	// timestamp counts. For a timestamp that is missing or over an hour ahead, the file's modification time stands in. If the clock
	// is set back, earlier records stay longer. For a jump ahead, see Events.ClockJumped.
	Retention time.Duration
	// DeleteRetention is how long compaction keeps tombstones, counted from the pass that first sees them (delete.retention.ms).
	// By default they stay for 24 h, and then until each group with an offset in the partition has committed past them, but for at
	// most 30 days. With this setting, on Kafka and in Engine.Compact, they wait for no group. The logger of an engine gets a warning
	// for each group that misses one. To not keep them at all, set "0" in Config. The setting also applies to transaction markers
	// whose records are gone.
	DeleteRetention time.Duration
	// MaxCompactionLag is the age at which a record is compacted, however little of the log is new (max.compaction.lag.ms). By
	// default there is no limit. The setting bounds how long a value outlives its tombstone. It also caps segment.ms. The
	// compaction itself takes further time. For a timestamp in the far future, the segment's modification time counts. On a
	// cluster the limit applies only while the partition gets new records.
	MaxCompactionLag time.Duration
	// Cleanup says what is done with old records (cleanup.policy).
	Cleanup Cleanup
	// DeleteFinished removes the records that every queue of the topic has finished and every group has committed
	// (runnel.delete.finished). A group counts while it subscribes to the topic or has an offset in it. Open and dead
	// jobs stay, with their offsets. Without a queue or group, nothing is removed. Retention and compaction still apply,
	// and wait for no reader. On a compacted topic, even a key's last value is removed. A cluster's client that uses no keeper
	// returns ErrUnsupported.
	//
	// Full segments at the start of the log are deleted once all their records are finished. A later segment is rewritten, at
	// Options.CleanRate, once a third of its bytes can be removed. After a minute in which nothing is appended and the slowest
	// reader does not move, the same applies to the segment that is being written, and segments of up to 256 KiB are rewritten
	// even for one record. Readers skip the holes, and lag counts only the records that are left.
	//
	// With a million open or dead jobs, a partition may be checked only every 10 to 100 s. Nothing is removed at or after the
	// first record of an open transaction, or while a reader's state cannot be read or saved. If a repair of the metadata may
	// have lost a reader, it gives the setting the value "suspended", which acts as false. Open then warns until Admin.AlterTopic
	// changes the setting. EnsureTopic does not turn it on.
	DeleteFinished bool
	// Config holds further settings, by Kafka's names: segment.ms, segment.index.bytes, index.interval.bytes, max.message.bytes,
	// message.timestamp.type, min.compaction.lag.ms, min.cleanable.dirty.ratio, and the names of the fields above. Do not give a
	// setting both as a field and here. These decide when records are removed:
	//
	//   - segment.ms is the age at which a new segment is started; the default is 7 days. If you do not set it, a topic that is
	//     created with a Retention or compaction starts segments sooner; see "When a segment ends" at TopicConfig.
	//   - min.cleanable.dirty.ratio is the share of new bytes that starts a compaction; the default is 0.5.
	//   - min.compaction.lag.ms is the age below which a record is not compacted; the default is 0.
	Config map[string]string
	// MaxBacklogBytes makes a partition full while its backlog has that many bytes (runnel.max.backlog.bytes). By default there is no
	// limit; to remove one, unset it with Admin.AlterTopic. Producers of a full partition wait, or get a FullError; see
	// ProducerConfig.FailWhenFull.
	//
	// The backlog is the batches, as they are stored, that the slowest reader has not committed. The readers are the groups that
	// DeleteFinished counts, which include processors and forwarders. Without a reader, the backlog is the whole partition. Room comes back
	// with a commit. Automatic commits come in time for that. With ConsumerConfig.ManualCommit or a Kafka client as a reader, choose more
	// than the traffic between two commits.
	//
	// A group without an offset in the partition counts from the end at which it joined, if another group has an offset there. Otherwise
	// the records count from the position at which its members started. A Kafka client's fetches are matched to its group by the client id,
	// so give other readers another one. After a restart of the engine, such a group counts as having just joined. An offset before the
	// log start counts as none.
	//
	// The bound is soft. Below it, a record or a call of ProduceAll of any size is accepted. A transaction is checked only at its first
	// record in the topic. The bound deletes nothing: with DeleteFinished, a partition's files stay near three times the bound, or 1 MiB,
	// and otherwise the retention decides.
	//
	// A topic that is compacted or has a queue cannot have the setting (ErrInvalidConfig), and Kafka returns ErrUnsupported.
	MaxBacklogBytes int64
}

// Validate reports all invalid settings at once. The error matches ErrInvalidConfig or ErrInvalidPartitions.
func (c *TopicConfig) Validate() error {
	var errs []error
	if c.Partitions != 0 {
		errs = append(errs, broker.CheckPartitionCount(c.Partitions))
	}
	if c.Cleanup < CleanupDelete || c.Cleanup > CleanupCompactDelete {
		errs = append(errs, fmt.Errorf("%w: Cleanup is %d", kafka.ErrInvalidConfig, c.Cleanup))
	}
	errs = append(errs, notNegative("SegmentBytes", c.SegmentBytes), notNegative("RetentionBytes", c.RetentionBytes),
		notNegative("Retention", c.Retention), notNegative("DeleteRetention", c.DeleteRetention),
		notNegative("MaxCompactionLag", c.MaxCompactionLag), notNegative("MaxBacklogBytes", c.MaxBacklogBytes))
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

// fields returns the settings that are set through fields of their own, by Kafka's names.
func (c *TopicConfig) fields() map[string]string {
	m := map[string]string{}
	number := func(name string, n int64) {
		if n != 0 {
			m[name] = strconv.FormatInt(n, 10)
		}
	}
	// Round up, because 0 would mean unset.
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
	number("max.compaction.lag.ms", millis(c.MaxCompactionLag))
	number(broker.MaxBacklogBytes, c.MaxBacklogBytes)
	if c.DeleteFinished {
		m[broker.DeleteFinished] = "true"
	}
	switch c.Cleanup {
	case CleanupCompact:
		m["cleanup.policy"] = "compact"
	case CleanupCompactDelete:
		m["cleanup.policy"] = "compact,delete"
	}
	return m
}
