// Package cluster implements stream.Client on an Apache Kafka cluster, or on a Runnel server. A program that has outgrown one
// machine replaces stream.Open with Connect. Forward makes an engine a durable buffer in front of a cluster.
//
// The doc comments of package stream apply, with these main differences on Kafka. [The reference of differences] lists more, and
// the edge cases are in the sections below.
//
//   - "Durable" and AcksSynced mean that all in-sync replicas have the data. Kafka does not sync it to disk. On three brokers or more,
//     new topics get at least three replicas, of which two must be in sync.
//   - A named producer writes in transactions. Only ReadCommitted consumers see each of its records once.
//   - Kafka forgets the offsets of a group that has had no members for offsets.retention.minutes, by default 7 days.
//   - Lag counts offsets, not records. So it includes the transaction markers and gaps that come after the first undelivered
//     record.
//   - EnsureTopic and SetOffsets are not atomic. Repeat them after an error.
//   - A call that needs a broker can take up to Options.RequestTimeout for each request that it sends. That includes polls.
//   - A queue of NewQueue is a Kafka share group. A job's backoff ends early if the process stops. While a job waits out its backoff,
//     the broker delivers at most 2000 further offsets of the job's partition. Every delivery uses an attempt. MaxAttempts must be from
//     2 to 10, and Lease from 15 s to 60 s.
//   - The Visibility Durable returns ErrUnsupported.
//
// A queue with a keeper does not have these limits; see [the guide to clusters].
//
// # Terms
//
//   - A Runnel server, or "a Runnel", is an engine that serves Kafka's protocol through package wire, as "runnel serve" does.
//   - An instance is one running copy of your program.
//   - A queue with a keeper has all the features of an engine's queue, such as ids, due times, keys and workflows. job.Open takes one,
//     and so does NewQueue on a Runnel server or with Options.FullQueues. Options.ShareGroups asks for a share group instead.
//   - The keeper is the process that runs such a queue for workers in other processes. It is the Runnel server or, on Kafka, the
//     instance that the queue's instances have elected.
//
// # What franz-go does
//
// franz-go provides connections, authentication, request routing, the decoding of batches, and the membership of consumer groups by
// both protocols. The defaults, the loop of Process and the loop that runs a queue's handlers are shared with the engine. This
// package implements the following itself, because package stream makes promises that franz-go's clients do not:
//
//   - The producer. An error says whether the record may have been written, a transaction is a value that can take the
//     offsets of any group, and a named producer commits its sequences with its records.
//   - The queue. A job keeps its lock while its handler runs and during its backoff, however many others are fetched
//     meanwhile, and each acknowledgement has its own outcome. franz-go's share consumer acknowledges all records of a
//     poll when the next poll begins.
//   - Move, which copies a directory to a cluster. It decides which records form a batch, reuses the producer id and sequence of an
//     interrupted run, and never repeats a batch that may have arrived. franz-go would batch, number and retry by itself.
//   - The membership of a consumer none of whose topics exists. franz-go would not join the group.
//   - A consumer's fetches and positions. franz-go decodes a whole response at once, which can take thousands of times MaxBytes of
//     memory. It also hides how far a position has advanced past markers and gaps, and its timestamps overflow after the year 2262.
//
// # Edge cases of producers
//
//   - BatchSize is 1 MB by default, and each partition has up to five batches in flight (Options.MaxRequestsInFlight). The
//     context of ProduceSync or ProduceAll cannot cancel such a batch.
//   - If a clean restart of Kafka has swallowed the answers to several batches, the producer looks up their offsets in the log. Without
//     Read on the topic, and if another producer has written in between, the receipts have the offset -1, and a transaction fails.
//   - A batch without a definite answer fails with ErrOutcomeUnknown if its topic has been created again.
//   - A batch is sent in pieces if it would take over 3 s. To find that out, the client times padded Metadata requests of 12 to
//     252 KiB in all: before its first batch of over 64 KiB to a broker, and after one has been slow. Below version 9 of Metadata
//     there is no padding, so requests start at 64 KiB, and grow with the link.
//   - With AcksNone, ProduceSync returns once the record is buffered, unless the producer is named.
//   - Records without a key rotate over the partitions regardless of their backlog.
//   - DeliveryTimeout counts from a batch's first record. Retries counts only the brokers' storage errors.
//   - Kafka forgets an idle producer after the broker's producer.id.expiration.ms.
//   - If a group commits an offset directly while an open transaction also has an offset for that group and partition, Kafka keeps
//     the direct commit.
//   - TransactionTimeout may not exceed the broker's limit, and the broker checks for timeouts only every 10 s. On Kafka 3, or
//     after a broker has failed, a transaction that times out returns ErrFenced.
//   - While a new producer takes over a transactional id, either producer can get ErrTxnAborted first. Kafka forgets an id that is
//     unused for 7 days. After that, it no longer fences an old producer that has not yet received ErrFenced.
//   - If one write of a named producer fails, all records of its transaction fail. Its sequences never expire, but deleting the
//     topic _runnel_sequences resets them. NewProducer fails unless that topic's cleanup.policy is compact.
//
// A transactional or named producer ends its own hanging transactions, or returns ErrForgottenTxn if Kafka has forgotten the outcome.
// Without the right to Read a topic, the producer cannot see whose transaction is open there, and warns. As a precaution it repeats the
// marker of its last transaction. Processors and named producers do that in all their partitions, and other producers only in the
// partition that a transaction writes to first.
//
// Txn.Commit checks its own markers if it has taken over a second. Otherwise it checks each partition that has only one replica in sync,
// and with such a partition also the group's offsets. That adds a round trip, and a few more while another producer has an older
// transaction open there. Without Read on the topic, that case also takes an empty transaction. While the partition is away, Commit waits
// up to RequestTimeout. It then logs a warning and returns nil. The marker comes with the next write to that partition, or with a later
// commit or start of a processor.
//
// # Edge cases of consumers
//
//   - In a classic group, a rebalance waits until a busy member polls again. Assignors run on a background goroutine. With the
//     broker's defaults, a new group starts after 3 s, and SessionTimeout must be from 6 s to 30 min.
//   - In Records, an interceptor gets one record at a time. Records and Batches also end after ErrFenced.
//   - MinBytes applies to each broker separately. With a negative MaxWait, a poll returns only what earlier polls have
//     fetched.
//   - Consumers and Process hide the header runnel.origin that Move has added. An engine's consumers show that header.
//   - Kafka lets a member commit any offset in any partition, so the client checks commits itself. SendOffsets can check that the
//     member owns a partition only if the consumer belongs to the same client as the producer. For such a consumer, SendOffsets
//     accepts a GroupMetadata from before a rebalance if the member has kept the partitions.
//
// With ResetLatest or ResetNearest, a partition that is added while its group is down is read from its first record only if the consumer
// can infer that it is new. Say that a topic grows from 4 partitions to 6. Partitions 4 and 5 are read from their first records if all of
// this holds, and otherwise from their ends:
//
//   - The group has committed offsets in all of the partitions 0 to 3, and in no other partition of the topic.
//   - The first record of the added partition is no older than any record that the group has read in the topic.
//   - The consumer has subscribed to the topic. A consumer that picks its partitions with Assign starts a partition without an offset
//     at its end, because the offsets in the other partitions may come from consumers that have only just started.
//
// Kafka deletes the offsets of a classic group 7 days after its last member left, even if a consumer with Assign still commits there:
//
//   - If the consumer is not polling when Kafka deletes the offsets, they are lost.
//   - If it is polling, it commits the offsets of its partitions again within seconds. It can miss what another client has committed
//     in the last 5 s. This happens only once, since Kafka has then forgotten that the group had members.
//   - Stop the consumer before another client calls DeleteGroup. The consumer cannot tell the deletion from an expiry, and would
//     restore the offsets. If the group's offsets are committed in transactions, also stop it before DeleteOffsets.
//
// # Group protocols
//
// Kafka has two protocols for groups: the classic one, and KIP-848, in which the broker assigns the partitions. A consumer uses
// KIP-848 where it can, and Admin.Groups then shows the assignor "uniform". One group can have members of both protocols,
// so you can deploy and roll back one instance at a time. A consumer uses the classic protocol in these cases:
//
//   - The cluster does not support KIP-848, like Kafka 3, or refuses to convert the group.
//   - The broker's group.consumer.migration.policy is not "bidirectional", which is Kafka's default, or the client cannot read that
//     setting because it lacks DescribeConfigs on the cluster. A KIP-848 group could then refuse classic members after a rollback.
//     This case does not apply to a group that already has KIP-848 members.
//   - None of the consumer's topics exists yet. When one appears, the member joins again under a new id.
//   - Assignors contains anything other than UniformAssignor, even the default assignor. With KIP-848, the broker runs only its own
//     assignors.
//   - InstanceID is set. KIP-848 refuses a second member with the same instance id, instead of fencing the first.
//   - SessionTimeout is set. With KIP-848 the broker chooses the timeout, and its default is 45 s too.
//
// # Lost records
//
// A cluster can lose the end of a log, for example when a replica that is behind becomes the partition's leader. A consumer then
// logs a warning, and continues after the last surviving record. It detects the loss by LeaderEpoch, which rises with each new
// leader. After a Seek the consumer has no epoch. It then notices a loss only if its position is out of range, and applies
// ConsumerConfig.Reset.
//
// A program may take a committed offset, change its Offset, keep its LeaderEpoch, and commit it. If the new offset is beyond the
// last record of that epoch, the next consumer would conclude that records were lost. To prevent that, the client commits the
// offset with the epoch -1. If the group has such a mismatched offset and epoch stored anyway, its consumer goes back once, and
// reads again from the end of that epoch.
//
// # Edge cases of queues with a keeper
//
//   - During an outage, produced records wait until their DeliveryTimeout. While the keeper is unreachable, the calls of a running
//     job give up when the job's lease ends. Run and Wait keep waiting, but Wait can find a job that has ended in the meantime only
//     with KeepFinished. Other calls return ErrTimeout once the keeper has been unreachable for RequestTimeout.
//   - A restart of the server ends a running List with ErrTimeout.
//   - If the keeper's reply is lost, Cancel, RunNow, Reschedule and Signal return ErrOutcomeUnknown. A Save returns that error too
//     if it has records and leaves its note unchanged. The client retries all other calls safely.
//   - If the server comes back without the queue, Run returns ErrUnknownGroup.
//   - SetOffsets and DeleteOffsets wait until the leases of disconnected instances have expired. On a Runnel server, DeleteGroup
//     waits for them too. On Kafka, DeleteGroup does not wait for leases: it returns ErrGroupNotEmpty if the queue's group has
//     members, and otherwise deletes the queue.
//   - If an instance is killed during its drain, each job that it was running uses an attempt.
//   - The keeper has the queue's counters. In any other process, the client's Metrics reports only the backlog of the queues that
//     the client has open.
//   - With several addresses, Connect waits up to RequestTimeout for a standby's takeover.
//
// These apply only on Kafka:
//
//   - A record is a duplicate if Kafka stores it while the job with the same id is open. The keeper can miss such a duplicate if the
//     first job ends by its deadline or its lease, or while a partition has no leader. A record that the keeper has not noticed by
//     then runs as a new job.
//   - If a record is stored behind an open transaction, the keeper notices it within five seconds, and DedupWindow applies to that
//     moment.
//   - Lookups of jobs wait for the open transactions in the queue's topics, and return ErrTimeout after RequestTimeout. Enqueue
//     does the same for a job that has an id and does not use Replace.
//   - With DeleteFinished, a keeper deletes old records even if another queue still needs them, if the keeper has never seen that
//     queue's topics or its group.
//   - Without KeepFinished, a finished job soon loses its record. Get and Wait then return the job without the record.
//   - A new topic or partition can take MetadataMaxAge to be noticed.
//   - A queue with a keeper cannot have the name of an existing share group. To switch from a share group, drain it, and give the
//     queue a new name and a new topic.
//
// # Takeovers on Kafka
//
// A new keeper starts jobs first, and reads the history of finished jobs in the background. Until it logs "the history of the queue
// has been read", these calls block:
//
//   - a call that needs a job that finished before the takeover;
//   - a lookup of an id that no job has;
//   - Signal and Send, but only if the job that they address is dead.
//
// # Queues that a keeper cannot see
//
// Without Describe on the prefix "_runnel.", Kafka hides the topics of other queues, and the keeper can find such a queue only by its
// group. Because groups expire, the keeper remembers which queues it has seen reading the topic. Say that the keeper of "mail" wants to
// delete old records of the topic "orders", and may not see the topics of the queue "audit":
//
//   - If "audit" reads "orders", the old records stay until "audit" has copied them, even after its group has expired.
//   - If "audit" read "orders", and was deleted within 23 hours of its last run, the old records are deleted from then on.
//   - If "audit" read "orders", and was deleted later than that, the old records stay, because the keeper cannot tell this deletion from
//     an expiry. To release them, run a queue named "audit" for a few minutes and delete it, or grant Describe on the prefix.
//   - If "audit" reads only other topics, the old records stay until the keeper has seen "audit" running once, or its group is gone. The
//     keeper checks each minute.
//   - If "audit" has no group, and was never seen reading "orders", the old records are deleted, even if "audit" needs them. It may have
//     been down for a week, or have been moved to the cluster and not run yet.
//
// # Edge cases of share groups
//
//   - NewQueue returns ErrUnsupported if the brokers cannot renew leases. The first job can take several seconds to
//     arrive.
//   - job.Open sets neither DeleteFinished nor KeepFinished, so give the topic a retention.
//   - The producer refuses a record with NotBefore, JobID, Replace or Child, and the record's transaction then cannot commit.
//     Remove those headers from another client's record before you forward it.
//   - QueueConfig.Rate applies to each Queue value separately. With a Rate, a job is fetched at most 500 ms before it starts.
//   - A handler that overruns MaxRunTime keeps its job, but only its own client counts the overrun.
//   - FromGroup requires the right Describe on that group. If the queue has the same name as the group, NewQueue returns
//     ErrUnsupported.
//   - If the connection is lost, a running handler's context is cancelled with the cause ErrLeaseLost, usually within 5 s.
//   - An acknowledgement of several jobs can fail in one partition and succeed in the others. Run only logs a lost
//     acknowledgement. Pass Accept, Release and Reject the *Delivery that you got, not a copy. The reason of Reject goes
//     only to the logger.
//   - In a queue's statistics, InWork and Waiting (the retrying jobs) count only this client's jobs. All other unfinished jobs
//     count as Ready, and Dead is 0. Oldest can miss a job that another client has leased.
//   - SetOffsets, ResetOffsets and DeleteOffsets fail while the queue is open, even for topics that it is not open on. After a
//     crash, the queue counts as open for 45 s.
//   - On a Runnel server, only Options.ShareGroups opens one, and it refuses the same settings as on Kafka. But the server's
//     engine runs the queue, so the due times, ids and PerKey of its other workers apply, and no job blocks a partition. NewQueue
//     overwrites the queue's MaxAttempts, Lease and DeadLetter.
//
// # Edge cases of Admin
//
//   - TopicConfig.Config and AlterTopic refuse the settings that only Kafka has; see Options.TopicDefaults. Topics that
//     other tools have made usually keep their records for 7 days. Names that differ only in case do not collide.
//   - If a response is lost, the client retries the request. A call can then return ErrTopicExists or ErrUnknownTopic because its
//     own first request has created or deleted the topic.
//   - Explain reports a hanging transaction: one that is open in a partition, but not at its coordinator. AbortTransaction ends it.
//     A producer ends its own before it writes to the partition again.
//   - Transactions lists the transactions of the whole cluster. Groups omits a classic group's leader and generation.
//   - Metrics reports no groups or disk. Its fields for topics, partitions and syncs are 0, and WritePrometheus leaves them out.
//
// # Slow links
//
//   - Limit a poll by MaxWait. A context that ends within a few round trips cancels the requests that the poll needs.
//   - A lag is measured by reading a batch. If that takes over 10 s, or most of the caller's time, the lag counts all offsets and its
//     Time is 0.
//   - A connection counts as dead after 10 s without a byte of a response, or 20 s after a produce request. Only a request that
//     cannot be cut, such as one large record, gets more time, and only once the link has proved slow.
//   - If your wrapper of the client also wraps its consumers, a processor cannot tell that an input is only slow, and continues
//     without it.
//
// Queues work down to 128 kbit/s. Any instance that runs jobs can become the keeper, which needs more of its link than a worker. It
// reads the state at a takeover, reads each job, writes it to the state topic, and sends it to its worker.
//
//   - A worker behind the link reads the replies to all instances that share its partition, one of eight. If they fill its link, it
//     connects again. Give such workers a queue of their own.
//   - A keeper behind the link answers no call while it copies one large job, or while the first write after a drop in speed lasts.
//     Renewals also wait behind the large calls of other instances. After two thirds of Lease, jobs in work are stopped, and can lose
//     an attempt. Raise Lease. 1 MB takes over a minute at 128 kbit/s.
//
// The records of a Finish or Save share a transaction with a timeout of 10 s. If they are too slow for that, the keeper repeats it
// with 55 s, plus 30 s for each 120 kB. If the keeper dies meanwhile, readers of those partitions wait for its successor or for that
// timeout.
//
// # Older brokers
//
// Brokers before Kafka 3.5, and other implementations of the protocol, are tested only with a fake broker.
//
//   - If the broker lacks the requests that describe transactions, like Kafka 2, Transactions and Move return ErrUnsupported, and
//     Txn.Commit can return a moment before its markers are written.
//   - Without topic ids, a topic that is deleted and created again can be taken for the old one, and so can a whole cluster.
//   - Without leader epochs, a consumer notices lost records only if its position is out of range.
//
// [The reference of differences]: https://github.com/runnelmq/runnel/blob/main/docs/kafka/cluster-differences.md
// [the guide to clusters]: https://github.com/runnelmq/runnel/blob/main/docs/kafka/cluster.md
package cluster
