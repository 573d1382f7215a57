package client

import (
	"cmp"
	"time"

	"github.com/runnelmq/runnel/internal/kafka"
)

// Defaults of stream.ProducerConfig. BatchSize has none here: a request over the network needs larger batches than an
// append to a local file.
const (
	DefaultMaxMessageBytes = 1<<20 + 12 // what a topic accepts by default
	DefaultMaxBlock        = time.Minute
	defaultDeliveryTimeout = 2 * time.Minute
	defaultBufferMemory    = 32 << 20
)

// OwnTransactionTimeout is the TransactionTimeout of Runnel's own producers. It can be short, because they wait for no code of
// the application while a transaction is open. If such a producer dies in a transaction, all jobs after the transaction's first
// record are delayed for this long.
const OwnTransactionTimeout = 10 * time.Second

// Defaults of stream.ConsumerConfig.
const (
	DefaultCommitInterval  = 5 * time.Second
	DefaultMaxWait         = 500 * time.Millisecond
	DefaultMaxBytes        = 50 << 20
	DefaultMaxPollInterval = 5 * time.Minute
	DefaultSessionTimeout  = 45 * time.Second
)

// Defaults of stream.QueueConfig.
const (
	defaultWorkers      = 1
	defaultMaxAttempts  = 10
	defaultLease        = 30 * time.Second
	DefaultMaxRunTime   = time.Hour
	defaultDrainTimeout = 30 * time.Second
)

// QueueFields points to the fields of a stream.QueueConfig that have a default. This package cannot import that type.
type QueueFields struct {
	Workers, MaxAttempts            *int
	Lease, MaxRunTime, DrainTimeout *time.Duration
}

// SetDefaults gives each field that is 0 its default.
func (f QueueFields) SetDefaults() {
	*f.Workers = cmp.Or(*f.Workers, defaultWorkers)
	*f.MaxAttempts = cmp.Or(*f.MaxAttempts, defaultMaxAttempts)
	*f.Lease = cmp.Or(*f.Lease, defaultLease)
	*f.MaxRunTime = cmp.Or(*f.MaxRunTime, DefaultMaxRunTime)
	*f.DrainTimeout = cmp.Or(*f.DrainTimeout, defaultDrainTimeout)
}

// DeliveryTimeout returns the ProducerConfig.DeliveryTimeout in effect. The default leaves room for the linger.
func DeliveryTimeout(configured, linger time.Duration) time.Duration {
	return cmp.Or(configured, kafka.SaturatingAdd(linger, defaultDeliveryTimeout))
}

// BufferMemory returns the ProducerConfig.BufferMemory in effect, in bytes. The default holds at least one batch.
func BufferMemory(configured int64, batchSize int) int64 {
	return cmp.Or(configured, max(defaultBufferMemory, int64(batchSize)))
}

// PollLimit returns how many records a poll or a Receive returns at most if its caller asks for n (max.poll.records).
func PollLimit(n int) int {
	const byDefault, limit = 500, 10_000
	if n < 1 {
		return byDefault
	}
	return min(n, limit)
}
