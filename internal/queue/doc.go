// Package queue hands each record of a queue's topics to one worker and keeps its state record by record. Kafka calls
// this a share group (KIP-932). It works on offsets and raw batches, and sees logs through Host and Log.
//
//	          due          a place of its key        Acquire           Accept
//	Scheduled ---> (Held) -------------------> Ready -------> InWork ---------> finished
//	                                            ^  ^           | |
//	                                            |  + Retrying -+ | Reject, or the last attempt fails
//	                                            |                v
//	                                            |              Dying (until a dead-letter copy is durable)
//	                                            |                |
//	                                            +---- RunNow -- Dead
//
// Terms
//
//   - A plain record has no id, no due time and no limited key. Until its first attempt fails it is only part of a run.
//   - A run is a range of offsets with one status (runs.go). Runs are in memory. Below their floor, and in a finished
//     run, an offset is finished unless the book has it.
//   - The book (meta.JobBook) has an entry for every other job, and is in the store.
//   - Intake reads a record for the first time, and decides between the two (intake.go).
//   - A chore is one small step of the work that no caller asks for, such as making a job ready (chores.go).
//   - A round is one pass of the dispatcher: do chores, lease jobs, store their attempts with one sync, hand them out.
//   - A suspect is a job that was in work during repeated crashes: perhaps a poison message (crashes.go).
//   - A guest is a worker in another process (guest.go). A session holds its jobs (session.go).
//
// Invariants
//
//   - Only offsets below the last stable offset have a state, and only if they are durable or staged in the journal.
//     Staged ones become durable with the batch that has their state. So no stored state leads its log, and a
//     partition that is reopened without its end invalidates none.
//   - A lease reaches its caller after its attempt is durable. A job has at most one lease.
//   - Changes hold at once and the store follows, one atomic batch at a time. What a failed batch held is part of the
//     next one. Each step reads before it changes anything, and an answer needs no read.
//   - An offset at or above the stored floor without a run is available, and a book that has lost keys is dropped. So
//     a lost key repeats work and loses none.
//   - Memory follows the leases, not the backlog. Each holder of the lock does a bounded amount of work; see budget.
//   - A key has held jobs only while all its places are taken, or one is about to be passed on (keys.go).
//   - At most one open job has a given id (ids.go).
//   - A crash, or the silence of a guest, makes a job dead only if the job had been delivered alone.
//   - Leases and delays follow the monotonic clock. The wall clock carries a delay over a restart, and cannot make
//     what is left of it longer than the whole. Due times, and how long ids and dead jobs are kept, follow the wall
//     clock.
//
// Goroutines: a queue has a dispatcher while it has members or work (dispatch.go), a copier while jobs are dying
// (copier.go), and one for each log sync that it waits for. A queue without open jobs has no timer.
//
// Locks: Coordinator.admin, then Queue.mu, then whatever Host and Log take. Queue.mu is released for the syncs of
// rounds, logs and copies. Coordinator.mu and Queue.inbox are leaves, so the broker can notify under any lock.
package queue
