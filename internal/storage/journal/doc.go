// Package journal lets one sync replace the syncs of many files. It is a redo journal: the unsynced ends of segments and of the
// store's write-ahead log are copied into one file, and only that file is synced. Readers never see the journal. After a crash,
// the copies are written back before anything else reads the original files.
//
// # Terms
//
// A target is a file that the journal makes durable, and a Writer is the target's owner. To stage bytes is to copy them
// into the open sync group. A sync group is the bytes that share one write and one sync of the journal. A writer relies
// on the journal from the moment that it stages bytes until it reports that its own file is synced.
//
// # Invariants
//
//   - A staged byte never changes in its target, unless the whole file is removed or replaced. So writing it back is
//     right at any time, in any order and any number of times, if the file is still the same.
//   - A sync group succeeds only after it is synced, and only if all earlier sync groups have succeeded. So whatever was staged
//     earlier is durable too, and metadata is never durable before the records that it refers to.
//   - A sync group counts whole or not at all. Only the last one can be torn, so an invalid group before a valid one is
//     damage.
//   - No byte is overwritten or removed while a writer relies on it.
//   - The journal is never needed for progress. If it is full or has failed, it refuses new bytes, and writers sync their own
//     files. A failed sync of the journal is not retried, and says nothing about the targets.
//   - The file RUNNEL names the journal from before its first sync group until no writer relies on it. Versions that do not know
//     the journal refuse the directory for that time. A journal that RUNNEL does not name is ignored.
//
// # The steps of a sync
//
//  1. A caller syncs its own file if more than MaxEnd of it is unsynced, or if its producer writes in bulk (inBulk in package
//     stream). It also does so if no other file needs a sync, unless a crowd, that is, many callers with small records, waits for
//     this file (sharing.go).
//  2. Otherwise it copies the unsynced end from the segment, checks the copy, and stages it (log/journal.go).
//  3. A metadata batch joins the sync group of the records that it refers to, or a later one, and reaches pebble's own
//     file only after that sync. If the journal refuses the batch, the store first waits until those records are durable
//     (meta.Condition).
//  4. The first caller to wait writes and syncs for all (syncgroup.go). If that fails, each caller syncs its own file.
//  5. The broker's flusher syncs the segments themselves after 10 s, or when one of the journal's files is half full.
//  6. After a crash, the broker writes the bytes back before it opens the store (broker.Replay). If only the process
//     died, the segments lack nothing. They are then only compared, and the old journal stays until they are synced.
//     Read-only engines and tools see the journal's bytes through a view of the file system.
//
// The journal is not kept in the store, because pebble would write each byte a third time, and producers would depend on pebble.
//
// # Space
//
// There are two files, which are overwritten in turns: a sync is quickest where the file's blocks are already
// allocated. Each turn is a generation. The owner of the journal syncs the targets in the background, which frees the
// older file. A file grows to MaxFileBytes, or to a sixty-fourth of the file system if that is less.
//
// # Locks
//
// Journal.turn is held across a sync group's write and sync, and to create or remove the files. No lock is taken under
// Journal.mu.
package journal
