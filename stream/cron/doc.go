// Package cron enqueues recurring jobs: at each tick of a schedule it produces a record, which a queue or a consumer
// then handles. It works on any stream.Client. docs/guides/cron.md shows it in use.
//
// # Promises
//
//   - No tick is enqueued twice, whatever crashes, however the clock steps, and however many instances run.
//   - No tick is enqueued before its time.
//   - Ticks that were missed, while the program was down or the disk was full, give one job: that of the latest.
//   - A new job gets no tick from before its first start. Nor does one whose schedule, zone or destination has changed.
//
// # What is stored
//
// Each job has a named producer, "cron.<Name>", and all its state is in that producer's sequences. They outlast the
// records, so retention does no harm.
//
//	in the job's partition   the last tick, in seconds since 1970
//	in _runnel_cron-0        the first start: seconds since 1970 << 24 | a hash of schedule, zone and destination
//
// A job's record and its sequence are one write, so a crash leaves both or neither. After a restart or an error the
// latest tick is sent again, and the client drops it if it is there already.
//
// # Not promised
//
// A queue runs a job at least once, so a handler may see a tick again. Deleting a job's topic forgets its last tick. A
// clock that was ahead has used up the ticks until the time that it showed; Run logs that.
package cron
