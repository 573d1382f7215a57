// Package txn decides how transactions end: transactional ids with their producer ids and epochs, the one decision of
// each transaction, and the markers that carry it into the logs.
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
//	T1  each partition is added before the first write to it, with the current handle of its log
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
// A local producer's transaction ends with the process, so nothing about it is stored before T4. If it is still open
// when its log is reopened, no decision can come and it is aborted (AbortOrphan). A remote producer may outlive the
// process, so its partitions and offsets are synced to the store before the call that adds them returns. Its
// open transaction goes on after a restart, even after a crash, if every acknowledged record was durable. Otherwise,
// and after a restore, Recover aborts it (restart.go).
//
// Every commit and abort bumps the producer's epoch (KIP-890). The markers carry the new epoch, so a late append or End
// of that transaction is refused. Remote clients of older protocols keep their epoch, and get Kafka's weaker guarantee.
//
// # Invariants
//
//   - Data is durable before the decision, the decision before any marker: no marker without a decision.
//   - A decision is never changed, and reaches every partition that still exists.
//   - Group offsets become visible only with a commit. No consumer starts from an offset that an undecided transaction
//     includes (Pending).
//   - Each pair of producer id and epoch is issued once. An instance with an older epoch can change nothing.
package txn
