// Package otel adds OpenTelemetry's traces and metrics to a stream.Client, on an engine or a cluster. A trace travels in
// a record's headers, from the call that produces it to each consumer and each attempt of its job. Names follow version
// 1.44.0 of the semantic conventions for messaging; docs/guides/tracing.md lists them.
//
// The caller's records are neither changed nor kept: the trace goes into a copy of the headers. Spans never point into
// the log's memory. They contain no record's value, and its key only with Options.Keys. A header that is malformed or
// larger than 8 KiB counts as missing.
//
// Calls on the wrapped client itself, such as Engine.Jobs, are not traced. Nor are Admin and commits of offsets.
package otel
