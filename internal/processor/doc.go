// Package processor runs the processors of package state. It knows keys and values only as bytes, and reaches the log only through
// a stream.Client. This package is the life of an instance, and those below it know nothing of that life:
//
//	watermark   the merge of the partitions, and the clock
//	tables      tables, windows and timers, as calls and views see them
//	follower    from the state topic and the lookups to their caches
//	spread      which instance runs which shard
//	placement   which shard has a key
//	look        a state as tools read it, without its program
//	export      the file of a state
//	repair      the import of such a file
//	advice      the commands that errors name
//	cache       a cache, in pebble
//	fastjson    JSON for plain types
//	form        the stored form
//	poll        how readers wait
//	fault       the errors that all parts share
//
// Changes take this way:
//
//	fetcher --> loop --> tables.State --> batch --> committer: one transaction of output, state, offsets and checkpoint
//	Update --------------^    |                         |
//	View ------------------> cache <--------------------+  (or the follower, while another instance is the owner)
//
// A run joins an election (run.go, election.go), and is a standby until it wins. A reader only follows (reader.go).
// The owner fences the last one, loads the state,
// finds the offsets at which the inputs continue, and begins a term (owner.go, positions.go, serve.go). The loop asks the merge what
// is next, and calls the handler (loop.go, attempt.go) or lets the fetcher read (fetch.go, ends.go, ahead.go). The committer seals the
// calls as a batch, and commits that while the next one fills (batch.go, commit.go). All parts report on a monitor, where callers wait
// (status.go).
//
// Shards are processors that share a directory, their lookups and a budget of memory (shards.go). In place of an election, one
// membership gives each its role (membership.go, assignor.go, role.go). An owner checks the keys (misplaced.go).
//
// There is one way to recover. Any failed commit ends the term and drops all that is not committed, and the next term begins at the log.
// Some faults are waited out without blaming a record: a codec's outage (postpone.go), a topic that is unknown for a moment
// (absence.go), and a wall clock that has gone back (wallclock.go).
//
// # Invariants
//
//   - The cache gets a batch after its commit, and before the next is sealed. So at most one batch is sealed and not applied.
//   - A view waits for the batches that were committed before it.
//
// Locks are taken in this order: term.turn, term.mu, the client's list of processors, Processor.mu, the monitor's, a cache's. The
// membership's comes before a monitor's, and is taken under the locks of a consumer and of a group.
package processor
