package client

import (
	"fmt"
	"log/slog"
	"strings"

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
