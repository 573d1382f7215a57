package stream

import (
	"cmp"
	"errors"
	"fmt"
	"time"

	"github.com/runnelmq/runnel/internal/client"
	"github.com/runnelmq/runnel/internal/kafka"
)

// Reset selects where to start in a partition that has no committed offset, and where to continue when the position is out of
// range (auto.offset.reset). On an engine, a consumer has missed nothing if only offsets that it would not have received are gone, such as
// a transaction's marker. It then continues at the log start, whatever its Reset.
type Reset int8

const (
	// ResetDefault starts a group at the oldest record, and logs a warning if that is over an hour old. A consumer without a group
	// starts as with ResetLatest. If the record at the position has been removed, the consumer continues at the oldest remaining
	// record. A position past the log end goes to the end.
	ResetDefault Reset = iota
	// ResetEarliest starts at the log start, also without a group. Any position out of range goes to the log start.
	ResetEarliest
	// ResetNone makes the poll return an error: ErrNoOffset if there is no committed offset, and ErrOffsetOutOfRange if the log
	// does not have the position.
	//
	// There is one exception on an engine: a partition that is created after the consumer has subscribed is read from its first
	// record. A cluster returns ErrNoOffset for such a partition too.
	ResetNone
	// ResetNearest starts as ResetLatest does. If the record at the position has been removed, the consumer continues at the
	// oldest remaining record. Kafka has no such policy.
	ResetNearest
	// ResetLatest starts at the log end as it was when NewConsumer, Subscribe or Assign was called. There are two exceptions:
	//
	//   - If a member gets a partition more than MaxPollInterval after it joined, it starts at the end that the log has then.
	//   - A new partition is read from its first record. A partition is new if it was created after this consumer or its group
	//     subscribed to the topic, or was added after the oldest of the group's offsets in the topic was committed. An engine
	//     remembers a group's last subscription while the group is down. A cluster does not.
	//
	// The last subscription covers the topics of all members in the group's last run. A member that starts over 5 minutes after the
	// others counts as newly subscribed. If the subscription or the partition's age is unknown, as for an imported topic, the partition
	// is read from its end, with a warning and a count in Metrics.SkippedRecords. With ManualCommit, commit in a new topic once you have
	// polled its last record. If the group commits only in other topics, or has no offsets at all, its next run can start at that topic's
	// end.
	//
	// If the record at the position has been removed, the consumer jumps to the log end, past the records that are left. See
	// Events.RecordsSkipped.
	ResetLatest
)

// startsAtEnd reports whether a partition without a committed offset is read from its end. setDefaults has run, so ResetDefault is
// that of a group.
func (r Reset) startsAtEnd() bool { return r == ResetLatest || r == ResetNearest }

// Isolation selects which records a consumer sees (isolation.level).
type Isolation int8

// The number 1 is not a level, so that a number that was meant as Kafka's read_committed is refused, and never shows aborted records.
const (
	// ReadCommitted hides records of aborted transactions and stops at the first open transaction (the last stable offset).
	ReadCommitted Isolation = 0
	// ReadUncommitted also shows the records of open and aborted transactions.
	ReadUncommitted Isolation = 2
)

// Visibility selects when a consumer sees a record.
type Visibility int8

const (
	// HighWatermark shows a record whose producer waits for a sync (AcksSynced) once that sync has ended. It shows any other record as
	// soon as those before it are visible. It does not wait for a remote copy. A read-only engine cannot know a record's Acks, so it shows
	// every record that is written.
	HighWatermark Visibility = iota
	// Durable shows a record once it would survive a power cut, whatever its producer waits for.
	Durable
	// Published shows a record as soon as it is written, even while its producer waits for the sync. On a cluster it means HighWatermark.
	Published
)

// ConsumerConfig configures a consumer. The zero value is valid: no group and no assignment.
type ConsumerConfig struct {
	// Group is the consumer group that stores the offsets (group.id). If it is empty, nothing is committed.
	Group string
	// InstanceID makes the member static (group.instance.id, KIP-345). A consumer that joins with the same InstanceID
	// within SessionTimeout after this one closes gets its partitions without a rebalance, even across an engine restart.
	// If this consumer is still open, it is fenced and gets ErrFenced.
	InstanceID string
	// Topics is the initial subscription. A consumer with a Group and no Listener joins the group immediately and must
	// then poll.
	Topics []string
	// Reset selects where to start without a committed offset. By default a group starts at the oldest record, and a
	// consumer without a group at the end.
	Reset Reset
	// Isolation selects which records are visible. The default is ReadCommitted.
	Isolation Isolation
	// Visibility selects when a record becomes visible. The default is HighWatermark.
	Visibility Visibility
	// Borrow returns records that alias the log's memory instead of copies. They, and the slice that Poll returns, are
	// valid until the next poll, until the consumer or the engine closes, or until the partition is unassigned or its
	// position is set. They also become invalid when the engine reopens a failed partition, and when another program
	// truncates the file. Touching an invalid record can crash the process, so prefer Reuse. With Borrow, a poll reads at
	// most one batch from each partition, and may skip checksums that were verified since Open.
	Borrow bool
	// Reuse copies records into memory that the consumer uses again, which saves work for the garbage collector. They, and the
	// slice that Poll returns, are valid until the next poll. Later they may show other records' bytes, but touching them cannot
	// crash the process. It cannot be combined with Borrow.
	Reuse bool
	// ManualCommit turns automatic commits off (enable.auto.commit=false). The position at which the group starts is then not
	// committed either, so in a partition without a commit, each run starts where Reset says.
	ManualCommit bool
	// CommitInterval is the time between automatic commits (auto.commit.interval.ms). They happen when a poll begins,
	// while it waits, and between two records of Records. The default is 5 s. In a topic with MaxBacklogBytes, the consumer also
	// commits once the records that it has finished in a partition reach a quarter of that bound. In an engine, the poll does not
	// wait for the disk: a later poll calls OnCommit, or returns the commit's error. Commit, Committed and Close wait for that commit.
	CommitInterval time.Duration
	// MaxPollInterval is the longest time between polls before a member is removed from its group (max.poll.interval.ms).
	// The default is 5 minutes. After removal the next poll returns a PollTimeoutError, and the poll after that rejoins.
	// A static member keeps its partitions for SessionTimeout. Events.PollTimeout and Admin.Explain report the removal.
	//
	// Each record that Records yields counts as a poll. The consumer notices such a poll up to an eighth of the interval late, so
	// a removal can be late by as much. The interval also limits a listener call, an OnConsume call, and a call of an
	// application's Assignor.
	MaxPollInterval time.Duration
	// SessionTimeout is how long a static member keeps its partitions after its Close, or after a restart of the engine
	// (session.timeout.ms). The default is 45 s. Members need no heartbeats.
	SessionTimeout time.Duration
	// MaxWait is how long a poll waits for a record (fetch.max.wait.ms). The default is 500 ms. If it is negative, Poll
	// and PollInto do not wait, and Records, Batches and Process use the default. Once a whole MaxWait has passed
	// without records, those three stop polling and sleep until there is work.
	MaxWait time.Duration
	// MinBytes is how many bytes of log a poll waits for, up to MaxWait (fetch.min.bytes). The default is one record.
	MinBytes int
	// MaxBytes limits the bytes of keys, values and headers that a poll returns, or that a loop fetches at a time
	// (fetch.max.bytes). Each header counts as 40 bytes more than its size, for the memory that it takes. The first record is
	// returned whatever its size. The default is 50 MiB.
	MaxBytes int
	// Assignors lists the supported assignment strategies in order of preference (partition.assignment.strategy). The
	// default is CooperativeStickyAssignor. A group uses one that all members support. Unless all in the list are
	// cooperative, a consumer with a Listener revokes all partitions when its assignment changes. To change a group's
	// assignor, restart its members one by one with both assignors, then again with only the new one.
	Assignors []Assignor
	// Listener, if not nil, is notified of assignment changes. With a listener the consumer joins its group at the first
	// poll. Without one it joins when it subscribes.
	Listener RebalanceListener
	// Interceptors are called in this order with records and commits (interceptor.classes).
	Interceptors []ConsumerInterceptor
}

func (c *ConsumerConfig) setDefaults() {
	if c.Reset == ResetDefault && c.Group == "" {
		c.Reset = ResetNearest
	}
	c.CommitInterval = cmp.Or(c.CommitInterval, client.DefaultCommitInterval)
	c.MaxWait = cmp.Or(c.MaxWait, client.DefaultMaxWait)
	c.MaxBytes = cmp.Or(c.MaxBytes, client.DefaultMaxBytes)
	c.MaxPollInterval = cmp.Or(c.MaxPollInterval, client.DefaultMaxPollInterval)
	c.SessionTimeout = cmp.Or(c.SessionTimeout, client.DefaultSessionTimeout)
}

// Validate reports all invalid settings at once. The error matches ErrInvalidConfig.
func (c *ConsumerConfig) Validate() error {
	var errs []error
	if c.InstanceID != "" && c.Group == "" {
		errs = append(errs, fmt.Errorf("%w: InstanceID without a Group", kafka.ErrInvalidConfig))
	}
	if c.Borrow && c.Reuse {
		errs = append(errs, fmt.Errorf("%w: Borrow and Reuse are both set", kafka.ErrInvalidConfig))
	}
	names := map[string]bool{}
	for i, a := range c.Assignors {
		if a == nil || a.Name() == "" || names[a.Name()] {
			errs = append(errs, fmt.Errorf("%w: Assignors[%d] is nil, or its name is empty or a duplicate",
				kafka.ErrInvalidConfig, i))
			continue
		}
		names[a.Name()] = true
	}
	if c.Reset < ResetDefault || c.Reset > ResetLatest {
		errs = append(errs, fmt.Errorf("%w: Reset is %d", kafka.ErrInvalidConfig, c.Reset))
	}
	if c.Isolation != ReadUncommitted && c.Isolation != ReadCommitted {
		errs = append(errs, fmt.Errorf("%w: Isolation is %d", kafka.ErrInvalidConfig, c.Isolation))
	}
	if c.Visibility < HighWatermark || c.Visibility > Published {
		errs = append(errs, fmt.Errorf("%w: Visibility is %d", kafka.ErrInvalidConfig, c.Visibility))
	}
	errs = append(errs,
		notNegative("CommitInterval", c.CommitInterval), notNegative("MaxPollInterval", c.MaxPollInterval),
		notNegative("SessionTimeout", c.SessionTimeout), notNegative("MinBytes", c.MinBytes),
		notNegative("MaxBytes", c.MaxBytes))
	return errors.Join(errs...)
}
