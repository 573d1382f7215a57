// Package log stores one partition as a sequence of segment files. It appends, reads, syncs, recovers and verifies
// them, and removes old records. It is exported for reading and carries no promise of compatibility.
//
// # Terms
//
//   - The log end offset is the offset that the next record will get. All records below it can be read.
//   - The high watermark is the offset of the first record whose producer still waits for a sync, or the log end offset.
//   - Records below the durable end survive a power cut, because their segment or the journal has been synced.
//   - Below the synced end, the segment itself has been synced.
//   - The checkpoints are what the log keeps outside its files, in the metadata store. The recovery point is the last synced end that
//     they have recorded.
//   - The active segment is the last one, which takes appends. The others are sealed.
//   - A marker is the batch that commits or aborts a transaction.
//   - The journal is a file shared by the logs of an engine, so that one sync can make records of many logs durable. To stage records
//     is to copy them into the journal.
//   - A hint is data that only saves time and can be rebuilt, such as an index file.
//   - The quarantine is the directory to which recovery moves bytes and files that it cannot use.
//
// # Invariants
//
//   - recovery point ≤ synced end ≤ durable end ≤ high watermark ≤ log end offset, and the recovery point never goes back.
//   - A record that has been staged in the journal keeps its offset and its position, whatever fails: see WriteBack.
//     A segment is synced before it is sealed or its file is closed.
//   - A batch is published whole or not at all. Its bytes and its index entry are written before one atomic store of
//     the log end offset, and readers never look past that.
//   - Offsets are assigned without gaps. An offset below the durable end is never given to another record.
//   - Each batch begins at the offset after the previous one, also across segments. Compaction leaves holes only within
//     batches, so indexes, cursors and committed offsets do not notice it. No checksum covers a base offset, so only
//     this rule reveals a damaged one.
//   - The log start offset never goes back, is durable before anything is removed, and never exceeds the synced end.
//   - A segment expires only when its greatest timestamp and its last append are both too old. A rewrite keeps that time.
//   - Compaction removes only superseded records, expired tombstones, records without a key, and aborted records. The
//     others keep their offsets, order and timestamps. It stops at the last stable offset and acts only on durable
//     markers. A marker outlives every batch of its transaction.
//   - Garbage collection removes only records that its caller does not need. It rewrites segments and keeps markers as
//     compaction does.
//   - The last stable offset is that of the first open transaction, or the log end. It never goes back, and no
//     transaction is ended by another one's marker.
//   - The bytes of a failed append are never published, and recovery cuts them.
//   - One failed sync or write of a segment fails the log. Appends and waiting acknowledgements
//     fail, and readers stop at the durable end, because memory may differ from the disk. The log has to be reopened,
//     through recovery: see Log.TrustedEnd and Log.NeedsReread.
//   - An index entry is trusted only if the batch that it points to confirms it. Otherwise the index is rebuilt. An
//     index that was rebuilt from a damaged segment does not hide the damage from a lookup by time.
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
//	  00000000000000000000.start        empty: shows read-only logs a log start inside a segment, see startmark.go
//	  00000000000000000000.log.cleaned  being written by compaction
//	  00000000000000000000.log.swap     complete: replaces every segment whose offsets it covers
//
// The number is the offset of the first record that the file may hold (its base offset), twenty digits.
//
// # Append
//
//  1. The producer's sequence is checked. A duplicate gets its original offsets.
//  2. The first append since Open creates the directory and marks the partition dirty, durably. The names of new
//     files are synced before a record in them is durable (prepare.go).
//  3. A full segment is sealed: the log cuts off its reserved space, writes its indexes, and syncs the files. The
//     recovery point moves to its end, durably. Then the next segment is created. So only the last segment reaches past
//     the recovery point.
//  4. Space is reserved in growing steps. A full disk is an error here and has no effect.
//  5. The batch gets its offset and leader epoch, and is copied into the segment, indexed and published.
//
// # Syncs
//
// Only one sync of a log runs at a time. It covers all callers that arrived during the previous sync (flush.go). The first of these
// callers is the leader. Before it syncs, it waits briefly for the callers of the previous sync to call again; see package gather.
//
// # Reading
//
// The segment list is a copy-on-write B-tree behind an atomic pointer. A Cursor loads the log end, takes a reference on
// the segment, and finds the batch through the index. It checks the CRC, the base offset and the leader epoch.
//
// A reader of committed records passes each batch to an AbortFilter. In a read-only log that works only until a writer opens the
// directory; a MarkerFilter works beside a writer too.
//
// Whatever reads a segment in order releases the pages behind it; see vfs.File.Release.
//
// The log and each cursor have a reference on a segment, which is unmapped when the last one is dropped. So files can be
// unlinked or swapped at once: a reader finishes its batch, and then looks up the next offset in the current list.
//
// # Retention and trimming
//
//  1. The active segment is rolled if it has reached its age, if all of it has expired, or by an EarlyRoll.
//  2. The log start moves, durably: past the expired segments, or to the offset given to TrimTo.
//  3. The segments before it leave the segment list and are unlinked. The batch of an open cursor stays valid.
//
// # Compaction
//
//  1. Each key after the cleaner point is mapped to its last offset, in bounded memory. Keys that do not fit wait for
//     the next pass.
//  2. The records that stay in one or more source segments are written to .cleaned and synced. If all records stay,
//     nothing is written.
//  3. The file is renamed to .swap, and the directory synced. From here on Open would finish the remaining steps.
//  4. The sources' other files are removed, and .swap is renamed to .log. The directory is synced after each.
//  5. The segment list is replaced. A cursor that is in a source reads its next batch from the new segment.
//
// # Garbage collection
//
//  1. Segments at the start that contain no needed record are removed as in retention.
//  2. Each later segment is read to estimate its garbage. The estimate is kept until the number of needed offsets in
//     the segment has risen, or has fallen by more than a quarter. gc_plan.go has the exceptions.
//  3. Segments that are at least a third garbage are grouped with small neighbours, and replaced as in compaction from
//     step 2 on.
//
// # Recovery
//
// Each Open removes a .cleaned file, finishes a .swap, and removes what lies before the log start. After an unclean
// shutdown:
//
//  1. Batches are read from the recovery point on. They come from the disk, and not from what a failed sync has left in
//     the page cache. The log ends at the first torn batch. A bad batch that no crash can explain is damage: the log
//     then continues after it, or refuses the file (scan.go).
//  2. The tail, which is any bytes after that end that are not zero, is copied to the quarantine directory, durably.
//     Later segments are moved there.
//  3. If there was a tail, the segment is cut and synced. Without the cut, a new batch of the same size could
//     overwrite the torn one, and an old batch after it would look valid again. A segment that ends with its last
//     batch is synced too, since an interrupted recovery may have cut it. Otherwise, without damage, nothing is
//     synced, so the durable end starts at the recovery point, even if the log ends later.
//  4. Producer state and open transactions come from the newest snapshot at or below the end, and the batches after it.
//  5. If the log ends below its recovery point, Open fails with *kafka.CorruptError and changes nothing. If the lost
//     offsets have been given up (Options.Skips), the log continues after them.
//
// After a crash in the middle of recovery, the next recovery gives the same result.
//
// # Locks
//
// The order is Log.compactMu (compaction or garbage collection), Log.segmentsMu (removing or swapping segments), Log.mu
// (appends, producer state), segment.mu (opening and loading), FileBudget.mu. groupCommit.mu is taken alone, no lock
// is taken under awaited.mu, and staging.mu comes before the journal's lock.
//
// To close a file of another log, a log tries the other's Log.mu and never waits for it. Sealing a segment holds Log.mu
// while it waits for its turn to sync, so the leader of a group commit takes no lock during its own turn. Readers take
// a lock only to open a sealed segment, to rebuild an index, and to refresh a read-only log.
//
// Calls that open files take turns (fileTurns). A reader's or a writer's turn comes before Log.mu, an opener's between Log.mu and
// segment.mu, and a namer's after groupCommit.running.
//
// # Not promised
//
// The package has no background goroutine and no timer. So it syncs appends only when a caller asks for that, or when a
// segment is sealed or closed. Only Retain, TrimTo, Compact and CollectGarbage remove records.
package log
