// Package owner calls the handlers of one state, and commits their results. Changes take this way:
//
//	fetcher --> loop --> tables.State --> batch --> committer: one transaction of output, state, offsets and checkpoint
//	Update --------------^    |                         |
//	View ------------------> cache <--------------------+  (or the follower, while another instance is the owner)
//
// An owner fences the last one, loads the state, finds the offsets at which the inputs continue, and begins a term (owner.go,
// positions.go, serve.go). The loop asks the merge what is next, and calls the handler (loop.go, attempt.go) or lets the fetcher read
// (fetch.go, ends.go, ahead.go). The committer seals the calls as a batch, and commits that while the next one fills (batch.go,
// commit.go). Other goroutines reach the present term through a Writer (writer.go, update.go, erase.go).
//
// There is one way to recover. Any failed commit ends the term and drops all that is not committed, and the next term begins at the log.
// Some faults are waited out without blaming a record: a codec's outage (postpone.go), a topic that is unknown for a moment
// (absence.go), and a wall clock that has gone back (wallclock.go).
//
// # Invariants
//
//   - The cache gets a batch after its commit, and before the next is sealed. So at most one batch is sealed and not applied.
//   - A view waits for the batches that were committed before it.
package owner
