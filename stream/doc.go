// Package stream is a durable queue and stream inside one Go process: Kafka's model as a library and a directory, with no server.
//
//	package main
//
//	import (
//		"context"
//		"fmt"
//		"log"
//
//		"github.com/runnelmq/runnel/stream"
//	)
//
//	func main() {
//		ctx := context.Background()
//		eng, err := stream.Open("data", nil) // a directory, and no server
//		check(err)
//		defer eng.Close()
//		_, err = eng.Admin().EnsureTopic(ctx, "orders", stream.TopicConfig{})
//		check(err)
//
//		producer, err := eng.NewProducer(ctx, stream.ProducerConfig{})
//		check(err)
//		_, err = producer.ProduceSync(ctx, &stream.Record{Topic: "orders", Value: []byte("2 apples")})
//		check(err) // the record now survives a power cut
//
//		billing := stream.ConsumerConfig{Group: "billing", Topics: []string{"orders"}}
//		consumer, err := eng.NewConsumer(ctx, billing)
//		check(err)
//		records, err := consumer.Poll(ctx, 100)
//		check(err)
//		for _, record := range records {
//			fmt.Printf("order %d: %s\n", record.Offset, record.Value)
//		}
//		check(consumer.Commit(ctx)) // the next run continues after these records
//	}
//
//	func check(err error) {
//		if err != nil {
//			log.Fatal(err)
//		}
//	}
//
// # The names that matter
//
// These fifteen are enough to begin with. Most other names of the package are options, errors, metrics and tools for operators.
//
//   - [Open] opens a directory, and returns an [Engine]. [OpenMemory] returns an engine that stores nothing.
//   - [Client] is the part of an engine that a Kafka cluster offers too. Code that takes a Client runs on both.
//   - [Admin] creates topics, each with a [TopicConfig], and inspects groups.
//   - A [Record] is a key, a value, headers and a timestamp, at an offset in one partition of a topic.
//   - A [Producer] appends records to topics. The zero [ProducerConfig] waits until each record survives a power cut.
//   - A [Consumer] reads records in order. Its [ConsumerConfig] names the topics, and the group that remembers the position.
//   - A [Queue] hands each record to one free worker as a [Delivery], and retries it if the worker fails.
//   - A [Txn] writes several records atomically. [Engine.Process] uses transactions to read, transform and write exactly once.
//
// # The packages around it
//
//   - Typed jobs with results, and workflows: [github.com/runnelmq/runnel/stream/job].
//   - Tables, windows and timers: [github.com/runnelmq/runnel/stream/state].
//   - Tests with virtual time, faults and crashes: [github.com/runnelmq/runnel/stream/streamtest].
//   - Recurring jobs: [github.com/runnelmq/runnel/stream/cron].
//   - Jobs that commit with a SQL transaction: [github.com/runnelmq/runnel/stream/outbox].
//   - Serving Kafka clients: [github.com/runnelmq/runnel/stream/wire].
//   - The same program on Apache Kafka: [github.com/runnelmq/runnel/stream/cluster].
//   - Letting the runnel command look into a running program: [github.com/runnelmq/runnel/stream/inspect].
//
// # The manual
//
// [The manual] has a page for each task. Start with [the concepts] if Kafka's terms are new to you. Then read about [producing],
// [consuming], [transactions] and [retention] for streams, or follow [the tutorial] for jobs. Before you deploy, read about [backups] and
// [the remote copy]. The rest of this page sums up the rules that hold across the package.
//
// # Durability
//
// [Acks] says when a producer reports a record as stored. With AcksSynced, the default, it does so after an fdatasync,
// so the record survives a power cut. With AcksWritten it does so once the record is in the page cache. The record then
// survives a crash or kill -9 of the process, and a background sync starts after Options.SyncInterval, by default a
// second. AcksNone guarantees nothing.
//
// # Producing
//
// ProduceSync sends one record and waits. It appends on the caller's goroutine, and concurrent callers share a sync.
// Produce copies the record into a batch and returns; a callback receives the outcome, or else Flush or Close returns a
// failure. ProduceAll sends a slice and waits once. A producer is meant to be shared: any number of goroutines may call all three.
//
// The key chooses a record's partition. Record.Partition is ignored unless the producer has [ManualPartitioner].
//
// [ProducerConfig] controls the batches. A batch is sent when it has reached BatchSize, when its first record has
// waited for Linger, or when a caller waits for one of its records. With Linger 0 it is sent as soon as a goroutine is
// free. Larger batches cost less per record and compress better. When BufferMemory is used up, Produce blocks for up to
// MaxBlock. Flush waits for the outcome of all earlier records, and Close flushes.
//
// An error means that the record is not in the log, unless it matches ErrOutcomeUnknown. Nothing is retried unless
// Retries is set. Give the producer a Name and its records a Sequence to make resending safe, even across restarts.
//
// NewTypedProducer and NewTypedConsumer handle keys and values of any type through a Codec: BytesCodec, StringCodec,
// IntegerCodec, JSONCodec, BinaryCodec, or your own. Producer.Metrics and Engine.Metrics return counters, and
// Metrics.WritePrometheus or package stream/prom exports them.
//
// # Ownership
//
// The caller may reuse a Record as soon as Produce, ProduceSync or ProduceAll returns. Consumed records belong to the
// caller. Several of them share one buffer of at most 64 KiB plus one record, so clone a record that you keep for long.
// With ConsumerConfig.Reuse or Borrow, records are instead valid only until the next poll, and each step of a loop over
// Records or Batches may poll. Borrowed records point into the log's own memory, so they also become invalid when the
// consumer or the engine closes, or when their partition is unassigned or its position is set.
//
// # Queues
//
// A queue treats each record of its topics as a job, and hands it to one free worker, at least once. A job that fails
// is tried again. After its last attempt it is dead: it is kept, but does not run again unless you ask. A handler can
// also return [RetryAfter], [Snooze] or [Reject]. The header [NotBefore] delays a job, and [JobID] gives it an id by
// which duplicates are dropped. [QueueConfig] orders and limits jobs by key, limits their rate, and puts urgent topics
// first. [Jobs] finds, cancels and pauses them. [The guide to jobs] shows each of these.
//
// # Groups
//
// Consumers with the same Group share the partitions that they subscribe to, and each partition has one owner. A
// rebalance moves partitions when members come and go. Members take part in it by polling, and one that does not poll
// for MaxPollInterval is removed from its group. A busy member delays only its own partitions (KIP-848). A
// RebalanceListener is told when a consumer's partitions change. A consumer with an InstanceID gets its partitions back
// after a short restart. Commits are durable when they return. A record that was read but not committed is delivered
// again to the next owner. Admin.Groups describes a group, and Admin.Explain says why its records are or are not being
// delivered.
//
// # Transactions
//
// A producer with a TransactionalID produces in transactions, from Begin to Commit or Abort. A transaction can include
// records in any number of partitions, and a group's offsets. Consumers see all of it or
// none. Process runs a consume-transform-produce loop in which each record takes effect exactly once, despite errors,
// rebalances and crashes. NeedsAbort, IsRetriable and IsFatal tell whether to abort, retry or give up after an error.
// An open transaction blocks consumers for at most TransactionTimeout; Admin.AbortTransaction ends it
// sooner.
//
// # Retention and damage
//
// By default nothing is deleted. TopicConfig enables retention by age or size, and compaction, which keeps the last
// value of each key. Both also remove unfinished jobs. TopicConfig.DeleteFinished removes only what all readers have
// finished, and Admin.DeleteRecords removes all records before an offset. Offsets never change. A read of damaged
// records returns an error until you give them up with Engine.SkipCorrupt. Engine.Verify searches for damage.
// Options.ReadOnly opens a directory without changing it.
//
// # Backpressure
//
// TopicConfig.MaxBacklogBytes, and QueueConfig's MaxOpenJobs, MaxOpenJobsPerKey and MaxWait bound a backlog without deleting from it. At
// a bound, producers wait for room, or get a FullError with ProducerConfig.FailWhenFull.
//
// # Concurrency
//
// Engine, Producer and Admin are safe for concurrent use. Callbacks run one at a time per producer, in offset order
// within a partition. They may call Produce and Close, but not Flush or Txn.Commit. A Consumer's methods may
// be called from any goroutine, but only one may poll at a time. Order is kept per partition.
//
// [The manual]: https://github.com/runnelmq/runnel/blob/main/docs/README.md
// [the concepts]: https://github.com/runnelmq/runnel/blob/main/docs/concepts.md
// [producing]: https://github.com/runnelmq/runnel/blob/main/docs/guides/producing.md
// [consuming]: https://github.com/runnelmq/runnel/blob/main/docs/guides/consuming.md
// [transactions]: https://github.com/runnelmq/runnel/blob/main/docs/guides/transactions.md
// [retention]: https://github.com/runnelmq/runnel/blob/main/docs/guides/retention.md
// [the tutorial]: https://github.com/runnelmq/runnel/blob/main/docs/tutorial.md
// [backups]: https://github.com/runnelmq/runnel/blob/main/docs/operating/failures.md
// [the remote copy]: https://github.com/runnelmq/runnel/blob/main/docs/operating/remote.md
// [The guide to jobs]: https://github.com/runnelmq/runnel/blob/main/docs/guides/queue.md
package stream
