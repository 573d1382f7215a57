// Package state processes streams with tables, windows and timers, exactly once, on any stream.Client.
// docs/guides/state.md shows it in use.
//
// A [Processor] calls a handler for each record of an [Input], one at a time. Through its [Tx], the handler changes any keys of a
// [Table], a [Window] or a [Timer], reads a [Lookup], and produces to an [Output]. All that commits together with the record's position,
// so each record takes effect once, whatever crashes. Other goroutines read with [Processor.View], and write with [Processor.Update].
//
// Those six types only declare names and codecs. Make them variables of a package, and use them with any processor.
//
// # Failures
//
// A handler may run more than once for a record, and only its last run counts. So it must have no effect outside its Tx: for that,
// produce the record of a job. Tx has no method that returns an error. Its first error fails the call, and [Tx.Err] returns it.
//
//   - A record that does not decode, or whose handler returns stream.Reject, goes to the topic <Name>.dead. It has had no effect.
//   - After any other error or panic, the call's changes are dropped, and it runs again after a backoff. The input waits meanwhile.
//   - A record that comes after its window has closed is copied to the topic <Name>.late. It has had its other effects.
//
// # Time
//
// A processor has one clock, which follows its records and never goes back. A record moves it to the earliest of its time, its
// Timestamp and the wall clock, and partitions are merged by that. When no record comes, the clock goes on by itself: see [Config.Idle].
// Windows close, timers fire and keys expire in the order of their times, before the record that moves the clock past them. Times are whole
// milliseconds.
//
// # Where the state is
//
// The state is in the compacted topic _runnel_state.<Name>, so backups, the remote copy and the move to Kafka cover it. [Config.Dir]
// is only a cache. Instances with one Name elect an owner, which runs the handlers. The others keep their caches warm, and serve View.
package state
