// Package offline works on directories that no engine has open: it checks, repairs, dumps and imports.
//
// Check and Repair share one survey, so a dry run says exactly what a repair does. The survey reads the metadata
// (metadata.go), matches directories with partitions (directories.go), and describes each log as a list of pieces
// (partition.go, segments.go). It checks indexes and snapshots on the way (hints.go). Holes are filled from the
// quarantine where possible (quarantine.go), and get the markers that they must have contained (txns.go).
//
// # Terms
//
//   - A piece is a range of a log's offsets. A hole is a piece without valid batches.
//   - A hint is a file that is derived from the segments: an index or a snapshot.
//   - A donor is a file outside the log, such as one in the quarantine, that may contain batches for a hole.
//   - A leftover is a donor's batch that cannot go back into the log. It is copied to a new topic.
//
// # Invariants
//
//   - Check and Dump change no byte.
//   - What a crash can leave is not damage.
//   - Repair writes only new files, and moves the old ones to repair/<n>/old. An engine finds the directory as it was,
//     or fully repaired, or refuses it (journal.go).
//   - A record keeps its offset, and a repaired log ends at or after every offset known to have been used.
//   - A transaction that has lost its marker is committed only with proof.
//   - An imported topic appears in one write of the metadata store. Until then it is a pending deletion.
package offline
