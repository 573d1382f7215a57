// Package follower keeps an instance's caches: it copies the state topic into one, and the topics of the lookups into another. It joins
// no group and produces nothing.
//
// A Directory has the files. A Store is the cache of the state with its mark, the key that says which checkpoint the cache holds. A
// Follower fills the Store from the log, until the instance becomes the owner and advances the Store with its own commits. Each of
// them shows in a Status which cache may be read. A cache whose state the log has lost is kept aside (previous.go, kept.go).
// Tools use the same parts in a temporary Directory (scratch.go), which they can also fill from another cache
// or from a damaged topic (salvage.go).
//
// # Invariants
//
//   - A cache that has a mark holds exactly the state at the mark's checkpoint.
//   - The Status has only such a cache, and only once the log is known to have that checkpoint or a successor.
package follower
