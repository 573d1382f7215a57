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
//	T1  partitions are noted as they are first written to, each with the life of its log
//	T2  the producer appends, and waits until all is in the logs
//	T3  everything is durable: the logs of the transaction, and the markers of the one before, but for partitions that are offline
//	T4  one batch of the store, synced: the decision, the partitions, the offsets of groups, and which earlier markers are missing. This is the commit point
//	T5  a marker is appended to each partition. Commit returns, and readers see all of it
//	T6  the markers are durable
//	T7  the store is told that nothing is left to be done
//
// T6 and T7 come with the next transaction, or a moment later in the background. Before T4 a stop leaves a transaction
// that is aborted; after it the markers are written again, as long as T7 is not recorded.
//
// A native producer's transactions die with its process, so nothing is written of one before T4. What it leaves open in
// a log is aborted when the log is opened again, since there is no decision and none can come (Strays). Of foreign
// producers, which may outlive the process, the partitions and offsets are written down, synced, before they are told
// that they may go on; after a stop that was not in order such a transaction can only be aborted.
//
// The epoch of a producer rises with the end of each transaction, whichever way (KIP-890): its markers carry the new
// one, so an append or an End of that transaction that comes late is refused. Foreign clients of older protocols keep
// their epoch, and with it Kafka's weaker guarantee.
//
// Invariants
//
//   - Data is durable before the decision, the decision before any marker: no marker without a decision.
//   - A decision is never changed, and reaches every partition that still exists.
//   - Offsets of groups become visible with a commit, never without; until a transaction that has offsets is decided,
//     no consumer begins there (Pending).
//   - A producer id and epoch are handed out once. Whoever has an older epoch of an id can do nothing.
package txn
