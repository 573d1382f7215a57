// Package jobtable stores the unfinished jobs of a queue. A Table holds the jobs of one partition by offset, with an index for
// each order in which the queue needs them. Its memory does not grow with the number of jobs. The package knows no rule about
// jobs: it stores what package queue decides.
//
// It saves space and writes in four ways, which its callers do not see:
//
//   - A span is a range of neighbouring jobs with the same status. It costs as much as one job. Append forms spans, and Put
//     splits them.
//   - A job is young if it has changed since the last checkpoint. A young job is kept in memory, and its key in the store is
//     missing or outdated. A commit makes the changes durable by writing a delta: one key for each topic, which lists the
//     changes. Most jobs are finished before they get a key. Notes can be young too (notes_young.go).
//   - A checkpoint is a commit that writes all that is young as keys, and deletes the deltas. After a checkpoint, only the first
//     entries of each index, its head, and the lines of the busy keys stay in memory.
//   - A page is one row of the store with neighbouring entries of an index (page.go). Only the draft, through which all stored keys
//     are read and written, knows pages.
//
// Besides its jobs, a table stores their notes (notes.go) and timelines (event.go), the links from children to their parents
// (children.go), the work that remains for cancelled jobs (ending.go), and the history of finished jobs (history.go). A Topic
// stores the mailboxes of ids (mail*.go). A Translation moves all of this state to a copy of the log that has other offsets.
//
// Invariants
//
//   - Spans do not overlap, and lie below Table.Next. An offset below Next without a job is finished.
//   - Indexes, counts, key queues and ids are derived from the jobs. Only Put changes them, so loading can rebuild them by
//     replaying the deltas.
//   - A change takes effect at once. It stays in memory until a commit of it has succeeded, so no change is lost when the store fails.
//   - Put reads before it changes anything. It needs no read to end the attempt of a job.
//   - Pages do not overlap. A checkpoint reads the pages that it changes, so it gives the same result if it is repeated.
//   - The notes of a job are either all young or all stored.
//   - Every commit includes all changes so far. After a failed commit, the next commit is a checkpoint.
//
// docs/dev/format.md describes the stored bytes. Nothing here is safe for concurrent use, but a Topic may be used while a batch
// that it has filled is being committed.
package jobtable
