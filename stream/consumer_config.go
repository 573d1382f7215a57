package stream

import (
	"errors"
	"fmt"
	"time"

	"github.com/runnelmq/runnel/internal/kafka"
)

// Defaults of ConsumerConfig.
const (
	defaultCommitInterval = 5 * time.Second
	defaultMaxWait        = 500 * time.Millisecond
	defaultMaxBytes       = 50 << 20
	defaultPollInterval   = 5 * time.Minute
	defaultSessionTimeout = 45 * time.Second
	defaultMaxRecords     = 500    // max.poll.records
	maxRecords            = 10_000 // of one Poll
)

// Reset says where to begin in a partition without a committed offset, and where to go on when the position is not in
// the log (auto.offset.reset).
type Reset int8

const (
	// ResetLatest begins at the log end. Partitions that were made after the consumer, or another one of its group, had
	// subscribed to them, are read from their first record.
	ResetLatest Reset = iota
	// ResetEarliest begins at the log start.
	ResetEarliest
	// ResetNone returns ErrNoOffset, or ErrOffsetOutOfRange.
	ResetNone
)

// Isolation says which records a consumer sees (isolation.level).
type Isolation = kafka.Isolation

const (
	// ReadUncommitted shows every published record.
	ReadUncommitted = kafka.ReadUncommitted
	// ReadCommitted shows no record of a transaction that is aborted, and none behind the first one that is open (the
	// last stable offset). Not of an engine that is read only: ErrUnsupported.
	ReadCommitted = kafka.ReadCommitted
)

// Visibility says when a consumer sees a record.
type Visibility int8

const (
	// Published shows a record as soon as it is written.
	Published Visibility = iota
	// Durable shows a record when a power cut cannot take it any more.
	Durable
)

// ConsumerConfig configures a consumer. The zero value is good: no group, nothing assigned.
type ConsumerConfig struct {
	// Group is the consumer group, which keeps the offsets; "": none, nothing is committed (group.id).
	Group string
	// InstanceID makes the member static: a consumer with the same InstanceID that comes within SessionTimeout after this
	// one has closed, also in the next life of the engine, gets its partitions, and nobody else notices. While this one
	// is open, the other fences it: ErrFenced (group.instance.id, KIP-345).
	InstanceID string
	// Topics are subscribed to at once; a consumer with a Group, and without a Listener, joins it with that, and is
	// expected to poll.
	Topics []string
	// Reset says where to begin without a committed offset.
	Reset Reset
	// Isolation says which records are seen.
	Isolation Isolation
	// Visibility says when a record is seen.
	Visibility Visibility
	// Borrow hands out bytes of the log itself, the slice of Poll included: valid until the next poll or Close, of the
	// consumer or of the engine, or until the partition is given up or its position is set. A poll takes at most one
	// batch of each partition then.
	Borrow bool
	// ManualCommit turns automatic commits off (enable.auto.commit=false).
	ManualCommit bool
	// CommitInterval is the time between automatic commits, looked at by polls; 0: 5 s (auto.commit.interval.ms).
	CommitInterval time.Duration
	// MaxPollInterval is the time from one poll to the next after which a member is out of its group: the next poll is a
	// PollTimeoutError, and the one after it joins again. A record that Records has yielded counts as a poll, of which
	// the group may hear an eighth of the interval later. A listener, and OnConsume, have the interval too. It is also
	// how long a rebalance waits for the member. A static member keeps its place for SessionTimeout then. 0: 5 minutes
	// (max.poll.interval.ms).
	MaxPollInterval time.Duration
	// SessionTimeout is how long a static member that has closed keeps its place; 0: 45 s (session.timeout.ms). Members
	// need no heartbeats.
	SessionTimeout time.Duration
	// MaxWait is how long a poll waits for a record; 0: 500 ms (fetch.max.wait.ms); negative: not at all, which is for
	// Poll and PollInto: loops wait as if it were 0.
	MaxWait time.Duration
	// MinBytes is how many bytes of the log a poll waits for, as long as MaxWait allows; 0: one record (fetch.min.bytes).
	MinBytes int
	// MaxBytes bounds the bytes of keys and values that a poll returns, but for its first record; 0: 50 MiB
	// (fetch.max.bytes).
	MaxBytes int
	// Assignors are the ways to share partitions that the consumer knows, in the order of preference; none:
	// CooperativeStickyAssignor (partition.assignment.strategy). A group uses one that all members know. Unless all are
	// cooperative, the consumer gives up everything before each rebalance. To bring a group from one to the other, close
	// and open its members one by one with both, and then with the other alone.
	Assignors []Assignor
	// Listener hears of partitions that come and go; nil: nobody does. With it, the consumer joins its group at the first
	// poll, else when it subscribes, if it need not wait for others.
	Listener RebalanceListener
	// Interceptors see records and commits on their way, in this order (interceptor.classes).
	Interceptors []ConsumerInterceptor
}

// Validate reports all faults at once; they match ErrInvalidConfig.
func (c *ConsumerConfig) Validate() error {
	var errs []error
	if c.InstanceID != "" && c.Group == "" {
		errs = append(errs, fmt.Errorf("%w: InstanceID without a Group", kafka.ErrInvalidConfig))
	}
	names := map[string]bool{}
	for i, a := range c.Assignors {
		if a == nil || a.Name() == "" || names[a.Name()] {
			errs = append(errs, fmt.Errorf("%w: Assignors[%d] is nil, or its name is empty or a duplicate", kafka.ErrInvalidConfig, i))
			continue
		}
		names[a.Name()] = true
	}
	if c.Reset < ResetLatest || c.Reset > ResetNone {
		errs = append(errs, fmt.Errorf("%w: Reset is %d", kafka.ErrInvalidConfig, c.Reset))
	}
	if c.Isolation != ReadUncommitted && c.Isolation != ReadCommitted {
		errs = append(errs, fmt.Errorf("%w: Isolation is %d", kafka.ErrInvalidConfig, c.Isolation))
	}
	if c.Visibility != Published && c.Visibility != Durable {
		errs = append(errs, fmt.Errorf("%w: Visibility is %d", kafka.ErrInvalidConfig, c.Visibility))
	}
	errs = append(errs,
		notNegative("CommitInterval", c.CommitInterval), notNegative("MaxPollInterval", c.MaxPollInterval),
		notNegative("SessionTimeout", c.SessionTimeout), notNegative("MinBytes", c.MinBytes),
		notNegative("MaxBytes", c.MaxBytes))
	return errors.Join(errs...)
}
