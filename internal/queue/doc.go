// Package queue hands each record of a queue's topics to one worker and keeps its state record by record. Kafka calls
// this a share group (KIP-932). It works on offsets and raw batches, and sees logs through Host and Log.
//
//	record ---> duplicate: finished
//	  |
//	  | classify
//	  v              due            a slot of its key              start           accept
//	Scheduled ------------> Held ----------------------> Fresh ---------> InWork ---------> finished
//	     (a job skips the states that it does not need)  or Ready          | |
//	                                                       ^  ^   release  | | reject, or the last attempt fails
//	                                                       |  + Retrying <-+ v
//	                                                       |              CopyPending ---> CopyFailed
//	                                                       |                 |                |
//	                                                       +---- RunNow --- Dead <------------+
//
// Cancel and the removal of its record finish a job in any state. A crash makes a job in work Ready, and repeated crashes a
// PoisonCandidate. A job behind an open transaction is Deferred until that ends.
//
// To follow a job from its record to its end, read these files in order:
//
//   - classify.go reads the record, and ids.go says whether it is a duplicate.
//   - transition.go has every change of state. apply.go stores the result in the partition's table (package jobtable).
//   - maintenance.go ends the waits for a time, and keys.go those for a slot.
//   - next.go chooses the job to start, and lease.go starts it and takes its acknowledgement.
//   - dispatch.go does all that in rounds, and commit.go stores each round with one sync.
//
// Stats (stats.go) and Scan (scan.go) read the jobs.
//
// Invariants, of which invariants.go checks those that the state shows:
//
//   - Results follow from the order of events, never from how far the queue has read. A budget may delay a decision, and
//     never changes it (budget.go, arrivals.go, catchup.go).
//   - Only records that are durable or staged in the journal have a state. Staged ones become durable with the batch that
//     has their state. So no stored state leads its log, and a partition that is reopened without its end invalidates none.
//   - No job starts at or above the last stable offset.
//   - A lease reaches its caller after its attempt is durable. A job is in work exactly while it has a lease.
//   - Changes hold at once and the store follows, one atomic batch at a time. What a failed batch held is part of the
//     next one. Each step reads before it changes anything, and an acknowledgement needs no read.
//   - A table that has lost keys is dropped. So a lost key repeats work and loses none.
//   - Memory follows the leases, not the backlog, and an idle queue has no caches. Each holder of the lock does a bounded
//     amount of work.
//   - A key has held jobs only while all its slots are taken.
//   - At most one open job has a given id, and the id leads to it.
//   - A crash, or the silence of a remote member, makes a job dead only if the job had been delivered alone.
//   - Leases and delays follow the monotonic clock. The wall clock carries a delay over a restart, and cannot make
//     what is left of it longer than the whole. Due times, and how long ids and dead jobs are kept, follow the wall
//     clock.
//
// Goroutines: a queue has a dispatcher while it has members or work (dispatch.go), a copier while dead jobs lack their
// copies (copier.go), and one for each log sync that it waits for. An idle queue without waiting jobs has no timer.
//
// Locks: Coordinator.admin, then Queue.mu, then whatever Host and Log take. Queue.mu is released for the syncs of
// rounds, logs and copies. Coordinator.mu, Queue.inbox and the locks of the cache and the throttle are leaves, so the broker
// can notify under any lock.
package queue
