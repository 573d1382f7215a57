// Package queue hands each record of a queue's topics to one worker and keeps its state record by record. Kafka calls
// this a share group (KIP-932). It works on offsets and raw batches, and sees logs through Host and Log.
//
//	            Acquire           Accept
//	Available ----------> InWork --------> Finished
//	  ^   ^                 | |
//	  |   +-----------------+ | Reject, or the last attempt fails
//	  |    Release, Return,   v
//	  |    lease ends, crash  Dying (only with a dead-letter topic, until the copy is durable)
//	  |                       |
//	  +------- Redrive ----- Dead
//
// Terms
//
//   - A run is a range of offsets with one status (runs.go). All offsets below the floor are finished.
//   - A round is one pass of the dispatcher: lease records, store their attempts with one sync, hand them out.
//   - A suspect is a record that was in work during repeated crashes: perhaps a poison message. It is delivered alone,
//     with no other lease in the queue, so that one more crash convicts it and no other record.
//
// Invariants
//
//   - Only offsets below the last stable offset have a state, and only if they are durable or staged in the journal.
//     Staged ones become durable with the batch that has their state. So no stored state leads its log, and a
//     partition that is reopened without its end invalidates none.
//   - A lease reaches its caller after its attempt is durable. A record has at most one lease.
//   - Memory holds the truth and the store follows, one atomic batch at a time. What a failed batch held is part of
//     the next one.
//   - An offset at or above the floor without a stored run is available. So a lost key repeats work and loses none.
//   - Neighbouring runs differ, and the first is not finished. Memory and keys follow the open and dead records.
//   - A crash makes a record dead only if the record had been delivered alone.
//   - Leases and delays follow the monotonic clock. The wall clock carries a delay over a restart, and cannot make
//     what is left of it longer than the whole.
//
// Goroutines: a queue has a dispatcher while it has members or work (dispatch.go), a copier while records are dying
// (copier.go), and one for each log sync that it waits for. An idle queue has no timer.
//
// Locks: Coordinator.admin, then Queue.mu, then whatever Host and Log take. Queue.mu is released for the syncs of
// rounds, logs and copies. Coordinator.mu and Queue.inbox are leaves, so the broker can notify under any lock.
package queue
