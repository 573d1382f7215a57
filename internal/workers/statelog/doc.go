// Package statelog keeps the metadata store of a queue in one partition of a Kafka topic. A Reader fills an empty store from it,
// and a Writer appends the store's changes. docs/dev/format.md has the bytes.
//
// A writer first appends a claim, whose offset is its term. All its records name that term, and readers ignore any of them that
// lie after a later claim. If a writer's records get higher offsets than it expects, it reads the gap, and stops if it finds a
// claim there, or if its own last record is gone.
//
// Changes take effect in the store at once, and reach the log later. So a caller that acts on the store's contents calls
// Writer.Confirm first. Rewrites keep the log short: a rewrite appends the whole state again, in pieces between the ongoing
// changes, and then the earlier records are trimmed. A decision is a change of the store that is appended within a transaction;
// see Writer.Decide.
//
// Most of a state can be its history of finished jobs, which no open job needs. So the writer also appends extracts, which are
// rewrites without the history, and each entry names the latest extract. A reader begins at that extract, and ReadHistory adds
// the history while the next writer is already at work.
//
// # Invariants
//
//   - A reader's store equals the writer's after some batch. It has all batches that were recorded before a successful Confirm.
//     If it has begun at an extract, that holds for the history only after ReadHistory.
//   - No range of keys is deleted between the base of an extract and its begin.
//   - Confirm succeeds only if no other writer had claimed the log when it was called.
//   - A decision counts exactly if its transaction commits. It lies before the next claim, so the next writer waits for that.
//   - Entries are numbered across all terms, and each names the last confirmed one. So a reader notices one that is missing
//     before the last two appends.
//   - The log begins with the queue's creation, or has a whole rewrite. Any other log is ErrIncomplete, and never an empty queue.
//   - From the first entry with the raised format on, all entries and decisions that count have it.
//   - No two records have the same key, so compaction removes none.
//
// Not guaranteed: if the cluster loses the end of the log, the writer stops, and the next one begins at an earlier state.
package statelog
