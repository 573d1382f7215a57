// Package jobtable stores the unfinished jobs of a queue. A Table is the jobs of one partition by offset, with an index
// for each order in which the queue needs them. Its memory does not grow with the number of jobs. The package knows no
// rule about jobs: it stores what package queue decides.
//
// It saves space and writes in three ways, which its callers do not see:
//
//   - A span is neighbouring jobs with the same status. It costs as much as one job. Append forms spans, and Put splits
//     them.
//   - A young job has changed since the last checkpoint. It is kept in memory, and its key in the store is missing or
//     outdated. A commit makes the changes durable as a delta: one key for each topic, which lists them. Most jobs are
//     finished before they get a key of their own.
//   - A checkpoint is a commit that writes a key for each young job, and deletes the deltas. Only the first entries of
//     each index then stay in memory.
//
// Besides its jobs, a table has their notes (notes.go) and timelines (event.go), the links of children to their parents
// (children.go), what is left to do for cancelled jobs (ending.go), and the history of finished jobs (history.go). A Topic has the
// mail of ids (mail*.go).
// A Translation carries all that over to a copy of the log with other offsets.
//
// Invariants
//
//   - Spans do not overlap, and lie below Table.Next. An offset below Next without a job is finished.
//   - Indexes, counts, key queues and ids follow from the jobs. Only Put changes them, so loading can replay the deltas.
//   - A change takes effect at once. It stays in memory until a commit of it has succeeded, so a failed store loses none.
//   - Put reads before it changes anything. It needs no read to end the attempt of a job.
//   - Every commit has all changes so far. After a failed one, the next is a checkpoint.
//
// docs/dev/format.md has the stored bytes. Nothing here is safe for concurrent use, but a Topic may be used while
// a batch that it has filled is being committed.
package jobtable
