package stream

import (
	"cmp"
	"errors"
	"fmt"
	"math"
	"slices"
	"time"

	"github.com/runnelmq/runnel/internal/client"
	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/meta"
)

// QueueConfig configures a Queue. Group and Topics are required.
//
// MaxAttempts, Lease and DeadLetter belong to the queue's name: they are stored with it, and those of the last NewQueue
// apply to all Queue values of that name. The other settings belong to one Queue value.
type QueueConfig struct {
	// Group is the queue's name, of at most 255 bytes (group.id). A name is either a consumer group or a queue.
	Group string
	// Topics are read from their log start, partitions added later too. The queue waits for a topic that is missing.
	Topics []string
	// Workers is how many handlers one call of Run runs at a time, at most 100000; 0: 1.
	Workers int
	// MaxAttempts is the number of deliveries after which a failing record is dead (share.delivery.count.limit);
	// 0: 10, negative: no limit.
	//
	// A crash of the process uses an attempt of each record in work. After two crashes in a row a record is delivered
	// alone, and only a crash then can make it dead. So a record whose last attempt ends in any other crash gets one
	// more, alone: another record may have been the cause.
	MaxAttempts int
	// Backoff returns the delay after a failed attempt, the first of which is 1. nil: 1 s, tripling up to 1 h, ± 20 %.
	// It is called concurrently. Steps of the wall clock do not affect a delay while the engine runs. After a restart
	// the wall clock says how much of it is left, which is at most all of it. Like leases, delays stand still where Go's
	// monotonic clock does, as on a suspended Linux host. A negative result means 0; after a panic the default applies.
	Backoff func(attempt int) time.Duration
	// DeadLetter is a topic that gets a copy of each dead record (errors.deadletterqueue.topic.name); "": none. The
	// copy has the key, value and headers, and the headers __dlq.errors.topic, .partition, .offset, .group,
	// .delivery.count and .message. A record is dead once its copy is durable; a crash can repeat the copy. A copy that
	// fails is tried again, and the record counts as waiting meanwhile. It must not be among the Topics of any open
	// Queue value of this name.
	DeadLetter string
	// Lease is how long a delivery of Receive stays with its caller (share.record.lock.duration.ms); 0: 30 s. Then the
	// attempt has failed, and the record is available at once.
	Lease time.Duration
	// MaxRunTime is how long a handler of Run may take; 0: 1 h. Then its context ends, and the record is released with
	// the backoff. The handler occupies its worker until it returns.
	MaxRunTime time.Duration
	// DrainTimeout is how long running handlers keep their context when Run is stopping; 0: 30 s.
	DrainTimeout time.Duration
	// Interceptors are called in order, from many goroutines at once. OnConsume gets the records of each delivery
	// first. OnCommit is called for each record whose accept is durable, with the offset after it; earlier records may
	// still be open. See also HandlerInterceptor.
	Interceptors []ConsumerInterceptor
}

const maxQueueWorkers = 100_000

// Validate reports all invalid settings at once. The error matches ErrInvalidConfig, and for a bad name also
// ErrInvalidGroup or ErrInvalidTopic.
func (c *QueueConfig) Validate() error {
	errs := []error{
		notNegative("Workers", c.Workers), notNegative("Lease", c.Lease), notNegative("MaxRunTime", c.MaxRunTime),
		notNegative("DrainTimeout", c.DrainTimeout),
	}
	invalid := func(format string, args ...any) {
		errs = append(errs, fmt.Errorf("%w: %w", kafka.ErrInvalidConfig, fmt.Errorf(format, args...)))
	}
	if n := len(c.Group); n == 0 || n > meta.MaxQueueName {
		invalid("%w: Group has %d bytes, and needs 1 to %d", kafka.ErrInvalidGroup, n, meta.MaxQueueName)
	}
	if len(c.Topics) == 0 {
		invalid("Topics is empty")
	}
	for _, t := range c.Topics {
		if err := kafka.CheckTopicName(t); err != nil {
			invalid("Topics: %w", err)
		}
	}
	if c.DeadLetter != "" {
		if err := kafka.CheckTopicName(c.DeadLetter); err != nil {
			invalid("DeadLetter: %w", err)
		} else if slices.Contains(c.Topics, c.DeadLetter) {
			invalid("DeadLetter %q is one of Topics", c.DeadLetter)
		}
	}
	if c.Workers > maxQueueWorkers {
		invalid("Workers is %d, the limit is %d", c.Workers, maxQueueWorkers)
	}
	if slices.Contains(c.Interceptors, nil) {
		invalid("Interceptors holds nil")
	}
	return errors.Join(errs...)
}

func (c *QueueConfig) setDefaults() {
	c.Workers = cmp.Or(c.Workers, client.DefaultWorkers)
	c.MaxAttempts = cmp.Or(c.MaxAttempts, client.DefaultMaxAttempts)
	c.MaxAttempts = min(max(c.MaxAttempts, -1), math.MaxInt32) // it is stored as an int32
	c.Lease = cmp.Or(c.Lease, client.DefaultLease)
	c.MaxRunTime = cmp.Or(c.MaxRunTime, client.DefaultMaxRunTime)
	c.DrainTimeout = cmp.Or(c.DrainTimeout, client.DefaultDrainTimeout)
	c.Interceptors = slices.Clone(c.Interceptors)
}
