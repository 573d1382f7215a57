// Package bound lets a topic or a queue say that it is full. It knows neither: each has a Gate, with a function that measures how much
// more fits.
//
//	gate.go     the room of one bound
//	line.go     the calls that wait for it, and the places of producers that come back
//	set.go      the gates that a record must pass, and its ticket
//	caller.go   how a producer meets a bound: what is exempt, and how long it waits
//	turns.go    how Runnel's own loops wait for room between their attempts
//	scope.go    the records of a call or a transaction, which are checked once
//	keygate.go  the room of each key of a queue
//	keyline.go  the turns of other processes that wait for a key
//	keys.go     how a producer meets that bound
//	wire.go     what a server and the cluster's client tell each other
//
// Measuring is too slow for each record. So a gate hands out the room that it has last measured, and measures again when that is used up,
// or after Reading.HoldsFor. A record counts from when it passes the gate until its Ticket is settled. By then it is in the log, where the
// next measurement finds it, or it has failed.
//
// # Invariants
//
//   - A bound is soft: while any room is left, a load of any size passes.
//   - Callers that wait get room in the order of their arrival, and before any caller that has not waited.
//   - A place gets its turn in that order too, but takes no room until its producer is back. So turns can exceed a bound.
//   - A caller that waits measures again after each Gate.Changed, and after Reading.HoldsFor. So a missed call of Changed only delays it.
//   - An exempt record neither waits nor measures.
//   - A caller that waits for a key holds no room of a queue, and a key that is not in use takes no memory.
//   - A gate has no goroutine, and an unused gate has no timer.
//
// Locks: the measuring locks are held while the owner measures, and all other locks are leaves.
package bound
