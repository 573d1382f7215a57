// Package wire puts Kafka's protocol in front of an engine, so that Kafka clients use it unchanged. They see a cluster
// of one broker, and share topics, groups, queues and transactions with the engine's own producers, consumers and
// workers.
//
// Serve listens on a port:
//
//	ln, err := net.Listen("tcp", "127.0.0.1:9092")
//	...
//	srv, err := wire.Serve(eng, ln, nil)
//
// Dialer needs no port, and works in a testing/synctest bubble:
//
//	client, err := kgo.NewClient(kgo.Dialer(wire.Dialer(eng)))
//
// Both servers stop when the engine closes. [The guide to Kafka clients] shows them in use.
//
// # Edge cases
//
// [The reference of differences] lists the main differences from Kafka 4.4. The others are below, except those of KIP-848 groups,
// which are listed in the source file groups_consumer.go.
//
//   - The broker has node id 1. It describes itself as the leader and only voter of the metadata quorum, whose offsets are all 0.
//     Each new directory has its own cluster id, which its backups keep. The features are transaction.version 2, group.version 1
//     and share.version 2.
//   - There is no __transaction_state, and Kafka's internal topics are never created on first use. The names a.b and a_b
//     do not collide.
//   - Only the settings of topics and share groups can be changed, and they have no documentation strings. A value outside the
//     engine's range is replaced by the nearest value inside it. Record timestamps are not compared with the clock, and
//     Options.MaxRequestBytes limits a batch after decompression.
//   - A classic member's session timeout ranges from 6 s to 30 min. Timeouts cannot be set for one group.
//   - JoinGroup and OffsetCommit return INCONSISTENT_GROUP_PROTOCOL for the name of a share group. The empty name is
//     refused too.
//   - A commit of a negative offset removes the committed offset.
//   - If a log has lost its end, the server lowers a commit that may point into the lost records to the first lost offset. It does
//     so if the commit is past the log end and has a leader epoch from before the loss, other than 0. For ten minutes after the
//     recovery, it also lowers a commit that is above the first lost offset and has such an epoch, and a commit that is past the
//     log end and has no epoch. It never lowers the commit of a member that has joined since the loss.
//   - The server supports both the older protocol of transactions and version 2 of KIP-890. In the older protocol, if the engine
//     has aborted a transaction, the client's commit gets UNKNOWN_PRODUCER_ID, and its abort succeeds. In version 2, a transaction
//     that has timed out gets TRANSACTION_ABORTABLE, where Kafka returns INVALID_TXN_STATE.
//   - A transaction's markers and offsets are already written when EndTxn returns. kafka-transactions.sh abort aborts the whole
//     transaction, not only its part in one partition.
//   - If several producers with the same transactional id are running after a restore, the first to abort or to initialize keeps the
//     id, and the others are fenced.
//   - With stream.Remote.Sync, the object store takes the place of Kafka's replicas for every batch that has acks=all or is in a
//     transaction. During an outage of the object store, Produce gets REQUEST_TIMED_OUT, and NOT_ENOUGH_REPLICAS once Remote.Lease
//     has run out. Other requests that change something wait.
//   - Before authentication, a request may have at most 16 KiB. A connection has one fetch session, which no other connection can
//     use. A member has at most 32 assignors.
//   - Group ids, instance ids and transactional ids have at most 32 000 bytes of UTF-8, and the value of a setting has at most 4096
//     bytes. Regular expressions use Go's syntax, and have at most 8192 bytes, or 256 in ListTransactions.
//
// # Edge cases of share groups
//
// A share group is one of the engine's queues. TestShareAnswers in the module interop compares the responses to single requests
// with Kafka's.
//
//   - Each member gets all partitions at its first heartbeat. The heartbeat interval is 1 s, not 5 s. Members are not
//     stored, and join again after a restart.
//   - If runnel.max.run.time.ms is set, a member's heartbeats also renew its locks, unless share.renew.acknowledge.enable is false.
//   - A released record has no backoff if the same request closes the session.
//   - If a share session loses its connection while it holds records, it survives if its member sends a heartbeat within three
//     heartbeat intervals.
//   - If a session closes while it holds records, those deliveries do not count towards the delivery limit, provided that the
//     session has acknowledged at least one record before. This is true even if franz-go releases the records as it closes.
//   - If a lock expires on a record's last delivery, the record is dead only if the session held no other record. Otherwise that
//     delivery is repeated.
//   - A record that is acknowledged as a gap is dead. The group's start offset cannot advance past a dead record, but the record
//     adds no lag.
//   - A fetch response contains only the acquired records, uncompressed and without producer ids. It has at most 8 MiB, not
//     counting its last record. MaxRecords is a strict limit in both acquire modes. MinBytes and BatchSize are ignored.
//   - While a member holds records, its fetch waits at most 500 ms, so that its acknowledgements are not delayed.
//   - A fetch for an unknown group gets GROUP_ID_NOT_FOUND. An acknowledgement below the start offset, or beyond what was fetched,
//     gets INVALID_RECORD_STATE. Setting a start offset beyond the log end gets OFFSET_OUT_OF_RANGE.
//   - ShareGroupDescribe also lists the program's own Queue values as members, and each member has its own epoch.
//     ListGroups before version 5 leaves out share groups.
//   - Setting a value for an unknown group creates the share group, and deleting the group deletes its settings. Settings for a
//     consumer group, and the settings consumer.* and streams.*, get INVALID_CONFIG.
//   - AlterConfigs normally resets the settings that the request does not name. If a Go program has opened the queue, it keeps
//     those that are also in stream.QueueConfig.
//   - The delivery limit may be as low as 1, and the lock duration as short as 1 ms. The dead-letter topic may be any existing
//     topic that no member reads.
//   - share.isolation.level, share.assignment.interval.ms, share.partition.max.record.locks and
//     errors.deadletterqueue.copy.record.enable are stored and shown, but have no effect. A dead letter always contains a copy of
//     the record.
//   - The ids of a group and a member have at most 255 bytes of UTF-8. Clients can add 1000 topics to a group.
//   - A queue of stream/cluster renews its locks and waits out its backoff by itself. The server recognizes such a
//     client, and treats its releases, heartbeats and connections as Kafka does.
//
// # Types of groups
//
// The members decide the type of the group, and how its partitions are assigned:
//
//   - With only classic clients, the type is "classic", and the assignor is the clients' own.
//   - With at least one KIP-848 client, and none of the program's own consumers, the type is "consumer", and the assignor is uniform,
//     or range if most members ask for it.
//   - With at least one of the program's own consumers, the type is "consumer", and the assignor is one from the Assignors of the
//     program's consumer.
//
// # Headers and leases of jobs
//
// To catch a wrong unit, the queue treats the header runnel.due as invalid if it looks like a time near the record's timestamp in
// seconds, microseconds or nanoseconds, or like a date such as 202703010900. If you do mean such a number as milliseconds, write +
// before it: +1803891600. In Go, NotBefore adds the sign where it is needed.
//
// A Kafka client can work on a job that is a workflow's child, but it cannot save steps or return a result. It cannot create a child
// either: the header runnel.child has an effect only in records that a Go handler passes to Delivery.Save.
//
// When heartbeats renew the leases, a worker loses its jobs in these cases:
//
//   - If it loses its connection and sends no further heartbeat, as when it is killed: after 3 s.
//   - If it stops sending heartbeats while it is connected: after the Lease, but at least 3 s.
//   - If it closes its idle connection, continues to send heartbeats, and later stops sending them: as in the case above, but after
//     the session timeout (45 s) at the latest.
//   - If it hangs, while its client continues to send heartbeats: after MaxRunTime (1 h), unless it renews the lease itself.
//
// A job's MaxRunTime counts from its fetch. It restarts whenever the worker acknowledges a job from the same fetch or from an earlier
// fetch.
//
// A released job waits for the Backoff that the program set last, even if the program has since closed the queue. There are two
// exceptions:
//
//   - After a restart, the default backoff applies until the program opens the queue, because Backoff is a function and cannot be
//     stored.
//   - Jobs that a client releases as it closes are ready at once.
//
// # Invariants
//
//   - The requests of a connection take effect in order, and get their responses in order.
//   - A client's batch is validated record by record before it is appended.
//   - A stored batch is verified each time before it is sent. Outside package log, only the kernel reads mapped bytes.
//   - The response to a share group's acknowledgement is sent once the acknowledgement is durable. A member of a share
//     group changes no setting of its queue.
//   - A malformed request, or a panic in its handler, closes its connection and nothing else.
//
// # How a connection is served
//
// One goroutine reads a connection's requests, handles them and responds (conn.go). Two APIs have their own paths:
//
//   - Produce is decoded in place, validated and appended from the read buffer. A response that must wait for a sync goes to a
//     second goroutine, the connection's acker (produce_ack.go), while the next requests are appended. Any other request waits
//     until the acker has sent its responses. At a bound, a request without a producer id may be held first (produce_hold.go).
//   - Fetch watches its partitions until they have enough records, and then reads once. No cursor stays open between fetches;
//     instead, the segment remembers where recent fetches ended. Memory-mapped bytes are written only to a *net.TCPConn, because
//     there writev turns a memory fault into an error.
//
// share_members.go says how share groups are served.
//
// [The guide to Kafka clients]: https://github.com/runnelmq/runnel/blob/main/docs/kafka/wire.md
// [The reference of differences]: https://github.com/runnelmq/runnel/blob/main/docs/kafka/wire-differences.md
package wire
