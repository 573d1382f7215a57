// Package cluster implements stream.Client on an Apache Kafka cluster. A program that has outgrown one machine replaces
// stream.Open with Connect.
//
// The doc comments of package stream apply, with these main differences. docs/guides/cluster.md lists them all.
//
//   - "Durable" and AcksSynced mean that all in-sync replicas have the data. Kafka does not sync it to disk.
//   - A named producer writes in transactions. Only ReadCommitted consumers see each of its records once.
//   - Kafka forgets the offsets of a group that has had no members for offsets.retention.minutes, by default 7 days.
//   - Lag counts offsets, so it includes transaction markers and gaps after the first undelivered record.
//   - EnsureTopic and SetOffsets are not atomic. Repeat them after an error.
//   - A call that needs a broker can take up to Options.RequestTimeout for each request, even a poll.
//   - A queue is a share group. Its delays end with its process, and a delayed record holds up its partition after
//     2000 further offsets. Every delivery uses an attempt. MaxAttempts is from 2 to 10, and Lease from 15 s to 60 s.
//   - DeadLetters, Redrive and the Visibility Durable return ErrUnsupported.
//
// franz-go provides connections, authentication, request routing and the decoding of fetches. Batching, transactions
// and group membership are implemented here, because package stream specifies them differently: a listener runs inside
// a poll, any group's offsets can join a transaction, and an error says whether the record may have been written.
// The defaults, the loop of Process and the loop of a queue's handlers are the engine's own code.
package cluster
