// Package log keeps one partition as a sequence of segment files: append, read, flush, roll, recover, retain, compact,
// sweep, verify. It is exported for reading and carries no promise of compatibility.
//
// # Invariants
//
//   - recovery point ≤ synced end ≤ durable end ≤ log end offset. The checkpoints know the recovery point. A completed
//     fdatasync of the segment has covered the synced end, and one of the segment or of the journal the durable end.
//     Readers may see up to the log end offset.
//   - A record that has been staged in the journal keeps its offset and its position, whatever fails: see WriteBack.
//     A segment is synced before it is sealed or its file is closed.
//   - A batch is published whole or not at all. Its bytes and its index entry are in place before one atomic store of
//     the log end offset, and readers never look past that.
//   - Offsets are assigned without gaps. An offset below the durable end is never given to another record.
//   - Each batch begins at the offset after the previous one, also across segments. Compaction leaves holes only within
//     batches, so indexes, cursors and committed offsets do not notice it. No checksum covers a base offset; this rule
//     finds a wrong one.
//   - The log start offset never goes back, is durable before anything is removed, and never exceeds the synced end.
//   - Compaction removes only superseded records, expired tombstones, records without a key, and aborted records. The
//     others keep their offsets, order and timestamps. It stops at the last stable offset and acts only on durable
//     markers. A marker outlives every batch of its transaction.
//   - A sweep removes only records that its caller does not need, by the same means and with the same rule for markers.
//   - The last stable offset is that of the first open transaction, or the log end. It never goes back, and no
//     transaction is ended by another one's marker.
//   - The bytes of a failed append are never published, and recovery cuts them.
//   - One failed sync or store fails the log. Appends and waiting acknowledgements fail, and readers stop at the
//     durable end, because memory may differ from the disk. The log has to be reopened, through recovery: see
//     Log.TrustedEnd and Log.NeedsReread.
//   - The recovery point never goes back.
//   - Indexes are hints. An entry is trusted if its batch confirms it; otherwise the index is rebuilt. An index that
//     was rebuilt from a damaged segment does not hide the damage from a lookup by time.
//   - A transaction index is trusted if it has the checksum that the checkpoints know.
//   - A producer snapshot is trusted if its checksum is right and it names this partition and its own offset.
//
// # On disk
//
//	<topic>-<partition>/
//	  partition.metadata                version: 0 / topic_id: <22 characters>
//	  00000000000000000000.log          batches back to back; zeros (reserved space) after the end while active
//	  00000000000000000000.index        offset index, package index
//	  00000000000000000000.timeindex    time index, package index
//	  00000000000000000000.txnindex     aborted transactions, package index, if the segment has abort markers
//	  00000000000000000000.snapshot     producer state before this offset, see snapshot.go
//	  00000000000000000000.log.cleaned  being written by compaction
//	  00000000000000000000.log.swap     complete: replaces every segment whose offsets it covers
//
// The number is the offset of the first record that the file may hold (its base offset), twenty digits.
//
// # Append
//
//  1. The producer's sequence is checked. A duplicate gets its original offsets.
//  2. The first append since Open creates the directory and marks the partition dirty, durably. Every name is synced
//     before a record under it is acknowledged.
//  3. A full segment is sealed: trimmed, indexes written, all synced. The recovery point moves to its end, durably.
//     Then the next segment is created. So only the last segment reaches past the recovery point.
//  4. Space is reserved in growing steps. A full disk is an error here and has no effect.
//  5. The batch gets its offset and leader epoch, and is copied into the segment, indexed and published.
//
// # Retention and trimming
//
//  1. The active segment is rolled if it has reached its age, or if all of it has expired.
//  2. The log start moves, durably: past the expired segments, or to the offset given to TrimTo.
//  3. The segments before it leave the segment list and are unlinked. Their readers keep them.
//
// # Compaction
//
//  1. Each key after the cleaner point is mapped to its last offset, in bounded memory. The rest waits for the next
//     pass.
//  2. The survivors of one or more segments are written to .cleaned and synced. If all survive, nothing is written.
//  3. The file is renamed to .swap, and the directory synced. From here on Open would finish the remaining steps.
//  4. The sources' other files are removed, and .swap is renamed to .log. The directory is synced after each.
//  5. The segment list is replaced. Readers keep their sources.
//
// # Sweeping
//
//  1. Segments at the start that hold no needed record go as in retention.
//  2. Each later segment is read once for a census, and again when a quarter of its needed offsets no longer are.
//  3. Those of which a third can go are grouped with small neighbours, and replaced as in compaction from step 2 on.
//
// # Recovery
//
// Each Open removes a .cleaned file, finishes a .swap, and removes what lies before the log start. After an unclean
// shutdown:
//
//  1. Batches are read from the recovery point on, from the disk and not from what a failed sync has left in the page
//     cache. The log ends at the first torn batch. Where no crash explains a bad batch, it is damage and the log goes
//     on after it, or the file is refused: see scan.go.
//  2. Bytes after that end that are not zero are copied to the quarantine, durably. Later segments are moved there.
//  3. If there was such a tail, the segment is cut and synced. Otherwise a new batch could fill a hole exactly and
//     bring the stale batch after it back. Without a tail or damage nothing is synced, and the durable end starts at
//     the recovery point.
//  4. Producer state and open transactions come from the newest snapshot at or below the end, and the batches after it.
//  5. If the log ends below its recovery point, Open fails with *kafka.CorruptError and changes nothing. If the lost
//     offsets have been given up (Options.Skips), the log goes on after them.
//
// After a crash in the middle of recovery, the next recovery gives the same result.
//
// # Locks
//
// The order is Log.compactMu (a compaction or a sweep), Log.segmentsMu (removing or swapping segments), Log.mu (appends,
// producer state), segment.mu (opening and loading), FileBudget.mu. groupCommit.mu is taken alone, and
// staging.mu comes before the journal's lock.
//
// To close a file of another log, its Log.mu is tried and never waited for. Sealing a segment holds Log.mu while it
// waits for its turn to sync, and leaders of a group commit take no lock during theirs. Readers take a lock only to
// open a sealed segment, to rebuild an index, and to refresh a read-only log.
//
// # Not promised
//
// The package has no background goroutine and no timer. Only Flush, the waits and Close flush. Only Retain, TrimTo,
// Compact and Sweep remove records.
package log
