// Package txn is the transaction coordinator. It gives each transactional id a producer id and an epoch, and makes the
// one decision of each transaction: commit or abort. It then writes that decision into each of the transaction's logs,
// as a batch called a marker.
//
// The package is exported for reading. It carries no promise of compatibility: programs use package stream.
//
//	              AddPartitions, CommitOffsets
//	Empty ──────────────────────────────────────▶ Ongoing ◀─────────────────────┐
//	  ▲                                           │     │                       │
//	  │ Init                    End(commit)       │     │ End(abort), Init,     │ AddPartitions, CommitOffsets
//	  │                                           ▼     ▼ time is up            │
//	  │                              PrepareCommit       PrepareAbort           │
//	  │                                     │ all markers are durable │         │
//	  │                                     ▼                         ▼         │
//	  └───────────────────────────── CompleteCommit       CompleteAbort ────────┘
//
// How a transaction is committed:
//
//	T1  each partition is added before the first write to it; the handle of its log is kept, since another handle
//	    at the commit means that appends may have been lost
//	T2  the producer appends, and waits until all records are in the logs
//	T3  the records are staged in the journal, or else synced; so are the previous transaction's markers, except in
//	    offline partitions
//	T4  the commit point: one synced store batch holds the decision, the partitions, the group offsets and the
//	    earlier markers that are still missing; its sync covers what is staged
//	T5  a marker is appended to each partition; Commit returns, and readers see the whole transaction
//	T6  the markers become durable
//	T7  the store records that the transaction is complete
//
// T6 and T7 happen with the next transaction, or shortly afterwards in the background. A crash before T4 aborts the
// transaction. After a crash between T4 and T7 the markers are written again.
//
// If the outcome of T4 is unknown, the next call or a timer reads the store to find out. An offline partition gets its
// marker when it is reopened, before any read. A repeated marker has no effect.
//
// A local producer runs in this process, and its transaction ends with the process. So nothing about the transaction is stored before
// T4. If the next process finds it open in a log, no decision can come, and AbortOrphan aborts it.
//
// An external producer is a Kafka client and may outlive the process, so its partitions and offsets are synced to the store before the
// call that adds them returns. Its open transaction continues after a restart, even after a crash, if every acknowledged record was
// durable. Otherwise, and after a restore, Recover aborts it (restart.go).
//
// Every commit and abort bumps the producer's epoch (KIP-890). The markers carry the new epoch, so a late append or End
// of that transaction is refused. External clients of older protocols keep their epoch, and get Kafka's weaker guarantee.
//
// # Invariants
//
//   - The records are durable no later than the decision, and the decision is durable before any marker is written.
//   - A decision is never changed, and reaches every partition that still exists.
//   - Group offsets become visible only with a commit. No consumer starts in a partition while an undecided transaction
//     includes its group's offset there (Pending).
//   - Each pair of producer id and epoch is issued once. An instance with an older epoch can change nothing.
package txn
