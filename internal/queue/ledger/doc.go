// Package ledger holds what all parts of a queue work on: the queue's settings, a table of jobs beside the log of each partition, and the
// lock, the time and the budget under which these are used. It does not decide when a job changes.
//
// A turn is one period of work under the lock. Lock begins a turn; code that takes Mu itself calls Begin before it reads or changes jobs.
// Everything in a turn sees the same time, and shares a budget that bounds how long the lock is held. Methods need the lock, unless they
// say otherwise.
//
// A part may read the exported fields. Only package queue sets them, except where a field says otherwise. A part changes a job only with
// Partition.Apply. It writes to a table only the keys of its own subject, and then calls Partition.MarkUnsaved.
//
// The ledger calls back into package queue through QueueCore and PartitionCore.
package ledger
