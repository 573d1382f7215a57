package client

import (
	"fmt"
	"log/slog"
	"strings"
	"time"

	"github.com/runnelmq/runnel/internal/kafka"
)

// ExplainUncommitted is the clause of Admin.Explain for a partition in which a stopped group has records but no offset.
const ExplainUncommitted = "; the group has no offset here, so a reset must name the partition"

// WarnOfLeftOut logs what a call of ResetOffsets has not done. moved is the number of offsets that it has set. leftOut has the partitions
// in which the group has records but still no offset.
func WarnOfLeftOut(logger *slog.Logger, group string, moved int, leftOut []kafka.TopicPartition) {
	switch {
	case len(leftOut) > 0:
		logger.Warn("the reset has left out partitions in which the group has no offset, so it may still read all their records; "+
			"to include them, name them in ResetOffsets", "group", kafka.Printable(group), "partitions", ListPartitions(leftOut))
	case moved == 0:
		logger.Warn("the reset has moved nothing, because the group has no offsets; name its partitions in ResetOffsets",
			"group", kafka.Printable(group))
	}
}

// oldStartAge is the age of a first record from which a group's start there is worth a warning.
const oldStartAge = time.Hour

// OldStarts has the topics in which a consumer has warned that its group begins with old records. The zero value is ready.
type OldStarts struct{ topics map[string]bool }

// Check warns, once for each topic, if the first record of a group without an offset is old. The group may have been meant to
// continue from somewhere: its name may be mistyped, or its offsets may have expired.
func (o *OldStarts) Check(logger *slog.Logger, group string, tp kafka.TopicPartition, timestamp, now time.Time) {
	hasTimestamp := timestamp.UnixMilli() >= 0
	if !hasTimestamp || now.Sub(timestamp) <= oldStartAge || o.topics[tp.Topic] {
		return
	}
	if o.topics == nil {
		o.topics = map[string]bool{}
	}
	o.topics[tp.Topic] = true
	logger.Warn("the group has no offset here, so it starts at the oldest record, which is over an hour old; "+
		"ResetNearest would skip such records, and ResetEarliest reads them without this warning",
		"group", kafka.Printable(group), "partition", tp, "age", now.Sub(timestamp).Round(time.Second))
}

// maxListed is how many partitions a message names.
const maxListed = 100

// ListPartitions returns the names of partitions for a message. Beyond maxListed it only counts them.
func ListPartitions(tps []kafka.TopicPartition) string {
	var names []string
	for _, tp := range tps[:min(len(tps), maxListed)] {
		names = append(names, tp.String())
	}
	if more := len(tps) - len(names); more > 0 {
		names = append(names, fmt.Sprintf("and %d more", more))
	}
	return strings.Join(names, ", ")
}
