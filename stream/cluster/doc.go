// Package cluster implements stream.Client on an Apache Kafka cluster. A program that has outgrown one machine replaces
// stream.Open with Connect.
//
// The doc comments of package stream apply, with these main differences. docs/reference/cluster-differences.md lists them all.
//
//   - "Durable" and AcksSynced mean that all in-sync replicas have the data. Kafka does not sync it to disk.
//   - A named producer writes in transactions. Only ReadCommitted consumers see each of its records once.
//   - Kafka forgets the offsets of a group that has had no members for offsets.retention.minutes, by default 7 days.
//   - Lag counts offsets, so it includes transaction markers and gaps after the first undelivered record.
//   - EnsureTopic and SetOffsets are not atomic. Repeat them after an error.
//   - A call that needs a broker can take up to Options.RequestTimeout for each request, even a poll.
//   - A queue is a share group. A job's backoff ends early if the process stops. While a job waits, the broker delivers
//     at most 2000 further offsets of its partition. Every delivery uses an attempt. MaxAttempts is from 2 to 10, and
//     Lease from 15 s to 60 s.
//   - DeadLetters, Redrive and the Visibility Durable return ErrUnsupported.
//
// Options.FullQueues lifts the limits of queues; see docs/guides/cluster.md.
//
// # What franz-go does
//
// franz-go provides connections, authentication, request routing, the decoding of batches, and the membership of
// consumer groups by both protocols. The defaults, the loop of Process and the loop of a queue's handlers are shared
// with the engine. The rest is implemented here, because package stream promises what franz-go's clients do not:
//
//   - The producer. An error says whether the record may have been written, a transaction is a value that can take the
//     offsets of any group, and a named producer commits its sequences with its records.
//   - The queue. A job keeps its lock while its handler runs and during its backoff, however many others are fetched
//     meanwhile, and each acknowledgement has its own outcome. franz-go's share consumer acknowledges all records of a
//     poll when the next poll begins.
//   - The move of a directory to a cluster. It decides which records form a batch, reuses the producer id and sequence
//     of an interrupted run, and never repeats a batch that may have arrived. franz-go batches, numbers and retries by
//     itself.
//   - The membership of a consumer none of whose topics exists. franz-go would not join the group.
//   - A consumer's fetches and positions. franz-go decodes a whole response at once, which can take thousands of times
//     MaxBytes. It hides how far a position has passed markers and gaps, and wraps timestamps after the year 2262.
package cluster
