// Package processor runs the processors of package state. It knows keys and values only as bytes, and reaches the log only through
// a stream.Client.
//
//	inputs ----> loop ----> workspace ----> batch ----> one transaction: output, state, offsets, checkpoint
//	Update ---------------^     |                                |
//	View ---------------------> cache <--------------------------+  (or the follower, while another instance is the owner)
//
// Run joins an election (election.go). Until it wins, a follower reads the state topic into the cache (follow.go, store.go). The
// winner becomes the owner: it fences the last owner, reads the topic to its end, and begins a term (term.go). A term finds the
// offsets at which the inputs continue (positions.go). Its loop (loop.go) then takes the earliest record (inputs.go) or whatever
// is due before that record (duelist.go, clock.go), and calls the handler (attempt.go). Calls change the workspace, one at a time
// (call.go, window.go, workspace.go). The committer seals their changes as a batch, and commits that batch while the next one
// fills (commit.go).
//
// A checkpoint is the last record of each transaction. A mark is the key in a cache that says which checkpoint the cache holds. A
// listing is a record whose key sorts a window, a timer or an expiry by its time.
//
// There is one way to recover. Any failed commit ends the term and drops all that is not committed, and the next term begins at the log.
// Some faults are waited out without blaming a record: a codec's outage (postpone.go), a topic that is unknown for a moment
// (absence.go), and a wall clock that has gone back (wallclock.go).
//
// # Invariants
//
//   - A cache that has a mark holds exactly the state at the mark's checkpoint. Views read only such a cache, and only once the log
//     is known to have that checkpoint or a successor.
//   - The cache gets a batch after its commit, and before the next is sealed. A view waits for the batches that were committed before it.
//   - At most one batch is sealed and not applied. The workspace keeps the changes of that one and of the open one.
//   - An entry with a due time has exactly one listing, at that time or earlier.
//   - The clock's Closed passes a time only when each partition has a later record waiting, or has been read up to an end that
//     was fetched after that time had come.
//
// Locks are taken in this order: term.turn, term.mu, the client's list of processors, Processor.mu, a cache's locks.
package processor
