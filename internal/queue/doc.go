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
// Cancel, a record that replaces it, and the removal of its record finish a job in any state. A handler that suspends its job
// makes it Scheduled. A crash makes a job in work Ready, and repeated crashes a PoisonCandidate. A job behind an open
// transaction is Deferred until that ends.
//
// To follow a job from its record to its end, read these files in order:
//
//   - classify.go reads the record, and ids.go says whether it is a duplicate.
//   - transition.go has every change of state. apply.go stores the result in the partition's table (package jobtable).
//   - maintenance.go ends the waits for a time, and keys.go those for a slot.
//   - next.go chooses the job to start, and lease.go starts it and takes its acknowledgement.
//   - dispatch.go does all that in rounds, and commit.go stores each round's changes with one sync.
//
// The end of a job (end.go) goes to the history (history.go), to the callers of Wait (wait.go) and to its parent
// (children.go). A handler can keep notes (notes.go), and commit records together with a note or the job's end (pin.go).
// Stats (stats.go) and Scan (scan.go) read the jobs.
//
// The records of one id form a line of succession: replace.go passes the id on, successors.go orders the records that are
// unread, and versions.go the dead jobs. cancel.go and revive.go have the calls of an operator.
//
// Invariants, of which invariants.go checks those that the state shows:
//
//   - Results follow from the order in which records arrive and jobs change, never from how far the queue has read. The
//     limits on the work of one round may delay a decision, but never change it (budget.go, arrivals.go, catchup.go).
//   - Only records that are durable or staged in the journal have a state. The sync that stores the state of a staged
//     record makes the record durable too. So the store never has the state of a record that its log can lose.
//   - No job starts at or above the last stable offset.
//   - A lease reaches its caller after its attempt is durable. A job is in work exactly while it has a lease.
//   - Changes take effect in memory at once, and the store follows, one atomic batch at a time. The changes of a failed
//     batch are part of the next one. Each step reads before it changes anything, and an acknowledgement needs no read.
//   - A table that has lost keys to damage is dropped, and the queue reads its records again. So jobs may run again,
//     but none is lost.
//   - Memory grows with the number of leases, not with the backlog, and an idle queue has no caches. Each holder of the
//     lock does a bounded amount of work.
//   - A numbered lease ends only by its holder or by its time, not with its member or this process (numbered.go).
//   - A pinned lease does not end. So a receipt in the store belongs to a job in work, and goes with its effect.
//   - A key has held jobs only while all its slots are taken.
//   - At most one open job has a given id, and the id leads to it.
//   - A crash, or the silence of a remote member, makes a job dead only if the job had been delivered alone.
//   - Leases and delays follow the monotonic clock. After a restart the wall clock says how much of a delay is left,
//     which is at most the whole delay. Due times, and how long ids and dead jobs are kept, follow the wall clock.
//     Those are removed only by the trusted time (expiry.go), or when the history gives way on a full disk (history_shed.go).
//
// Goroutines: a queue has a dispatcher while it has members or work (dispatch.go), a copier while dead jobs lack their
// copies (copier.go), and one for each log sync that it waits for. An idle queue without waiting jobs has no timer.
//
// Locks: Coordinator.admin, then Queue.mu, then whatever Host and Log take. Queue.mu is unlocked for the syncs of
// rounds, logs and copies. Coordinator.mu, Queue.inbox and the locks of the cache and the throttle are leaves, so the
// broker can notify under any lock.
package queue
