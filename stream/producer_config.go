package stream

import (
	"cmp"
	"errors"
	"fmt"
	"math"
	"time"

	"github.com/runnelmq/runnel/internal/base/hidden"
	"github.com/runnelmq/runnel/txn"

	"github.com/runnelmq/runnel/internal/client"
	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/storage/batch"
)

// Compression is the codec for batches (compression.type). The codec limits a producer's throughput: snappy and lz4 are
// the fastest, zstd compresses better at about half their speed, and gzip is slow. As in Kafka, only zstd and gzip shrink
// text without repeats, such as hex or base64.
type Compression int8

const (
	// CompressionNone leaves records as they are. It is the default.
	CompressionNone   = Compression(batch.None)
	CompressionGzip   = Compression(batch.Gzip)
	CompressionSnappy = Compression(batch.Snappy)
	CompressionLZ4    = Compression(batch.LZ4)
	CompressionZstd   = Compression(batch.Zstd)
)

// ProducerConfig configures a producer. The zero value is valid.
type ProducerConfig struct {
	// Name identifies a producer across restarts: see Record.Sequence and Producer.LastSequence. A new producer with the same name fences
	// this one (ErrFenced). On a cluster, only ReadCommitted consumers are sure to see each of its records once.
	Name string
	// TransactionalID makes the producer transactional: it produces only in transactions, see Producer.Begin
	// (transactional.id). A new producer with the same id, even after a restart, fences this one (ErrFenced) and aborts
	// its open transaction. An id expires after 7 days without use. It cannot be combined with Name.
	TransactionalID string
	// Acks applies to records that do not set their own (acks). The default is AcksSynced. For a transactional producer
	// it is AcksWritten, because the commit makes all records durable.
	Acks Acks
	// Partitioner chooses the partition of each record (partitioner.class). The default is KeyPartitioner. Record.Partition
	// counts only with ManualPartitioner.
	Partitioner Partitioner
	// Linger is how long a batch of Produce waits for more records (linger.ms). With 0 it is sent as soon as a goroutine
	// is free: within microseconds, or up to 2 ms while batches keep filling up. A record of ProduceSync or ProduceAll does not linger: it
	// is sent at once, together with the records that are already in its batch.
	Linger time.Duration
	// MaxBlock is how long a call waits for buffer memory (max.block.ms). The default is 60 s. If it is negative, calls do not
	// wait.
	MaxBlock time.Duration
	// DeliveryTimeout limits the time from Produce or ProduceAll to a record's outcome (delivery.timeout.ms). The default is
	// Linger + 120 s, and it must exceed Linger. If you set it, or use Remote.Sync, it also limits how long ProduceSync waits for
	// the sync. Otherwise only ctx limits that wait.
	DeliveryTimeout time.Duration
	// Retries is how often a batch is retried after a storage error that wrote nothing (retries). With 0 it is never retried, and
	// with a negative value it is retried until DeliveryTimeout. The backoff grows from 0.1 s to 1 s (retry.backoff.ms).
	//
	// Retries are off by default: a caller in the same process can get the error at once, while a retry holds its memory
	// and delays later records. Two cases are never retried: a ProduceSync that finds nothing buffered, and the first
	// record of a named producer that finds its partition offline.
	Retries int
	// TransactionTimeout is how long a transaction may stay open after its first record or offsets (transaction.timeout.ms). The
	// transaction is then aborted, and Commit returns ErrTxnAborted. The default is 1 minute, and the maximum 15 minutes.
	TransactionTimeout time.Duration
	// BatchSize is the size in bytes at which a batch is full, before compression (batch.size). The default is 16 KiB, or 1 MB
	// on a cluster. With 1, every record is a batch of its own.
	BatchSize int
	// MaxInFlight is how many appended batches per partition may be waiting for a sync (max.in.flight.requests.per.connection).
	// The default is 5, or 1000 with Remote.Sync. With a value above 1, consecutive full batches of at least 8 KiB count as one,
	// because one sync covers them. A ProduceSync that finds nothing buffered does not count. On a cluster, see
	// cluster.Options.MaxRequestsInFlight.
	MaxInFlight int
	// MaxMessageBytes is the maximum size in bytes of a record in a batch of its own, before compression (max.request.size). The
	// default is 1 MiB + 12. The topic's max.message.bytes applies too.
	MaxMessageBytes int
	// BufferMemory limits the buffered bytes (buffer.memory). The default is 32 MiB, and it must be at least BatchSize. Each
	// batch counts as BatchSize until it is appended. A larger record counts as its buffer, which is at most twice its size. If the
	// producer writes to over 32 partitions, and a batch for each would take over half of the memory, batches begin smaller.
	BufferMemory int64
	// Compression is the codec for batches. CompressionLevel is its level (compression.gzip.level, compression.lz4.level,
	// compression.zstd.level), and 0 selects the codec's default. A batch that does not shrink is stored uncompressed.
	Compression      Compression
	CompressionLevel int
	// Interceptors are called in order for each record (interceptor.classes).
	Interceptors []ProducerInterceptor
	// FailWhenFull makes a record fail at once with a FullError while its topic or queue is full; see TopicConfig.MaxBacklogBytes,
	// QueueConfig.MaxOpenJobs, MaxOpenJobsPerKey and MaxWait. By default the call waits for room until its context ends, and calls that
	// wait get room in the order of their arrival. A produce callback never waits.
	FailWhenFull bool

	//lint:ignore U1000 staticcheck does not see that hidden.Of uses it
	producerPart
}

type producerPart = hidden.Part[producerInside]

// producerInside has the settings that only runnel perf needs.
type producerInside struct {
	// SendsAcks makes a cluster's producer ask the brokers for Acks, as Kafka's producer does, in place of acks=all. Records can then be
	// lost or repeated when a leader changes. It has no effect with a Name or a TransactionalID.
	SendsAcks bool
}

// Defaults of ProducerConfig that apply only to an engine. The defaults that a cluster shares are in internal/client.
const (
	defaultBatchSize   = 16 << 10
	defaultMaxInFlight = 5
	// An upload takes hundreds of times as long as a sync.
	defaultRemoteMaxInFlight = 1000
)

// withDefaults returns the configuration with defaults filled in.
func (c ProducerConfig) withDefaults() ProducerConfig {
	if c.Acks == AcksDefault {
		c.Acks = AcksSynced
		if c.TransactionalID != "" {
			c.Acks = AcksWritten
		}
	}
	if c.Partitioner == nil {
		c.Partitioner = KeyPartitioner()
	}
	c.MaxMessageBytes = cmp.Or(c.MaxMessageBytes, client.DefaultMaxMessageBytes)
	c.BatchSize = min(cmp.Or(c.BatchSize, defaultBatchSize), c.MaxMessageBytes) // no batch is larger
	c.BufferMemory = client.BufferMemory(c.BufferMemory, c.BatchSize)
	c.MaxBlock = cmp.Or(c.MaxBlock, client.DefaultMaxBlock)
	c.DeliveryTimeout = client.DeliveryTimeout(c.DeliveryTimeout, c.Linger)
	c.MaxInFlight = cmp.Or(c.MaxInFlight, defaultMaxInFlight)
	return c
}

// Validate reports all invalid settings at once. The error matches ErrInvalidConfig.
func (c *ProducerConfig) Validate() error {
	errs := []error{
		notNegative("Linger", c.Linger), notNegative("DeliveryTimeout", c.DeliveryTimeout),
		notNegative("BatchSize", c.BatchSize), notNegative("MaxInFlight", c.MaxInFlight),
		notNegative("MaxMessageBytes", c.MaxMessageBytes),
		notNegative("BufferMemory", c.BufferMemory),
	}
	wrong := func(bad bool, format string, args ...any) {
		if bad {
			errs = append(errs, fmt.Errorf("%w: "+format, append([]any{kafka.ErrInvalidConfig}, args...)...))
		}
	}
	wrong(c.Name != "" && c.TransactionalID != "", "Name and TransactionalID are both set")
	wrong(c.TransactionalID == "" && c.TransactionTimeout != 0, "TransactionTimeout without a TransactionalID")
	wrong(c.TransactionTimeout < 0 || c.TransactionTimeout > txn.MaxTimeout,
		"TransactionTimeout, %v, is not between 0 and %v", c.TransactionTimeout, txn.MaxTimeout)
	full := c.withDefaults()
	wrong(c.Acks < AcksDefault || c.Acks > AcksSynced, "Acks is %v", c.Acks)
	wrong(c.Compression < CompressionNone || c.Compression > CompressionZstd, "Compression is %d", c.Compression)
	wrong(c.BatchSize > math.MaxInt32 || c.MaxMessageBytes > math.MaxInt32, "BatchSize or MaxMessageBytes is above 2 GiB - 1")
	wrong(full.BufferMemory < int64(full.BatchSize), "BufferMemory, %d, is less than BatchSize, %d",
		full.BufferMemory, full.BatchSize)
	wrong(c.DeliveryTimeout != 0 && c.DeliveryTimeout <= c.Linger, "DeliveryTimeout, %v, is not more than Linger, %v",
		full.DeliveryTimeout, full.Linger)
	for _, i := range c.Interceptors {
		wrong(i == nil, "an interceptor is nil")
	}
	return errors.Join(errs...)
}
