// Package backup copies a running engine into a directory, updates such a copy, and checks one against its list of
// files. A restore is a backup of a read-only engine. The package sees the broker through Source.
//
// Run does the following, in order:
//
//  1. Lock the destination, and finish a switch that was interrupted (destination.go).
//  2. Capture the store and all logs at one instant, and pin their files by hard links in the source (capture.go).
//  3. Build a whole data directory in the destination's staging directory: the store (meta.go), then the logs
//     (copy.go), reusing the unchanged files of the older backup (update.go).
//  4. List the staged files in BACKUP (list.go). A restore has no list.
//  5. Open the staged directory read-only, and verify what no earlier backup has verified (verify.go).
//  6. Replace the destination's RUNNEL. This is the commit point. Then move the staged files into the destination itself.
//
// Invariants
//
//   - A backup contains what a kill at its instant would have left: the logs have every record that the store refers to,
//     and the store has every write that a record relies on.
//   - After an error or a crash, the destination contains the older backup or the new one, whole. An unfinished first
//     backup cannot be opened.
//   - An update never changes the bytes that the older list covers. It only appends to a file that has no other hard
//     link.
//   - Only sealed files are shared with the source. A log calls log.Unshare before it writes to one.
//   - A directory that has been opened for writing is no backup any more (Promote), and no backup replaces it.
//   - On the engine's file system, a backup runs out of space before appends do.
//   - No file of the copy is less private than its original, where the file system has permissions.
//
// Not guaranteed: an update trusts the sizes, times and ids of files, unless Options.Reread is set. So it does not
// notice that the backup's disk has damaged a file.
//
// Readers of a backup use Inspect, which compares its files with the list (survey.go). The package starts no goroutine.
package backup
