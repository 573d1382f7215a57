// Package state processes streams with tables, windows and timers, exactly once, on any stream.Client. See [the guide to processors].
//
// A [Processor] calls a handler for each record of an [Input], one at a time. Through its [Tx], the handler changes any keys of a
// [Table], a [Window] or a [Timer], reads a [Lookup], and produces to an [Output]. All that commits together with the record's position,
// so each record takes effect once, whatever crashes. Other goroutines read with [Processor.View], and write with [Processor.Update].
//
// A [Join] pairs the values of two streams. All these types only declare names and codecs. Declare them as package-level variables,
// and use them with any processor. Set [Config.Strict] in every new program.
//
// # Failures
//
// A handler may run more than once for a record, and only its last run counts. So it must have no effect outside its Tx. To have such an
// effect, produce the record of a job. Reads and writes through a Tx return no errors. The first one that fails makes the whole call
// fail, and [Tx.Err] returns it.
//
//   - A record that does not decode, or whose handler returns stream.Reject, goes to the topic <Name>.dead. It has had no effect.
//   - After any other error or panic, the call's changes are dropped, and it runs again after a backoff. The input waits meanwhile.
//   - A record that comes after its window has closed is copied to the topic <Name>.late. The handler's other changes are committed.
//
// # Time
//
// A processor has one clock, which its records advance and which never goes back. A record moves the clock to the earliest of three
// times: its event time ([Input.Time]), its Timestamp and the wall clock. Partitions are merged in the order of that value. When no
// record comes, the clock advances by itself: see [Config.Idle]. Windows close, timers fire and keys expire in the order of their times,
// before the record that moves the clock past them is handled. Times are whole milliseconds.
//
// [Input.MaxDelay] holds the clock for a source that lags, and [Processor.Drain] closes the last windows of a file. See [the guide to time].
//
// # Where the state is
//
// The state is in the compacted topic _runnel_state.<Name>, so backups, the remote copy and the move to Kafka cover it. [Config.Dir] is
// only a cache. Instances with one Name elect an owner, which runs the handlers. The others are standbys, which keep their caches warm,
// and serve View. [NewShards] divides a processor by key, so that it runs on many cores and machines.
//
// [the guide to processors]: https://github.com/runnelmq/runnel/blob/main/docs/guides/state.md
// [the guide to time]: https://github.com/runnelmq/runnel/blob/main/docs/guides/time.md
package state
