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
//   - A tick that is enqueued again after a restore has the same stream.Delivery.Token. No other tick has it, in any installation.
//
// # Edge cases
//
//   - If a job in time.Local moves to a host in another zone, that is a change of its zone.
//   - If the host gets another name or address, nothing changes.
//   - A tick's token derives from the id of the topic _runnel_cron, or of the scheduler's topic. So a restored backup counts as the same
//     installation, even if it runs beside the original.
//   - If retention removes the records, nothing changes.
//   - In the metrics, each job of Run is a producer cron.<Name>. A Scheduler counts in the totals of the unnamed producers.
//   - If the job's topic is deleted and created again, the next start of cron.Run enqueues the latest tick again, and logs the
//     earlier ones as missed; a Scheduler does not.
//   - A job of Run that you take out of the program is still listed, which does no harm. To remove it from the lists, delete its records
//     from _runnel_cron. The command and the web page show such a job as "not running" when they are connected to the running
//     program.
//   - If one job's partition does not answer, each attempt to write to it can delay a scheduler's other jobs by 20 s.
//   - Behind a slow link to a cluster, a scheduler enqueues fewer ticks at a time. Each call of Set or Remove must cross the link
//     within 10 s, which at 128 kbit/s is less than 160 kB. So must a single tick, which has twice the size of its job.
//
// # Ticks that give no job
//
// The logged line has the job's name, the number of ticks, and the first and the last of them. The level depends on the cause:
//
//   - For ticks that were missed, and merged into the latest, it is Warn.
//   - For ticks that were skipped by SkipIfOpen or MaxLateness, it is Info, with the reason.
//   - For ticks that were missed before a change of the schedule, it is Warn; cron.Run does not know the old schedule, and logs
//     only the change, as Info.
//
// These lines are rate-limited. A job's first line is logged at once, and one more line sums up the rest of that minute. For each of
// the three causes, up to 20 jobs a minute get lines of their own, and all other jobs share one line. Counting stops at 10 000 ticks,
// except for @every schedules, and the line then says ticks_at_least.
//
// # Virtual time
//
// A virtual year takes only as much real time as the jobs' own work, unless something wakes up regularly:
//
//   - With a Scheduler or other transactions, Options.WallClock, OffsetRetention, or a compaction lag, the engine may check for old
//     data every 30 virtual seconds, a million times a year. Raise Options.CleanInterval to an hour, with streamtest.WithOptions.
//   - With Options.WallClock, and scheduled jobs in a queue, the queue reads that clock every second.
//   - With the WallClock of Config or SchedulerConfig, which lets the test step the clock, that clock is read once a minute.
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
