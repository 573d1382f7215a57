// Package cron enqueues recurring jobs: at each tick, which is a time that a schedule names, it produces a record, which a queue or a
// consumer then handles. It works on any stream.Client. See [the guide to recurring jobs].
//
// Run takes a few jobs that are written in the program. A Scheduler stores any number, which may change at any time.
//
// # Promises
//
//   - No tick is enqueued twice, whatever crashes, however the clock steps, and however many instances run.
//   - No tick is enqueued before its time.
//   - If ticks were missed because the program was down or the disk was full, only the latest is enqueued. The others
//     are logged.
//   - A new job gets no tick from before its first start. A job whose schedule or zone has changed gets none from before the change.
//
// # What is stored
//
// A Scheduler has a compacted topic with a record for each job, which includes its last tick. One transaction writes a tick's record and
// the job's new record. The encoding is in [the page on stored formats].
//
// With Run, each job has a named producer, "cron.<Name>", and all its state is in that producer's sequences.
// Sequences outlast their records, so retention does no harm.
//
//	in the job's partition   the last tick, in seconds since 1970
//	in _runnel_cron-0        the first start or the last skipped tick, in seconds since 1970, << 24
//	                         | a hash of schedule, zone and destination
//
// A job's record and its sequence are one write, so a crash leaves both or neither. After a restart or an error the
// latest tick is sent again, and the client drops it if it is there already.
//
// # Not promised
//
// A queue runs a job at least once, so a handler may see a tick again. With Run, deleting a job's topic forgets its last tick. If the
// clock was ahead and is set back, no tick is enqueued until it passes the last enqueued tick again. That is logged.
//
// [the guide to recurring jobs]: https://github.com/runnelmq/runnel/blob/main/docs/guides/cron.md
// [the page on stored formats]: https://github.com/runnelmq/runnel/blob/main/docs/dev/format.md
package cron
