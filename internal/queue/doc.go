// Package queue hands each record of a queue's topics to one worker and keeps its state record by record. Kafka calls
// this a share group (KIP-932). It works on offsets and raw batches, and sees logs through Host and ledger.Log.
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
// # Where a change belongs
//
// This package follows a queue's topics, lets members join, loads the partitions and runs the rounds. All else is in its parts,
// the packages below this directory. A part imports only parts that stand lower in this list; tests/lint has the
// imports of each.
//
//	operator    Cancel, RunNow, Reschedule, Signal, Send, Erase, repairs and pauses, and the timeline for a caller
//	wait        Wait, and its tickets; package stall notices that all workers wait
//	intake      what producers ask: whether a record was a duplicate, replacements, and their throttle
//	overload    how many more jobs fit under MaxOpenJobs and MaxWait; bounds.go joins it to the producers' gate
//	query       Get and Scan; it has no state
//	member      the callers that ask for jobs: receivers, pools, external workers and Kafka clients, with their requests and rates
//	lease       the jobs in work: acknowledgements, deadlines, and a handler's transactions
//	unwind      what follows a cancelling: the job's descendants and its undos; and deadlines
//	mail        the messages of ids, and the jobs that they start
//	ids         which job has an id, and what outlives the job with its id; package succession orders unread successors
//	keys        what a key allows: its slots, its rate, and the line for them; the open jobs of keys, for bounds_keys.go
//	kinds       which worker runs which kinds, and the lines of jobs that wait for theirs
//	notes       what an unfinished job remembers: steps, signals and children
//	timeline    the events of a job
//	history     what is kept of finished jobs, and its room on the disk
//	deadletter  the copies of dead jobs, and their goroutine
//	poison      the jobs that may have crashed the process
//	stats       totals, and the figures of a partition
//	ledger      what all of these work on: settings, tables and logs, the lock, the time and the budget
//	rules       pure functions from a job and an event to the next state
//	records     batches and their cache; it knows no job
//	clock       the monotonic clock and the wall clock
//	callnote    the names and the JSON of the notes that a workflow's calls leave
//	identity    what tells the record of a job from all others, for tickets, tokens and Once
//
// A part is a plain value that is used under the queue's one lock. It owns its unexported fields and the keys of its subject in
// the tables (package jobtable). It changes a job only by an event, which apply.go passes to package rules. Where it needs this
// package, it declares an interface, which parts.go implements.
//
// A new part is made in addParts, and keeps its state for a partition in partitionParts. It learns of changes in
// partition.follow, can keep a job from starting in prepareStart, has its tasks in listTasks and its timer in arm, and is reset
// in restart and abandon.
//
// # A round
//
// The dispatcher serves the waiting requests in rounds (dispatch.go):
//
//  1. Classify (classify.go). It reads the new records below the durable end and the last stable offset, even while the queue is
//     paused. Each record gets its first state, or is dropped as a duplicate.
//  2. Maintain (maintenance.go). Scheduled jobs and retries that are due become ready, and each part does its tasks.
//  3. Choose (choose.go, next.go). Poison candidates come first. Then topics and partitions take turns. A partition without a ready
//     job is parked until its log or its timer wakes it. If it has records that are not durable yet, it stages them and offers them at
//     once, or else starts a sync.
//  4. Commit (commit.go). One synced batch stores the new attempts and all changes since the last commit. If it fails, the leases are
//     undone, and the changes go into the next batch.
//  5. Hand out. The leases start. The dispatcher waits for the workers to come back, for at most the time of the sync, so that quick
//     jobs share the next round.
//
// An acknowledgement takes effect in memory, and waits up to ledger.CommitDelay to share the commit of the next attempt.
//
// Each of the first three steps has a budget, so the dispatcher keeps the lock only for milliseconds, and a queue can fall
// behind its log. A call that needs an unread record then classifies it itself (package query), and producers wait for a round
// (package intake). On a full disk the queue classifies little more than its workers need (space.go).
//
// # Invariants
//
// invariants.go checks those that the state shows.
//
//   - Results follow from the order in which records arrive and jobs change, never from how far the queue has read. The
//     limits on the work of one round may delay a decision, but never change it.
//   - Only records that are durable or staged in the journal have a state. The sync that stores the state of a staged
//     record makes the record durable too. So the store never has the state of a record that its log can lose.
//   - No job starts at or above the last stable offset.
//   - A lease reaches its caller after its attempt is durable. A job is in work exactly while it has a lease.
//   - Changes take effect in memory at once, and the store follows, one atomic batch at a time. The changes of a failed
//     batch are part of the next one. Each step reads before it changes anything, and an acknowledgement needs no read.
//   - A table that has lost keys to damage is dropped, and the queue reads its records again. So jobs may run again,
//     but none is lost.
//   - Memory grows with the number of leases, not with the backlog, and an idle queue has no caches. Only
//     MaxOpenJobsPerKey adds a count for each key with open jobs. Each holder of the lock does a bounded amount of work.
//   - A numbered lease ends only by its holder or by its time, not with its member or this process.
//   - A pinned lease does not end. So a voucher in the store belongs to a job in work, and goes with its effect.
//   - A key has held jobs only while all its slots are taken, or its rate is used up.
//   - No descendant of a job starts once that has been cancelled with its tree. An undo is enqueued once, and a message
//     starts at most one job.
//   - At most one open job has a given id, and the id leads to it.
//   - A crash, or the silence of an external member, makes a job dead only if the job had been delivered alone. It takes
//     three crashes, of this process or of workers of Run.
//   - A worker that names kinds gets a job of another kind only if no worker has named that for kinds.Patience.
//   - Leases and delays follow the monotonic clock, and delays also count the host's sleep. After a restart the wall clock says how much
//     of a delay is left, which is at most the whole delay. Due times, and how long ids and dead jobs are kept, follow the wall clock. The
//     order of an id's jobs does not.
//     Those are removed only by the trusted time (package ledger), or when the history gives way on a full disk.
//
// Goroutines: a queue has a dispatcher while it has members or work, a copier while dead jobs lack their copies, and one for each
// log sync, undo or start that it waits for. An idle queue without waiting jobs has no timer.
//
// Locks: Coordinator.admin, then the lock of the queue's ledger, then whatever Host and Log take. The queue's lock is released
// for the syncs of rounds, logs and copies. Coordinator.mu, Queue.inbox and the locks of the cache and the throttle are leaves,
// so the broker can notify under any lock. So are the locks of the watches of ids and of a lease's running steps.
package queue
