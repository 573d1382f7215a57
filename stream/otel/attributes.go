package otel

import (
	"context"
	"errors"
	"fmt"
	"strconv"
	"strings"
	"unicode/utf8"

	"go.opentelemetry.io/otel/attribute"
	semconv "go.opentelemetry.io/otel/semconv/v1.44.0"

	"github.com/runnelmq/runnel/stream"
)

// Attributes for which the conventions have no name.
const (
	attemptKey    = attribute.Key("runnel.job.attempt")
	kindKey       = attribute.Key("runnel.job.kind")
	resultKey     = attribute.Key("runnel.job.result")
	delayKey      = attribute.Key("runnel.job.delay")
	overrunKey    = attribute.Key("runnel.job.overrun")
	duplicateKey  = attribute.Key("runnel.record.duplicate")
	txnOutcomeKey = attribute.Key("runnel.transaction.outcome")
)

const maxTextBytes = 1024

// text makes what users wrote fit for an exporter. OTLP refuses a whole batch of spans for one string that is not UTF-8.
func text(s string) string {
	if len(s) > maxTextBytes {
		s = strings.Clone(s[:maxTextBytes])
	}
	return strings.ToValidUTF8(s, "\uFFFD")
}

// describeContent notes what is known of a record before it is sent.
func (c call) describeContent(r *stream.Record) {
	if !c.span.IsRecording() {
		return
	}
	if r.Value == nil {
		c.span.SetAttributes(semconv.MessagingKafkaMessageTombstone(true))
	}
	if c.operation.client.keys && r.Key != nil && utf8.Valid(r.Key) {
		key := r.Key[:min(len(r.Key), maxTextBytes)]
		c.span.SetAttributes(semconv.MessagingKafkaMessageKey(text(string(key))))
	}
	headers := carrier{r.Headers}
	if id := headers.Get(stream.HeaderJobID); id != "" {
		c.span.SetAttributes(semconv.MessagingMessageID(text(id)))
	}
	if kind := headers.Get(stream.HeaderKind); kind != "" {
		c.span.SetAttributes(kindKey.String(text(kind)))
	}
}

// describePosition notes where a record is. A negative offset is not known.
func (c call) describePosition(partition int32, offset int64) {
	if !c.span.IsRecording() {
		return
	}
	c.span.SetAttributes(semconv.MessagingDestinationPartitionID(strconv.Itoa(int(partition))))
	if offset >= 0 {
		c.span.SetAttributes(semconv.MessagingKafkaOffsetKey.Int64(offset))
	}
}

// describeRecord notes a delivered record.
func (c call) describeRecord(r *stream.Record) {
	c.describeContent(r)
	c.describePosition(r.Partition, r.Offset)
}

func (c call) describeDelivery(d *stream.Delivery) {
	if c.span.IsRecording() {
		c.describeRecord(&d.Record)
		c.span.SetAttributes(attemptKey.Int(d.Attempt))
	}
}

// crash is the error of code that has not returned.
type crash struct {
	value any // of the panic; nil after runtime.Goexit
}

func (*crash) ErrorType() string { return "panic" }

func (c *crash) Error() string {
	if c.value == nil {
		return "runtime.Goexit was called"
	}
	return fmt.Sprintf("panic: %v", c.value)
}

// errorType returns error.type, which must have few values: the kind of one of Runnel's errors, or else a Go type.
func errorType(err error) attribute.KeyValue {
	if errors.Is(err, stream.ErrOutcomeUnknown) { // it matters more than its cause
		err = stream.ErrOutcomeUnknown
	}
	if kind := stream.KindOf(err); kind != nil {
		name, _, _ := strings.Cut(kind.Error(), ":")
		return semconv.ErrorTypeKey.String(name)
	}
	for _, ended := range []error{context.Canceled, context.DeadlineExceeded} {
		if errors.Is(err, ended) {
			return semconv.ErrorTypeKey.String(ended.Error())
		}
	}
	// Reject and RetryAfter say what to do about an error, not what it is.
	for isAck(err) {
		err = errors.Unwrap(err)
	}
	return semconv.ErrorType(err)
}

// isAck reports whether err is or wraps an error of Reject, Snooze or RetryAfter.
func isAck(err error) bool {
	_, isDelayed := stream.DelayOf(err)
	return isDelayed || stream.IsRejection(err)
}
