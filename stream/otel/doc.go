// Package otel adds OpenTelemetry's traces and metrics to a stream.Client, on an engine or a cluster. A trace travels in a record's
// headers, from the call that produces it to each consumer and each attempt of its job. See [the guide to tracing], which also lists the
// metrics.
//
// The caller's records are neither changed nor kept: the trace goes into a copy of the headers. Spans never point into
// the log's memory. They contain no record's value, and its key only with Options.Keys. A header that is malformed or
// larger than 8 KiB counts as missing.
//
// # Spans
//
// The names are those of version 1.44.0 of the semantic conventions for messaging, which has messaging.system and messaging.kafka.offset.
// Version 1.45.0 renames both. [Client.NewProducer], [Client.NewConsumer], [Client.NewQueue] and [Client.Process] describe their spans.
// The span of a batch links to the spans that sent up to 128 of its records. Spans have the topic, group, partition, offset, job id, an
// error's type and text, and these attributes of Runnel's own:
//
//   - runnel.job.kind is the kind of a job that has one, and runnel.job.attempt its attempt, from 1.
//   - runnel.job.result says how the handler returned: accepted, snoozed, suspended, failed, rejected, cancelled by
//     Jobs.Cancel, or interrupted by a stop or a lost lease. Only failed and rejected are errors. A panic has no result,
//     and the error.type panic.
//   - runnel.job.delay has the seconds given to Snooze or RetryAfter.
//   - runnel.job.overrun is true if the handler returned after MaxRunTime.
//   - runnel.record.duplicate is true if a named producer dropped the record as a repeat.
//   - runnel.transaction.outcome is committed, aborted or unknown, in Process.
//
// A processor of package state has a span "process TOPIC" for each call of an input's handler, whose output continues that trace. The
// output of an Update continues its caller's, and that of a window or a timer starts one. The records of the state are not traced.
//
// The metrics of sends and of the attempts of Queue.Run have runnel.job.kind too, which is "(other)" after 256 kinds in a
// topic. They leave out the partition, to keep the series few.
//
// # Limits
//
// Calls on the wrapped client itself, such as Engine.Jobs, are not traced. Nor are Admin and commits of offsets. Every tick
// of cron.Run starts a trace, unless its context has a span.
//
// The header traceparent adds 68 bytes to a record, and tracestate about 20 to one that a job's handler sends. They count towards its
// size limit. The records of Delivery.Finish and Delivery.Save inherit only these two headers. So they lose baggage, and they lose the
// trace too if the propagator uses other headers.
//
// [the guide to tracing]: https://github.com/runnelmq/runnel/blob/main/docs/guides/tracing.md
package otel
