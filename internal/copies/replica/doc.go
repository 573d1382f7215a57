// Package replica keeps a copy of an engine in an object store, restores it, and decides which of several instances may
// write to it. The package sees the broker through Source. docs/dev/format.md describes the objects.
//
// # Terms
//
//   - A capture fixes one instant of the engine: the ends of all logs, and the metadata.
//   - An increment is an object that says what has changed since the increment before it. Their numbers have no gaps.
//   - An extent is a range of bytes in an object. A file is a list of extents, and so is the stream of metadata changes.
//   - The manifest lists all files, and the metadata, as of one increment.
//   - A base is an increment that carries the whole manifest, so that a reader can start there.
//   - A purge is a base that names no object with deleted bytes. There is one each day.
//   - A claim is a writer's first increment, and its number is the writer's term. A heartbeat is an increment without
//     changes. A released increment is a writer's last.
//
// # Invariants
//
//  1. An increment holds what a kill at its instant would have left, and the directory has that durably first.
//  2. Increments form one chain. Clocks decide when to claim, and never which claim has won: only Store.Create does.
//  3. All that an increment names exists before it. An object that a manifest has dropped is never named again.
//  4. A fenced writer's next name is that of its successor's claim, and claims are never deleted.
//  5. Progress covers a barrier only once the chain has its writes, so every successor has them.
//  6. A restored directory is whole, or cannot be opened.
//  7. Progress stands still while the copy is known to be gone.
//
// # Writing
//
// The writer (writer.go) repeats these steps, at most once in each interval:
//
//  1. Pin the logs that have changed, pause appends, and note the end of the metadata changes and of each log (capture.go).
//  2. Copy small tails into memory, link other files, and unpin the logs (pins.go).
//  3. Wait until the logs are durable.
//  4. Upload the bytes that the manifest lacks (upload.go, packer.go).
//  5. Store the directory's lineage with a sync, which makes the metadata durable.
//  6. Create the next increment, with the same bytes in each attempt. Only then change the manifest (append.go).
//
// A capture that fails before step 6 is dropped, and the next one reuses its uploads. Bases are built in the background
// (maintenance.go, base.go, rewrite.go). Once a base is older than Keep, all that only earlier times need is deleted
// (collect.go).
//
// One listing in each takeover delay shows that the newest base is still there, and finds the notes of the standbys (notes.go).
// Each hour, an audit looks for all objects that the newest state needs, and a base then replaces the lost ones (audit.go,
// tiers.go). The timeout of a transfer depends on the measured rate of the link (link.go). A copy in Google's store continues if
// its KMS key is refused (key.go).
//
// # Opening
//
// Acquire (standby.go) reads the chain (follower.go), compares it with the directory (directory.go), and downloads what the
// directory lacks (download.go, reuse.go). An outdated directory keeps its data until all that it lacks has been read
// (replace.go, tails.go). Acquire then follows the chain until the writer has released it or has been silent for its takeover
// delay, and claims it. After a handover, the new writer's takeover delay is short for a while (probation.go).
//
// Not guaranteed: without Options.Sync, a writer that cannot reach the object store keeps running, even after another has taken over.
package replica
