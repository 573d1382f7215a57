package client

import (
	"fmt"
	"log/slog"
	"maps"
	"slices"
	"strings"

	"github.com/runnelmq/runnel/internal/kafka"
)

// Span is a range of offsets that includes both its ends.
type Span struct{ First, Last int64 }

// Spans says where some records are, for the logger.
type Spans map[kafka.TopicPartition]Span

// SpansOf returns where the records are. locate returns the topic, the partition and the offset of one.
func SpansOf[Record any](records []Record, locate func(*Record) (string, int32, int64)) Spans {
	spans := Spans{}
	for i := range records {
		topic, partition, offset := locate(&records[i])
		tp := kafka.TopicPartition{Topic: topic, Partition: partition}
		span, ok := spans[tp]
		if !ok {
			span = Span{First: offset, Last: offset}
		}
		spans[tp] = Span{First: min(span.First, offset), Last: max(span.Last, offset)}
	}
	return spans
}

// String returns a text such as "orders-0 offsets 40 to 79, orders-1 offset 3".
func (s Spans) String() string {
	var parts []string
	for _, tp := range slices.SortedFunc(maps.Keys(s), kafka.TopicPartition.Compare) {
		if span := s[tp]; span.First == span.Last {
			parts = append(parts, fmt.Sprintf("%s offset %d", tp, span.First))
		} else {
			parts = append(parts, fmt.Sprintf("%s offsets %d to %d", tp, span.First, span.Last))
		}
	}
	return strings.Join(parts, ", ")
}

// LogAbandoned names the records that a consumer's program had in hand when it panicked, if there are any.
func LogAbandoned(logger *slog.Logger, group string, records Spans) {
	if len(records) > 0 {
		logger.Error("the program has panicked or exited before it finished these records", "group", kafka.Printable(group),
			"records", records.String())
	}
}

// LogUncommitted names the records of a last poll that a consumer leaves without a commit. It ignores empty spans.
func LogUncommitted(logger *slog.Logger, group string, records Spans) {
	maps.DeleteFunc(records, func(_ kafka.TopicPartition, s Span) bool { return s.First > s.Last })
	if len(records) > 0 {
		logger.Warn("the records of the last poll are not committed, and will be delivered again; if they are finished, call Commit first",
			"group", kafka.Printable(group), "records", records.String())
	}
}
