// Package ledger is what all parts of a queue work on: its settings, a table of jobs beside the log of each partition, and the
// lock, the time and the budget under which those are used. It knows no reason for a change.
//
// Lock begins a turn; code that takes Mu itself calls Begin before it reads or changes jobs.
// All that is done in a turn has one time, and a budget that bounds how long the lock is
// held. Methods need the lock, unless they say otherwise.
//
// A part may read the exported fields. Only package queue sets them, except where a field says otherwise. A part changes a job
// only with Partition.Apply. It writes to a table only the keys of its own subject, and then calls Partition.MarkUnsaved.
//
// What the ledger cannot do itself, it asks of package queue through QueueCore and PartitionCore.
package ledger
