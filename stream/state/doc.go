// Package state processes streams with tables, windows and timers, exactly once, on any stream.Client. See [the guide to processors].
//
// A [Processor] calls a handler for each record of an [Input], one at a time. Through its [Tx], the handler changes any keys of a
// [Table], a [Window] or a [Timer], reads a [Lookup], and produces to an [Output]. All that commits together with the record's position,
// so each record takes effect once, whatever crashes. Other goroutines read with [Processor.View], and write with [Processor.Update].
//
// A [Join] pairs the values of two streams. All these types only declare names and codecs. Declare them as package-level variables,
// and use them with any processor.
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
// If a record was too large to copy, its dead letter has only the headers __dlq.errors.topic, .partition, .offset, .timestamp,
// .message and .omitted. The dead letter of a window has the headers .window, .start and .end, and the dead letter of a timer has
// .timer and .due.
//
// # Values
//
// A value without a Codec is JSON, and one that JSON would damage fails its call; see [stream.JSONCodec]. Text that is not UTF-8 makes a
// dead letter. A field that JSON drops is the program's fault, so the input waits for a better program.
//
// The processor stores the field names of the type that has last used each table, window, timer and join. A type that both drops a name
// and adds one looks like a rename, whose field would read as zero. So while there are values, Run refuses such a type for a window, a
// timer or a join that it handles, and any other use fails with stream.ErrInvalidConfig. These changes pass:
//
//   - The field keeps its old name in its json tag, or the type has an UnmarshalJSON that reads the old name.
//   - You rename the field in an export, and [Import] that. An import stores no names, so the next type is adopted.
//   - One deploy adds fields, and another drops fields. That moves no value from one field to the other. A table has seen the first
//     deploy once a handler, or an Update that writes, has used its type.
//
// # Time
//
// A processor has one clock, which its records advance and which never goes back. A record moves the clock to the earliest of three
// times: its event time ([Input.Time]), its Timestamp and the wall clock. Partitions are merged in the order of that value, then of the
// Timestamp, and then of the calls of Input.Handle. When no record comes, the clock advances by itself: see [Config.Idle]. Windows close,
// timers fire and keys expire in the order of their times, before the record that moves the clock past them is handled. Times are whole
// milliseconds.
//
// A tombstone has no time, and does not move the clock. It keeps its order in its partition, but not always against timers and other
// partitions. The same goes for a record whose Input.Time is zero, once its partition has had a record with a time. In an input without
// Time, tombstones go by their Timestamps until their partition has had a value, so that an input of mere keys has a clock.
//
// [Input.MaxDelay] holds the clock for a source that lags, and [Processor.Drain] closes the last windows of a file. See [the guide to time].
//
// The rows of a sorted file may arrive in any number of partitions. Before a record that is over 5 s old makes something due, the
// processor gives the batches of the empty partitions half a second, and up to 5 s while they keep coming. A call of Wait cuts that
// short, so flush first. Live traffic with a steady delay does not wait. A backlog can take up to half a second longer after a
// start, in case an import is under way.
//
// # Wrong clocks
//
// The processor logs these cases, or reports them in [stream.Metrics.Processors]:
//
//   - If the wall clock is behind a time that the engine or the processor has seen, as before NTP has set it, records that seem to be
//     from the future wait for a correction. After 15 minutes they become dead letters. So do unread records that a wrong clock has
//     stamped, once [Import] has set the processor's clock back.
//   - If the processor's clock is over a minute ahead of the wall clock, Err is set, which fires the alert RunnelProcessorFailing.
//   - If it is over an hour ahead, and the processor has windows or timers, all input and timers wait until it is less than an hour
//     ahead, since records could be late and timers early. View and Update still work. See [Config.NoClockWait].
//   - If a first record from 1970 has started the clock there, a timer that sets itself again fires for each of its periods up to the
//     next record. Let the handler reject such times.
//
// # Instances without handlers
//
// A script can use a service's Name without any handler, to call Update or Erase. It leaves the clock alone, and with it the keys that
// expire by that clock. It does not know the service's backlog, so its Update sees the key of an earlier Update after its Keep, until the
// service has deleted it. A timer that it sets fires by the service's clock, so it is late if that clock is behind.
//
// # Where the state is
//
// The state is in the compacted topic _runnel_state.<Name>, so backups, the remote copy and the move to Kafka cover it. [Config.Dir] is
// only a cache. Instances with one Name elect an owner, which runs the handlers. The others are standbys, which keep their caches warm,
// and serve View. [NewShards] divides a processor by key, so that it runs on many cores and machines.
//
// # Speed
//
// Keep values small, and their types plain: booleans, integers, float64, strings and time.Time, in structs, slices, arrays, maps and
// pointers. A faster JSON library handles those, with the results of encoding/json, and decodes a backlog of them on a second core.
// encoding/json handles all other types, such as those with a marshaler, an embedded or unexported field, an interface, a float32, a
// []byte or the tag option string, and those that contain themselves. Your codecs, marshalers and Time functions never run on that
// second core.
//
// # Edge cases on a cluster
//
//   - The processor notices a new partition only after up to MetadataMaxAge (5 s) and a rebalance. So the partition's first records
//     can be late for a window with a short Grace.
//   - Loading the state waits for each open transaction in the state topic. The owner ends those that a broker's crash has left
//     hanging, there and in its outputs.
//   - A broker that was away for longer than the state topic keeps tombstones still has keys that were deleted meanwhile. While it
//     leads the topic, a start without a cache fails with ErrCorrupt, and a standby reports that error. Make another replica the
//     leader.
//   - Behind a slow link to a cluster, transactions shrink after one has timed out, and grow again with the link. Handlers and
//     imports repeat that transaction by themselves, while Update and Erase return its error. The writes of a single call must cross
//     the link within Producer.TransactionTimeout (1 minute).
//
// # Differences from Kafka Streams
//
// Tumbling, hopping and session windows give the same final results as in Kafka Streams 4.4, and the same records are late. Inner,
// left and outer joins give the same results too. These differences are on purpose:
//
//   - Two records that are exactly Gap apart are two sessions. In Kafka Streams they are one session; a Gap here must be 1 ms longer
//     for the same result.
//   - A session's end is Gap after its last record, and is exclusive. In Kafka Streams it is the time of its last record.
//   - Windows that begin before 1970 exist. In Kafka Streams they are left out.
//   - The last window of a quiet input closes after Idle. In Kafka Streams it stays open.
//   - A late record is copied to a topic. In Kafka Streams it is dropped.
//   - A join's value that is more than Within behind, but within Grace, waits for a partner. In Kafka Streams it may be reported as
//     unpaired at once, and paired later.
//   - A late partner of a value that was reported as unpaired makes no pair. In Kafka Streams it may still make one.
//   - The clock is one for all partitions. In Kafka Streams it is one for each task.
//
// [the guide to processors]: https://github.com/runnelmq/runnel/blob/main/docs/guides/state.md
// [the guide to time]: https://github.com/runnelmq/runnel/blob/main/docs/guides/time.md
package state
