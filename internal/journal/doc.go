// Package journal lets one sync stand for the syncs of many files. It is a redo journal: the unsynced ends of segments
// and of the store's write-ahead log are copied into one file, and only that is synced. Readers never see it. After a
// crash, the copies are written back before anything else reads those files.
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
//   - A sync group succeeds only after it is synced, and only if all earlier ones have succeeded. So whatever was
//     staged earlier is durable too, and metadata is never durable before the records that it refers to.
//   - A sync group counts whole or not at all. Only the last one can be torn, so an invalid group before a valid one is
//     damage.
//   - No byte is overwritten or removed while a writer relies on it.
//   - The journal is never needed for progress. If it is full or has failed, it refuses, and writers sync their own
//     files. A failed sync of the journal is not retried, and says nothing about the targets.
//   - RUNNEL names the journal from before its first sync group until nothing needs it. Versions that do not know the
//     journal refuse the directory for that time. A journal that RUNNEL does not name is ignored.
//
// # Space
//
// There are two files, which are overwritten in turns: a sync is quickest where the file's blocks are already
// allocated. Each turn is a generation. The owner of the journal syncs the targets in the background, which frees the
// older file.
//
// # Locks
//
// Journal.turn is held across a sync group's write and sync, and to create or remove the files. No lock is taken under
// Journal.mu.
package journal
