// Package journal lets one sync stand for the syncs of many files. It is a redo journal: the unsynced ends of segments
// and of the store's write-ahead log are copied into one file, and only that is synced. Readers never see it. After a
// crash, the copies are written back before anything else reads those files.
//
// # Terms
//
// A target is a file that the journal makes durable, and a Writer is the target's owner. To stage bytes is to copy them
// into the open round. A round is one write and one sync of the journal. A writer holds the journal from the moment
// that it stages bytes until it reports that its own file is synced.
//
// # Invariants
//
//   - A staged byte never changes in its target, unless the whole file is removed or replaced. So writing it back is
//     right at any time, in any order and any number of times, if the file is still the same.
//   - A round succeeds only after it is synced, and only if all earlier rounds have succeeded. So whatever was staged
//     earlier is durable too: that is how metadata never leads the records that it refers to.
//   - A round is whole or void. Only the last one can be torn, so an invalid round before a valid one is damage.
//   - No byte is overwritten or removed while a writer holds it.
//   - The journal is never needed for progress. If it is full or has failed, it refuses, and writers sync their own
//     files. A failed sync of the journal is not retried, and says nothing about the targets.
//   - RUNNEL names the journal from before its first round until nothing needs it. Releases that do not know the
//     journal refuse the directory for that time. Files that RUNNEL does not name are void.
//
// # Space
//
// There are two files, which are overwritten in turns: a sync is quickest where the blocks exist. Each turn is a
// generation. The owner of the journal syncs the targets in the background, which frees the older file.
//
// # Locks
//
// Journal.turn is held across a round's write and sync, and to create or remove the files. Journal.mu is a leaf.
package journal
